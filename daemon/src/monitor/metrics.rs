//! The metrics for Prometheus. A test writes `docs/reference/metrics.md` from them.

mod backups;
mod cluster;
mod own;
mod volumes;

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};
use torus_metadata::{Latency, Observer};

use super::sample::Sample;
use crate::storage::Storage;

#[derive(Debug, Default)]
struct Metrics(Vec<Family>);

/// Its name says its type: `_total` is a counter, `_duration_seconds` a histogram.
#[derive(Debug)]
struct Family {
    name: String,
    help: &'static str,
    keys: Vec<&'static str>,
    samples: Vec<(Vec<String>, Value)>,
}

#[derive(Debug)]
enum Value {
    Number(u64),
    Seconds(f64),
    Durations(Latency),
}

/// Metrics of the same things, each of which has a value for each label.
struct Table<'a, T, const N: usize> {
    metrics: &'a mut Metrics,
    keys: [&'static str; N],
    rows: Vec<([String; N], T)>,
}

pub(super) fn text(
    storage: &Storage,
    member: Option<Observer>,
    sample: Option<Arc<Sample>>,
) -> Result<String, fmt::Error> {
    let (mut registry, mut text) = (Registry::with_prefix("torus"), String::new());
    registry.register_collector(Box::new(Metrics::of(storage, member.as_ref(), sample.as_deref())));
    text::encode(&mut text, &registry).map(|()| text)
}

impl Metrics {
    fn of(storage: &Storage, member: Option<&Observer>, sample: Option<&Sample>) -> Self {
        let mut metrics = Self::default();
        cluster::add(&mut metrics, sample);
        volumes::add(&mut metrics, sample);
        backups::add(&mut metrics, sample);
        own::add(&mut metrics, storage, member);
        metrics
    }

    fn each<T, const N: usize>(
        &mut self,
        keys: [&'static str; N],
        rows: impl IntoIterator<Item = ([String; N], T)>,
    ) -> Table<'_, T, N> {
        Table { metrics: self, keys, rows: rows.into_iter().collect() }
    }

    fn one<T>(&mut self, thing: Option<T>) -> Table<'_, T, 0> {
        self.each([], thing.map(|thing| ([], thing)))
    }
}

impl<T, const N: usize> Table<'_, T, N> {
    fn add<V: Into<Value>>(self, name: &str, help: &'static str, value: impl Fn(&T) -> V) -> Self {
        self.add_known(name, help, |it| Some(value(it)))
    }

    fn add_known<V: Into<Value>>(
        self,
        name: &str,
        help: &'static str,
        value: impl Fn(&T) -> Option<V>,
    ) -> Self {
        let samples =
            self.rows.iter().filter_map(|(labels, it)| Some((labels.to_vec(), value(it)?.into())));
        let (name, keys) = (name.to_owned(), self.keys.to_vec());
        self.metrics.0.push(Family { name, help, keys, samples: samples.collect() });
        self
    }
}

impl Family {
    /// Its type, and its name without what the encoder appends for that type.
    fn kind(&self) -> (MetricType, &str) {
        match self.name.strip_suffix("_total") {
            // That one is older than the rule.
            Some(stem) if stem != "storage_blocks" => (MetricType::Counter, stem),
            _ if self.name.ends_with("_duration_seconds") => (MetricType::Histogram, &self.name),
            _ => (MetricType::Gauge, &self.name),
        }
    }
}

impl Collector for Metrics {
    fn encode(&self, mut to: DescriptorEncoder<'_>) -> fmt::Result {
        for family in self.0.iter().filter(|family| !family.samples.is_empty()) {
            let (kind, name) = family.kind();
            let (name, unit) = match name.rsplit_once('_') {
                Some((stem, "bytes")) => (stem, Some(Unit::Bytes)),
                Some((stem, "seconds")) => (stem, Some(Unit::Seconds)),
                _ => (name, None),
            };
            let mut to =
                to.encode_descriptor(name, &format!("{}.", family.help), unit.as_ref(), kind)?;
            for (values, value) in &family.samples {
                // The encoder escapes the values (prometheus-client 0.26).
                let labels: Vec<_> =
                    family.keys.iter().copied().zip(values.iter().map(String::as_str)).collect();
                match labels.is_empty() {
                    true => value.encode(kind, &mut to)?,
                    false => value.encode(kind, &mut to.encode_family(&labels)?)?,
                }
            }
        }
        Ok(())
    }
}

impl Value {
    fn micros(micros: u64) -> Self {
        Self::Seconds(micros as f64 / 1e6)
    }

    fn encode(&self, kind: MetricType, to: &mut MetricEncoder<'_>) -> fmt::Result {
        match (self, kind) {
            (Self::Number(it), MetricType::Counter) => {
                to.encode_counter::<NoLabelSet, _, u64>(it, None)
            }
            (Self::Seconds(it), MetricType::Counter) => {
                to.encode_counter::<NoLabelSet, _, u64>(it, None)
            }
            (Self::Number(it), _) => to.encode_gauge(&i64::try_from(*it).unwrap_or(i64::MAX)),
            (Self::Seconds(it), _) => to.encode_gauge(it),
            // A client has sent nonsense, and the sum of the encoder would overflow.
            (Self::Durations(it), _) if it.count() == u64::MAX => Ok(()),
            (Self::Durations(it), _) => {
                let bounds = Latency::BOUNDS_MICROS.map(|micros| micros as f64 / 1e6);
                let buckets: Vec<_> =
                    bounds.into_iter().chain([f64::INFINITY]).zip(it.buckets).collect();
                to.encode_histogram::<NoLabelSet>(
                    it.sum_micros as f64 / 1e6,
                    it.count(),
                    &buckets,
                    None,
                )
            }
        }
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<bool> for Value {
    fn from(is_so: bool) -> Self {
        Self::Number(is_so.into())
    }
}

impl From<Latency> for Value {
    fn from(latency: Latency) -> Self {
        Self::Durations(latency)
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect_file;
    use torus_metadata::TempService;

    use super::*;

    const HEAD: &str = "# Metrics

What `/metrics` of each daemon has. [Monitoring](../monitoring.md) says how to use it. This table comes from the code:
`UPDATE_EXPECT=1 cargo test --release -p torus-daemon --lib metrics` writes it.

All daemons show the same `cluster`, `class`, `peer`, `credentials`, `volume` and `mirror` metrics, \
so take their `max`, and no `sum`.
The others are about the daemon that answers.

| name | type | labels | meaning |
|---|---|---|---|
";

    #[tokio::test]
    async fn the_documents_list_all_metrics() {
        let all = Metrics::of(
            &Storage::new(false, Arc::new(TempService::new()), &Default::default()),
            None,
            None,
        )
        .0;
        let row = |it: &Family| {
            format!(
                "| `torus_{}` | {} | {} | {}. |\n",
                it.name,
                it.kind().0.as_str(),
                it.keys.join(", "),
                it.help
            )
        };
        let text = all.iter().fold(HEAD.to_owned(), |text, it| text + &row(it));
        expect_file!["../../../docs/reference/metrics.md"].assert_eq(&text);
        let names: std::collections::BTreeSet<_> = all.iter().map(|it| it.kind().1).collect();
        assert_eq!(names.len(), all.len(), "two families have one name");
    }
}
