//! The load and the space of the cluster over the last month, for the charts of the console. Pure.
//!
//! The leader adds what it has seen to records of the metadata. Each span has a fixed number of them, which it uses in turn. An
//! idle cluster writes nothing: a step without a record had no requests, and the space of the last one before it.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};
use torus_backup::Value;
use torus_blockstore::VolumeId;
use torus_metadata::{Activity, Answer, Operation, Query, Revision, State, Table};

/// For this long, the leader may not have added the latest work.
const DELAY_MS: u64 = 10_000;

/// How far a chart goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Span {
    Hour,
    Day,
    Month,
}

/// The requests of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct Sums {
    #[n(0)]
    count: u64,
    #[n(1)]
    bytes: u64,
    #[n(2)]
    micros: u64,
}

/// Reads, writes and flushes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Work(#[n(0)] [Sums; 3]);

/// The work of each volume since counting began.
pub struct Totals(BTreeMap<VolumeId, Work>);

/// In bytes of volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct Room {
    #[n(0)]
    pub free: u64,
    #[n(1)]
    pub usable: u64,
}

/// One step of a span.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Step {
    /// When the leader last added to it, in milliseconds since 1970. It is after the start of the step, and at most its end.
    #[n(0)]
    until_ms: u64,
    #[n(1)]
    work: Work,
    #[n(2)]
    room: Room,
}

impl Value for Step {
    const TABLE: Table = Table::Trends;
}

/// All steps, by the keys of their records.
#[derive(Default)]
pub struct Trends(pub BTreeMap<String, Step>);

/// A step in a chart. Its arrays are for reads, writes and flushes.
#[derive(Debug, Serialize)]
pub struct Point {
    at_ms: u64,
    per_second: [f64; 3],
    bytes_per_second: [u64; 3],
    latency_micros: [Option<u64>; 3],
    #[serde(flatten)]
    room: Room,
}

/// When the cluster was last used or changed, as far as this state shows. The times of its files say less: a daemon without
/// a majority keeps writing them.
pub fn last_activity_ms(state: &State) -> Option<u64> {
    let steps = match state.answer(&Query::Records(Table::Trends, Revision(0))) {
        Answer::Records { records, .. } => records.unwrap_or_default(),
        _ => BTreeMap::new(),
    };
    let steps = steps.values().filter_map(|(_, value)| minicbor::decode::<Step>(value).ok());
    steps.map(|step| step.until_ms).max().max(state.last_event_ms())
}

impl Span {
    const ALL: [Self; 3] = [Self::Hour, Self::Day, Self::Month];

    pub fn step_ms(self) -> u64 {
        60_000
            * match self {
                Self::Hour => 1,
                Self::Day => 10,
                Self::Month => 240,
            }
    }

    pub fn steps(self) -> u64 {
        match self {
            Self::Hour => 60,
            Self::Day => 144,
            Self::Month => 186,
        }
    }

    /// The number of the step that ends at or after this time.
    fn number(self, until_ms: u64) -> u64 {
        until_ms.saturating_sub(1) / self.step_ms()
    }

    fn key(self, number: u64) -> String {
        format!("{self}/{}", number % self.steps())
    }
}

impl Work {
    fn combine(self, other: Self, with: impl Fn(u64, u64) -> u64) -> Self {
        Self(std::array::from_fn(|kind| {
            let (one, other) = (self.0[kind], other.0[kind]);
            Sums {
                count: with(one.count, other.count),
                bytes: with(one.bytes, other.bytes),
                micros: with(one.micros, other.micros),
            }
        }))
    }

    /// What is done after `ms` of `of_ms`, at an even pace.
    fn after(self, ms: u64, of_ms: u64) -> Self {
        let share = |all, _| u128::from(all) * u128::from(ms) / u128::from(of_ms);
        self.combine(self, |all, it| share(all, it).try_into().unwrap_or(u64::MAX))
    }
}

impl Totals {
    pub fn of(activity: &Activity) -> Self {
        let totals = activity.volumes.iter().map(|(id, volume)| {
            let sums = [Operation::Read, Operation::Write, Operation::Flush].map(|kind| {
                let it = volume.total[kind];
                Sums { count: it.latency.count(), bytes: it.bytes, micros: it.latency.sum_micros }
            });
            (*id, Work(sums))
        });
        Self(totals.collect())
    }

    /// A deleted volume takes its counters with it, so they are compared one by one.
    pub fn since(&self, before: &Self) -> Work {
        self.0.iter().fold(Work::default(), |sum, (id, now)| {
            let before = before.0.get(id).copied().unwrap_or_default();
            sum.combine(now.combine(before, u64::saturating_sub), u64::saturating_add)
        })
    }
}

