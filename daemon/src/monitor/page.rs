//! The figures that the console draws. They are no interface for other programs, which use the API.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use torus_blockstore::VolumeId;
use torus_client::records::backups::{MirrorRecord, mirror};
use torus_client::records::status::{self, HostsRecord, JobRecord, PeersRecord, TargetRecord};
use torus_client::records::to_json;
use torus_client::records::volumes::{ListedRecord, judged};
use torus_client::status::events::Event;
use torus_client::status::group::Group;
use torus_client::status::load::Load;
use torus_client::status::overview::Store;
use torus_client::status::peers::Row;
use torus_client::status::problems::{Problem, Severity};
use torus_client::status::volumes::Verdict;
use torus_client::volumes::settings;
use torus_metadata::{Activity, Volume};
use uuid::Uuid;

use super::sample::Sample;

#[derive(Serialize)]
struct Page<'a> {
    at_ms: u64,
    cluster_name: Option<&'a str>,
    health: &'static str,
    problems: &'a [Problem],
    group: Option<&'a Group>,
    quorum: Option<String>,
    events: &'a [Event],
    #[serde(flatten)]
    storage: Option<Storage<'a>>,
}

/// What is known only while the metadata answers.
#[derive(Serialize)]
struct Storage<'a> {
    peers: &'a [Row],
    space: String,
    copies: String,
    summary: StoreSummary,
    /// Bytes that all volumes have read and written in each minute of the last hour.
    load: Vec<[u64; 2]>,
    /// For each peer, when its last scrub ended and how long the next one will take.
    scrubs: BTreeMap<Uuid, [Option<u64>; 2]>,
    volumes: Vec<VolumeRow<'a>>,
}

#[derive(Serialize)]
struct StoreSummary {
    #[serde(flatten)]
    peers: PeersRecord,
    hosts: Option<HostsRecord>,
    receivers: usize,
}

#[derive(Serialize)]
struct VolumePage<'a> {
    row: VolumeRow<'a>,
    info: ListedRecord,
    /// The heading and the text of each.
    settings: Vec<(&'static str, Option<String>)>,
    load: Vec<[u64; 2]>,
    schedules: Vec<TargetRecord>,
    jobs: Vec<JobRecord>,
    mirror: Option<MirrorRecord>,
}

#[derive(Serialize)]
struct VolumeRow<'a> {
    name: &'a str,
    state: &'static str,
    labels: &'a BTreeMap<String, String>,
    size: u64,
    used: u64,
    client: Option<&'a str>,
    connections: u64,
    iops: Option<f64>,
    throughput: Option<u64>,
    latency: Option<u64>,
    limits: Option<String>,
    held: u64,
    written: u64,
    minutes: Vec<u64>,
    /// The time of its newest backup, and of the last verification in that store.
    backup_ms: Option<u64>,
    verified_ms: Option<u64>,
}

pub(super) fn json(sample: &Sample) -> Bytes {
    let activity = sample.activity.clone().unwrap_or_default();
    let page = Page {
        at_ms: sample.at_ms,
        cluster_name: sample.store().and_then(|store| store.metadata.name.as_deref()),
        health: Severity::of(&sample.problems).health(),
        problems: &sample.problems,
        group: sample.overview.as_ref().map(|it| &it.group),
        quorum: sample.overview.as_ref().map(|it| it.quorum()),
        events: &sample.events,
        storage: sample.store().map(|store| storage(sample, store, &activity)),
    };
    to_json(page).to_string().into()
}

pub(super) fn volume_json(sample: &Sample, name: &str) -> Bytes {
    let activity = sample.activity.clone().unwrap_or_default();
    let page = sample.store().and_then(|store @ Store { metadata, backups, .. }| {
        let (found, verdict) = store.verdicts().into_iter().find(|(it, _)| it.name == name)?;
        let jobs = backups.jobs.iter().filter(|it| it.value.volumes.contains(&found.id));
        Some(VolumePage {
            row: volume(found, &verdict, store, &activity),
            info: judged(found, &verdict, metadata),
            settings: settings::describe(found).into(),
            load: load(&activity, [found.id]),
            schedules: backups
                .targets
                .iter()
                .filter(|it| it.volume == name)
                .map(status::target)
                .collect(),
            jobs: jobs.map(|it| status::job(&it.value, backups)).collect(),
            mirror: backups
                .mirrors
                .iter()
                .find(|it| it.value.volumes.contains(&found.id))
                .map(|it| mirror(it, backups)),
        })
    });
    to_json(page).to_string().into()
}

fn load(activity: &Activity, volumes: impl IntoIterator<Item = VolumeId>) -> Vec<[u64; 2]> {
    let hours = volumes.into_iter().map(|id| activity.last_hour(id).collect::<Vec<_>>());
    let sums = hours
        .reduce(|sums, hour| sums.into_iter().zip(hour).map(|(sum, it)| sum.plus(it)).collect());
    sums.into_iter().flatten().map(|it| [it.read_bytes, it.written_bytes]).collect()
}

fn storage<'a>(sample: &Sample, store: &'a Store, activity: &Activity) -> Storage<'a> {
    let hosts = sample.hosts(|hosts, group| hosts.line(group, store)).unwrap_or_default();
    let peers = &store.peers;
    Storage {
        peers: &peers.peers,
        space: format!("{}. Free: {}. Hosts: {hosts}.", peers.summary(), peers.free.line()),
        copies: peers.safety.line(),
        summary: StoreSummary {
            peers: status::peers(store),
            hosts: sample.hosts(|hosts, group| status::hosts(hosts, group, store)),
            receivers: store.receivers.len(),
        },
        load: load(activity, activity.volumes.keys().copied()),
        scrubs: activity
            .scrubs
            .iter()
            .map(|(peer, it)| (peer.0, [it.ended_ms, it.left_ms]))
            .collect(),
        volumes: store
            .verdicts()
            .iter()
            .map(|(it, verdict)| volume(it, verdict, store, activity))
            .collect(),
    }
}

fn volume<'a>(
    volume: &'a Volume,
    verdict: &Verdict,
    store: &Store,
    activity: &Activity,
) -> VolumeRow<'a> {
    let load = Load::of(volume, activity, None);
    let minutes =
        activity.last_hour(volume.id).map(|it| it.read_bytes.saturating_add(it.written_bytes));
    // They are sorted by their volumes.
    let targets = &store.backups.targets;
    let backups = &targets[targets.partition_point(|it| it.volume < volume.name)
        ..targets.partition_point(|it| it.volume <= volume.name)];
    let newest = backups.iter().filter(|it| it.store.is_some()).max_by_key(|it| it.last_ms);
    VolumeRow {
        name: &volume.name,
        state: verdict.state().name(),
        labels: &volume.labels,
        size: volume.size,
        used: store.metadata.used(volume),
        client: load.in_use_by,
        connections: load.connections,
        iops: load.is_reported.then_some(load.iops),
        throughput: load.is_reported.then_some(load.bytes_per_second),
        latency: load.latency_micros,
        limits: volume.limits.are_set().then(|| volume.limits.to_string()),
        held: load.throttled_percent,
        written: load.last_hour.written_bytes,
        minutes: minutes.skip_while(|bytes| *bytes == 0).collect(),
        backup_ms: newest.and_then(|it| it.last_ms),
        verified_ms: newest.and_then(|it| it.verified_ms),
    }
}
