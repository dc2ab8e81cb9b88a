//! The figures that `page.js` draws. They are no interface for other programs, which use `torusctl --json`.

use bytes::Bytes;
use serde_json::{Value, json};
use torus_client::status::load::Load;
use torus_client::status::overview::Store;
use torus_client::status::problems::Severity;
use torus_metadata::{Activity, Volume};

use super::sample::Sample;

pub(super) fn json(sample: &Sample) -> Bytes {
    let activity = sample.activity.clone().unwrap_or_default();
    let mut json = json!({
        "at_ms": sample.at_ms,
        "health": Severity::of(&sample.problems).health(),
        "problems": sample.problems,
        "group": sample.overview.as_ref().map(|it| &it.group),
        "quorum": sample.overview.as_ref().map(|it| it.quorum()),
        "events": sample.events,
    });
    if let Some(store) = sample.store() {
        json["peers"] = json!(store.peers.peers);
        let hosts = sample.hosts(|hosts, group| hosts.line(group, store)).unwrap_or_default();
        json["space"] = format!(
            "{}. Free: {}. Hosts: {hosts}.",
            store.peers.summary(),
            store.peers.free.line()
        )
        .into();
        json["copies"] = store.peers.safety.line().into();
        let scrubs = activity.scrubs.iter();
        json["scrubs"] = scrubs
            .map(|(peer, it)| (peer.0.to_string(), json!([it.ended_ms, it.left_ms])))
            .collect();
        json["volumes"] =
            store.metadata.volumes.iter().map(|it| volume(it, store, &activity)).collect();
    }
    json.to_string().into()
}

fn volume(volume: &Volume, store: &Store, activity: &Activity) -> Value {
    let load = Load::of(volume, activity, None);
    let minutes =
        activity.last_hour(volume.id).map(|it| it.read_bytes.saturating_add(it.written_bytes));
    json!({
        "name": volume.name,
        "labels": volume.labels,
        "size": volume.size,
        "used": store.metadata.used(volume),
        "client": load.in_use_by,
        "connections": load.connections,
        "iops": load.is_reported.then_some(load.iops),
        "throughput": load.is_reported.then_some(load.bytes_per_second),
        "latency": load.latency_micros,
        "limits": volume.limits.are_set().then(|| volume.limits.to_string()),
        "held": load.throttled_percent,
        "written": load.last_hour.written_bytes,
        "minutes": minutes.skip_while(|bytes| *bytes == 0).collect::<Value>(),
    })
}
