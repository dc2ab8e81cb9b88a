//! The figures of a volume: its row in the list, and its own page.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use torus_blockstore::VolumeId;
use torus_client::records::backups::{MirrorRecord, mirror};
use torus_client::records::status::{self, JobRecord, TargetRecord};
use torus_client::records::to_json;
use torus_client::records::volumes::{ListedRecord, judged};
use torus_client::status::causes::reason;
use torus_client::status::load::Load;
use torus_client::status::overview::Store;
use torus_client::status::slowness;
use torus_client::status::volumes::VolumeHealth;
use torus_client::volumes::settings;
use torus_metadata::{Activity, Volume};

use crate::monitor::sample::Sample;

#[derive(Serialize)]
struct VolumePage<'a> {
    row: VolumeRow<'a>,
    info: ListedRecord,
    /// The heading and the text of each.
    settings: Vec<(&'static str, Option<String>)>,
    /// `None` if it has as many as the cluster's default says.
    own_copies: Option<u32>,
    now: Load<'a>,
    /// The bytes that it has read and written in each minute of the last hour.
    load: Vec<[u64; 2]>,
    slowness: Vec<String>,
    schedules: Vec<TargetRecord>,
    jobs: Vec<JobRecord>,
    mirror: Option<MirrorRecord>,
}

#[derive(Serialize)]
pub(super) struct VolumeRow<'a> {
    id: u64,
    name: &'a str,
    state: &'static str,
    reason: Option<String>,
    labels: &'a BTreeMap<String, String>,
    size: u64,
    used: u64,
    snapshots: usize,
    /// What keeps it or its parent from being deleted.
    protected: Option<&'a str>,
    parent: Option<u64>,
    mirror: Option<&'a str>,
    client: Option<&'a str>,
    connections: u64,
    iops: Option<f64>,
    throughput: Option<u64>,
    latency: Option<u64>,
    limits: Option<String>,
    held: u64,
    /// In the last hour.
    written: u64,
    /// The bytes that it has moved in each minute, from the first busy one on.
    minutes: Vec<u64>,
    /// The time of its newest backup, and of the last verification in that store.
    backup_ms: Option<u64>,
    verified_ms: Option<u64>,
    overdue: bool,
    /// The other volumes that are taken at the same instant, for each store and for snapshots.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<(Option<String>, Vec<String>)>,
}

/// `null` if there is no such volume.
pub(in crate::monitor) fn json(sample: &Sample, name: &str) -> Bytes {
    let activity = sample.activity.clone().unwrap_or_default();
    let page = sample.store().and_then(|store| {
        let found = store.verdicts().into_iter().find(|(it, _)| it.name == name)?;
        let (volume, verdict) = &found;
        let backups = &store.backups;
        let targets = backups.targets.iter().filter(|it| it.volume == name);
        let jobs = backups.jobs.iter().filter(|it| it.value.volumes.contains(&volume.id));
        let own_mirror = backups.mirrors.iter().find(|it| it.value.volumes.contains(&volume.id));
        Some(VolumePage {
            row: VolumeRow::new(&found, store, &activity),
            info: judged(volume, verdict, &store.metadata),
            settings: settings::describe(volume).into(),
            own_copies: volume.block_spec.copies(),
            now: Load::of(volume, &activity, None),
            load: load(&activity, [volume.id]),
            slowness: slowness::reasons(volume, store, &sample.problems, &activity),
            schedules: targets.map(status::target).collect(),
            jobs: jobs.map(|it| status::job(&it.value, backups)).collect(),
            mirror: own_mirror.map(|it| mirror(it, backups)),
        })
    });
    to_json(page).to_string().into()
}

pub(super) fn load(
    activity: &Activity,
    volumes: impl IntoIterator<Item = VolumeId>,
) -> Vec<[u64; 2]> {
    let hours = volumes.into_iter().map(|id| activity.last_hour(id).collect::<Vec<_>>());
    let sums = hours
        .reduce(|sums, hour| sums.into_iter().zip(hour).map(|(sum, it)| sum.plus(it)).collect());
    sums.into_iter().flatten().map(|it| [it.read_bytes, it.written_bytes]).collect()
}

impl<'a> VolumeRow<'a> {
    pub(super) fn new(
        (volume, verdict): &(&'a Volume, VolumeHealth),
        store: &Store,
        activity: &Activity,
    ) -> Self {
        let load = Load::of(volume, activity, None);
        let minutes =
            activity.last_hour(volume.id).map(|it| it.read_bytes.saturating_add(it.written_bytes));
        // They are sorted by their volumes.
        let targets = &store.backups.targets;
        let own = &targets[targets.partition_point(|it| it.volume < volume.name)
            ..targets.partition_point(|it| it.volume <= volume.name)];
        let grouped = own.iter().filter(|it| !it.together.is_empty());
        let mut backups = own.iter().filter(|it| it.store.is_some());
        let newest = backups.clone().max_by_key(|it| it.last_ms);
        Self {
            id: volume.id.get(),
            name: &volume.name,
            state: verdict.state().name(),
            reason: reason(volume, verdict, store.metadata.level),
            labels: &volume.labels,
            size: volume.size,
            used: store.metadata.used(volume),
            snapshots: volume.listed_snapshots().count(),
            protected: volume.listed_snapshots().find(|it| it.is_protected).map(|it| &*it.name),
            parent: volume.parent.as_ref().map(|it| it.volume.get()),
            mirror: volume.mirror.as_deref(),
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
            overdue: backups.any(|it| it.is_overdue),
            groups: grouped.map(|it| (it.store.clone(), it.together.clone())).collect(),
        }
    }
}
