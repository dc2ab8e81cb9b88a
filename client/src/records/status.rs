//! The status of a cluster as programs get it.

use std::collections::BTreeMap;

use serde::Serialize;
use torus_backup::{DayStart, Job, Plan, Schedule};
use torus_metadata::VolumeState;

use super::owned;
use crate::declare::record;
use crate::status::backups::{self, BackupStatus, Target};
use crate::status::classes::Class;
use crate::status::group::Group;
use crate::status::hosts::Hosts;
use crate::status::layouts::LayoutSpace;
use crate::status::overview::{Overview, Store};
use crate::status::problems::{Problem, Severity};
use crate::status::redundancy::Safety;
use crate::status::survival::{Protected, protected};

/// What `torusctl status` prints.
#[derive(Debug, Serialize)]
pub struct StatusRecord<'a> {
    #[serde(flatten)]
    pub group: &'a Group,
    /// `None` if no member answers with the metadata.
    #[serde(flatten)]
    pub store: Option<StoreRecord>,
    #[serde(flatten)]
    pub health: HealthRecord,
}

pub fn status<'a>(overview: &'a Overview, problems: &[Problem]) -> StatusRecord<'a> {
    let store = overview.store.as_ref().map(|known| store(overview, known));
    StatusRecord { group: &overview.group, store, health: health(problems) }
}

record! {
    pub fn health(problems: &[Problem]) -> HealthRecord {
        health: &'static str = Severity::of(problems).health(),
        problems: Vec<Problem> = problems.to_vec(),
    }
}

record! {
    pub fn store(overview: &Overview, store: &Store) -> StoreRecord {
        cluster_name: Option<String> = store.metadata.name.clone(),
        is_old: bool = overview.is_old,
        block_size: u32 = store.metadata.global.block_size,
        block_spec: String = store.metadata.global.block_spec.to_string(),
        peers: PeersRecord = peers(store),
        hosts: HostsRecord = hosts(&Hosts::of(&store.metadata), &overview.group, store),
        layouts: Vec<LayoutSpace> = store.peers.layouts.clone(),
        classes: Vec<Class> = store.peers.classes.clone(),
        protection: Vec<Protected> = protected(store),
        ring: PlacementRecord = placement(store),
        redundancy: RedundancyRecord = redundancy(&store.peers.safety),
        volumes: VolumesRecord = volumes(store),
        backups: BackupsRecord = backups(&store.backups),
    }
}

record! {
    pub fn peers(store: &Store) -> PeersRecord {
        count: usize = store.peers.peers.len(),
        up: usize = store.peers.peers.iter().filter(|row| row.is_up()).count(),
        size: u64 = store.peers.size,
        used: u64 = store.peers.used,
        usable: u64 = store.usable(),
        free: u64 = store.peers.free.bytes,
        days_left: Option<f64> = store.peers.free.days_left,
    }
}

record! {
    pub fn hosts(hosts: &Hosts<'_>, group: &Group, store: &Store) -> HostsRecord {
        count: usize = hosts.count(group),
        may_fail: usize = hosts.may_fail(group, store),
    }
}

record! {
    pub fn placement(store: &Store) -> PlacementRecord {
        version: u64 = store.metadata.ring.version.0,
        kind: String = store.metadata.ring.kind.to_string(),
        replication: u32 = store.metadata.ring.replication,
        peers: usize = store.metadata.ring.members.len(),
        balanced: bool = store.peers.balanced,
        blocks_to_move: u64 = store.peers.blocks_to_move,
    }
}

record! {
    pub fn redundancy(safety: &Safety) -> RedundancyRecord {
        /// By their number of copies.
        blocks: BTreeMap<&'static str, u64> =
            ["1", "2", "3", "4_or_more"].into_iter().zip(safety.redundancy.blocks).collect(),
        incomplete_blocks: u64 = safety.redundancy.incomplete,
        coded_blocks: u64 = safety.redundancy.coded,
        unreadable_blocks: u64 = safety.redundancy.unreadable,
        blocks_on_one_host: u64 = safety.on_one_host,
        missing_bytes: u64 = safety.redundancy.missing_bytes,
        bytes_per_second: u64 = safety.bytes_per_second,
        seconds_left: Option<u64> = safety.seconds_left(),
    }
}

record! {
    pub fn volumes(store: &Store) -> VolumesRecord {
        count: usize = store.metadata.volumes.len(),
        in_use: usize = store.in_use(),
        size: u64 = store.provisioned(),
        /// About what their histories take, in bytes of one copy.
        history_bytes: u64 = store.history_bytes(),
        /// How many are in each state.
        states: BTreeMap<&'static str, usize> = states(store),
    }
}

record! {
    pub fn backups(status: &BackupStatus) -> BackupsRecord {
        volumes: Vec<TargetRecord> = status.targets.iter().map(target).collect(),
        jobs: Vec<JobRecord> = status.jobs.iter().map(|row| job(&row.value, status)).collect(),
        defaults: Vec<DefaultRecord> = status.defaults.iter().map(default).collect(),
        without_backup: Vec<String> = status.without_backup.clone(),
    }
}

record! {
    pub fn default(default: &(Option<String>, Plan)) -> DefaultRecord {
        label: Option<String> = default.0.clone(),
        store: Option<String> = default.1.store.clone(),
        schedule: String = default.1.schedule.to_string(),
        at: Option<String> = default.1.day_start.as_ref().map(DayStart::time),
        time_zone: Option<String> = default.1.day_start.as_ref().map(|it| it.zone().to_owned()),
    }
}

record! {
    pub fn target(target: &Target) -> TargetRecord {
        volume: String = target.volume.clone(),
        store: Option<String> = target.store.clone(),
        schedule: Option<String> = target.schedule.as_ref().map(Schedule::to_string),
        last: Option<String> = target.last.as_ref().map(|last| last.point.name.clone()),
        last_ms: Option<u64> = target.last_ms,
        overdue: bool = target.is_overdue,
        verified_ms: Option<u64> = target.verified_ms,
        together: Vec<String> = target.together.clone(),
        at: Option<String> = target.day_start.as_ref().map(DayStart::time),
        time_zone: Option<String> = target.day_start.as_ref().map(|it| it.zone().to_owned()),
        inherited: bool = target.is_inherited,
        locked_until_ms: Option<u64> = target.locked_until_ms,
    }
}

record! {
    pub fn job(job: &Job, status: &BackupStatus) -> JobRecord {
        kind: &'static str = job.kind(),
        volumes: Vec<String> = owned(status.names(&job.volumes)),
        in_trash: bool = status.is_paused(job),
        store: Option<String> = job.store.clone(),
        bytes: u64 = job.bytes(),
        peers: usize = backups::peers(job),
        error: Option<String> = job.failure.as_ref().map(|(_, error)| error.clone()),
    }
}

fn states(store: &Store) -> BTreeMap<&'static str, usize> {
    let all = store.verdicts();
    VolumeState::ALL
        .map(|state| (state.name(), all.iter().filter(|it| it.1.state() == state).count()))
        .into()
}
