//! Metrics of all volumes.

use torus_client::clock::Second;
use torus_client::status::load::sum;
use torus_client::status::overview::Store;
use torus_metadata::{Operation, Reading, Volume};

use super::{Metrics, Sample, Value};

pub(super) fn add(metrics: &mut Metrics, sample: Option<&Sample>) {
    let metadata = sample.and_then(Sample::store).map(|it| &it.metadata);
    let all = || metadata.iter().flat_map(|it| &it.volumes);
    let activity = sample.and_then(|it| it.activity.clone()).unwrap_or_default();
    let total = |volume: &Volume| activity.volumes.get(&volume.id).map(|it| &it.total);
    let now = |volume: &Volume, of: fn(&Reading) -> u64| {
        activity.readings(volume.id).next().map(|_| sum(activity.readings(volume.id).map(of)))
    };
    let limit = |value: u64| (value > 0).then_some(value);
    metrics
        .each(["volume"], all().map(|it| ([it.name.clone()], it)))
        .add("volume_size_bytes", "Size of the volume", |it| it.size)
        .add_known("volume_used_bytes", "Its data, as 'volume list' shows it", |it| {
            Some(metadata?.used(it))
        })
        .add("volume_in_use", "Whether a program has it open", |it| it.user().is_some())
        .add("volume_client_lost", "Whether it has lost its client", |it| it.lost_client.is_some())
        .add_known("volume_limit_iops", "Its limit of requests", |it| limit(it.limits.iops))
        .add_known("volume_limit_bytes_per_second", "Its limit of bandwidth", |it| {
            limit(it.limits.bytes_per_second)
        })
        .add_known("volume_connections", "Connections of NBD clients", |it| {
            now(it, |it| it.connections)
        })
        .add_known("volume_queue_requests", "Requests without an answer", |it| {
            now(it, |it| it.queue)
        })
        .add_known("volume_longest_wait_seconds", "Age of the oldest of these requests", |it| {
            now(it, |it| it.longest_wait_seconds)
        })
        .add_known(
            "volume_garbage_bytes",
            "Overwritten data that is still stored, per copy",
            |it| now(it, |it| it.garbage),
        )
        .add_known("volume_cache_hits_total", "Reads that needed no peer", |it| {
            Some(total(it)?.cache_hits)
        })
        .add_known(
            "volume_stored_bytes_total",
            "What it sent to each copy: data, checkpoints, garbage collection",
            |it| Some(total(it)?.stored_bytes),
        )
        .add_known(
            "volume_throttled_seconds_total",
            "Time in which its limits held back requests",
            |it| Some(Value::micros(total(it)?.throttled_micros)),
        );

    add_states(metrics, sample);
    add_histories(metrics, sample);
    let requests = all().filter_map(|it| Some((it, total(it)?))).flat_map(|(volume, total)| {
        Operation::NAMED
            .map(|(operation, name)| ([volume.name.clone(), name.to_owned()], total[operation]))
    });
    metrics
        .each(["volume", "operation"], requests)
        .add("volume_requests_total", "Answered requests: read, write, flush or trim", |it| {
            it.latency.count()
        })
        .add("volume_errors_total", "Those that failed", |it| it.errors)
        .add("volume_bytes_total", "Bytes of those that succeeded", |it| it.bytes)
        .add_known("volume_request_duration_seconds", "Time until the answer", |it| {
            (it.latency.count() > 0).then_some(it.latency)
        });

    add_labels(metrics, all());
}

fn add_labels<'a>(metrics: &mut Metrics, volumes: impl Iterator<Item = &'a Volume>) {
    let labels = volumes.flat_map(|it| {
        it.labels.iter().map(|(key, value)| ([&it.name, key, value].map(String::clone), ()))
    });
    metrics.each(["volume", "key", "value"], labels).add(
        "volume_label_info",
        "1 for each label",
        |()| true,
    );
}

fn add_states(metrics: &mut Metrics, sample: Option<&Sample>) {
    let verdicts = sample.and_then(Sample::store).map(Store::verdicts).unwrap_or_default();
    let states =
        verdicts.iter().map(|(volume, it)| ([volume.name.clone(), it.state().to_string()], ()));
    metrics.each(["volume", "state"], states).add(
        "volume_state",
        "1 for its state: healthy, degraded, full, unavailable, damaged or unknown",
        |()| true,
    );
    metrics
        .each(["volume"], verdicts.iter().map(|(volume, it)| ([volume.name.clone()], it)))
        .add_known("volume_hosts_may_fail", "How many more hosts may fail while it works", |it| {
            it.may_fail().map(|hosts| hosts as u64)
        });
}

fn add_histories(metrics: &mut Metrics, sample: Option<&Sample>) {
    let metadata = sample.and_then(Sample::store).map(|it| &it.metadata);
    let volumes = metadata.iter().flat_map(|it| &it.volumes).filter(|it| it.history.is_some());
    metrics
        .each(["volume"], volumes.map(|it| ([it.name.clone()], it)))
        .add_known(
            "volume_history_oldest_timestamp_seconds",
            "The first second that its history covers",
            |it| Some(*it.covered(Second::now().0).first()?.start()),
        )
        .add_known(
            "volume_history_bytes",
            "What its history keeps beside its data, per copy",
            |it| Some(it.history_bytes(metadata?.global.block_size)),
        );
}