impl Trends {
    /// The steps that change if `work` was done in the `took_ms` before `now_ms`.
    pub fn add(&self, work: Work, took_ms: u64, now_ms: u64, room: Room) -> Vec<(String, Step)> {
        if work == Work::default() && self.room_at(now_ms) == Some(room) {
            return Vec::new();
        }
        let (took_ms, mut changed) = (took_ms.max(1), Vec::new());
        let from_ms = now_ms.saturating_sub(took_ms);
        let done = |at_ms: u64| work.after(at_ms.saturating_sub(from_ms), took_ms);
        for span in Span::ALL {
            let last = span.number(now_ms);
            let first = span.number(from_ms + 1).max(last.saturating_sub(span.steps() - 1));
            for number in first..=last {
                let begin_ms = number * span.step_ms();
                let until_ms = now_ms.min(begin_ms + span.step_ms());
                let part = done(until_ms).combine(done(begin_ms), u64::saturating_sub);
                let before = self.step(span, number).map(|it| it.work).unwrap_or_default();
                let work = before.combine(part, u64::saturating_add);
                changed.push((span.key(number), Step { until_ms, work, room }));
            }
        }
        changed
    }

    /// The oldest first. It lacks the steps before the first record.
    pub fn chart(&self, span: Span, now_ms: u64) -> Vec<Point> {
        let last = span.number(now_ms);
        let point = |number| {
            let (at_ms, step) = (number * span.step_ms(), self.step(span, number));
            let end_ms = at_ms + span.step_ms();
            let known_ms = now_ms.saturating_sub(DELAY_MS).max(step.map_or(0, |it| it.until_ms));
            let ms = known_ms.min(end_ms).checked_sub(at_ms).filter(|ms| *ms > 0)?;
            let Work(sums) = step.map(|it| it.work).unwrap_or_default();
            Some(Point {
                at_ms,
                per_second: sums.map(|it| (it.count.saturating_mul(10_000) / ms) as f64 / 10.0),
                bytes_per_second: sums.map(|it| it.bytes.saturating_mul(1000) / ms),
                latency_micros: sums.map(|it| it.micros.checked_div(it.count)),
                room: self.room_at(end_ms)?,
            })
        };
        (last.saturating_sub(span.steps() - 1)..=last).filter_map(point).collect()
    }

    fn step(&self, span: Span, number: u64) -> Option<&Step> {
        self.0.get(&span.key(number)).filter(|it| span.number(it.until_ms) == number)
    }

    fn room_at(&self, at_ms: u64) -> Option<Room> {
        let earlier = self.0.values().filter(|it| it.until_ms <= at_ms);
        earlier.max_by_key(|it| it.until_ms).map(|it| it.room)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 100 * 86_400_000;

    /// `reads` requests of 4 KiB and 1 ms each, in the `took` seconds before the second `at`.
    fn add(trends: &mut Trends, reads: u64, took: u64, at: u64, free: u64) -> usize {
        let read = Sums { count: reads, bytes: reads * 4096, micros: reads * 1000 };
        let (work, room) =
            (Work([read, Sums::default(), Sums::default()]), Room { free, usable: 9 });
        let changed = trends.add(work, took * 1000, START_MS + at * 1000, room);
        trends.0.extend(changed.clone());
        changed.len()
    }

    /// The reads per second and the free bytes.
    fn chart(trends: &Trends, span: Span, at: u64) -> Vec<(f64, u64)> {
        let points = trends.chart(span, START_MS + at * 1000);
        points.iter().map(|it| (it.per_second[0], it.room.free)).collect()
    }

    #[test]
    fn a_steady_load_is_a_level_line_whenever_the_leader_looks() {
        let mut trends = Trends::default();
        (1..=12).for_each(|look| _ = add(&mut trends, 1700, 17, look * 17, 5));
        assert_eq!(chart(&trends, Span::Hour, 205), [(100.0, 5); 4]);
        assert_eq!(chart(&trends, Span::Month, 205), [(100.0, 5)]);
    }

    #[test]
    fn an_idle_cluster_writes_nothing_and_keeps_its_space() {
        let mut trends = Trends::default();
        assert_eq!(add(&mut trends, 60, 10, 10, 5), 3);
        assert_eq!(add(&mut trends, 0, 10, 70, 5), 0);
        assert_eq!(add(&mut trends, 0, 10, 130, 4), 3);
        assert_eq!(chart(&trends, Span::Hour, 240), [(1.0, 5), (0.0, 5), (0.0, 4), (0.0, 4)]);
        assert_eq!(chart(&trends, Span::Hour, 86_400), [(0.0, 4); 60]);
    }

    #[test]
    fn the_records_do_not_grow_and_old_work_does_not_come_back() {
        let mut trends = Trends::default();
        (1..=70 * 24).for_each(|hour| _ = add(&mut trends, 3600, 3600, hour * 3600, 5));
        assert_eq!(trends.0.len(), 60 + 144 + 186);
        assert_eq!(chart(&trends, Span::Month, 70 * 86_400), [(1.0, 5); 186]);
        assert_eq!(chart(&trends, Span::Day, 71 * 86_400), [(0.0, 5); 144]);
    }

    #[test]
    fn what_was_recorded_while_the_clock_was_ahead_is_not_shown() {
        let mut trends = Trends::default();
        add(&mut trends, 600, 10, 40 * 86_400 + 10, 1);
        add(&mut trends, 10, 10, 10, 5);
        assert_eq!(chart(&trends, Span::Hour, 10), [(1.0, 5)]);
    }
}
