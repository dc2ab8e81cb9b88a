//! How busy a volume is, as `top`, `iostat` and the web page show it.

use schemars::JsonSchema;
use serde::Serialize;
use torus_metadata::{Activity, Counters, Minute, Operation, Requests, Volume};

#[derive(Debug, Serialize, JsonSchema)]
pub struct Load<'a> {
    pub name: &'a str,
    pub in_use_by: Option<&'a str>,
    /// `false` for a volume in use: its client is old or cut off, or it is `torusctl`.
    pub is_reported: bool,
    pub connections: u64,
    pub queue: u64,
    /// Of reads, writes and trims, as the limits count.
    pub iops: f64,
    /// Of reads and writes.
    pub bytes_per_second: u64,
    /// The mean of all requests.
    pub latency_micros: Option<u64>,
    /// The share of the time in which limits have held back requests.
    pub throttled_percent: u64,
    pub read: Rate,
    pub write: Rate,
    pub flush: Rate,
    pub trim: Rate,
    pub last_hour: Sums,
}

/// Of one kind of request.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Rate {
    pub iops: f64,
    pub bytes_per_second: u64,
    pub latency_micros: Option<u64>,
    errors: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct Sums {
    pub requests: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

impl<'a> Load<'a> {
    /// Since `before`, or in about the last second.
    pub fn of(volume: &'a Volume, now: &Activity, before: Option<&Activity>) -> Self {
        let work = now.work(volume.id, before);
        let all = work
            .iter()
            .fold(Counters::default(), |all, it| all.combine(&it.0, u64::saturating_add));
        let per_second = |count: &dyn Fn(&Counters) -> u64| {
            sum(work.iter().map(|(it, ms)| count(it).saturating_mul(1000) / ms.max(&1)))
        };
        let [read, write, flush, trim] = Operation::NAMED.map(|(operation, _)| {
            let Requests { latency, errors, .. } = all[operation];
            Rate {
                iops: per_second(&|it| it[operation].latency.count().saturating_mul(10)) as f64
                    / 10.0,
                bytes_per_second: per_second(&|it| it[operation].bytes),
                latency_micros: latency.mean_micros(),
                errors,
            }
        });
        let Minute { requests, read_bytes, written_bytes } =
            now.last_hour(volume.id).fold(Minute::default(), Minute::plus);
        Self {
            name: &volume.name,
            in_use_by: volume.user(),
            is_reported: !work.is_empty(),
            connections: sum(now.readings(volume.id).map(|it| it.connections)),
            queue: sum(now.readings(volume.id).map(|it| it.queue)),
            iops: ((read.iops + write.iops + trim.iops) * 10.0).round() / 10.0,
            bytes_per_second: read.bytes_per_second.saturating_add(write.bytes_per_second),
            latency_micros: all.all().latency.mean_micros(),
            throttled_percent: (per_second(&|it| it.throttled_micros) / 10_000).min(100),
            read,
            write,
            flush,
            trim,
            last_hour: Sums { requests, read_bytes, written_bytes },
        }
    }

    pub fn is_in_use(&self) -> bool {
        self.is_reported || self.in_use_by.is_some()
    }

    /// A row of a table: the name, then these figures if they are known.
    pub fn row(&self, figures: impl IntoIterator<Item = String>) -> Vec<String> {
        let is_known = self.is_reported || self.in_use_by.is_none();
        let figures = figures.into_iter().map(|it| if is_known { it } else { "?".to_owned() });
        [self.name.to_owned()].into_iter().chain(figures).collect()
    }
}

pub fn sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}

/// `0.25`, or `-` without requests.
pub fn milliseconds(micros: Option<u64>) -> String {
    micros.map_or("-".to_owned(), |micros| format!("{:.2}", micros as f64 / 1000.0))
}
