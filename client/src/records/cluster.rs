//! The results of commands for the whole cluster and its metadata, as programs get them.

use serde::Serialize;
use torus_metadata::{Answer, Backup, Group, InitOptions, Query};
use uuid::Uuid;

use super::{
    ClusterRecord, GroupRecord, HealingRecord, PeerRecord, RingRecord, SessionRecord, VolumeRecord,
};
use crate::clock::utc;
use crate::declare::record;
use crate::metadata::Metadata;

/// The result of a command for the cluster or its metadata.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum ClusterResult {
    Existed {
        existed: bool,
    },
    Healthy {
        health: &'static str,
    },
    BackedUp {
        #[serde(flatten)]
        backup: OriginRecord,
        file: String,
        bytes: usize,
    },
    Restored {
        #[serde(flatten)]
        backup: OriginRecord,
        member: u64,
        warning: String,
    },
    Recovered {
        cluster: Uuid,
        generation: u64,
        member: u64,
        address: String,
        last_change_ms: u64,
        former_metadata: String,
    },
    LostForgotten {
        forgotten: bool,
    },
}

record! {
    pub fn created(options: &InitOptions, cluster: Uuid, peers: u64) -> CreatedRecord {
        cluster: Uuid = cluster,
        peers: u64 = peers,
        block_size: u32 = options.block_size,
        block_spec: String = options.block_spec.to_string(),
        replication: u32 = options.replication,
        voters_max: u32 = options.voters_max.unwrap_or(Group::VOTERS_MAX),
        /// `None` for a cluster without a ring.
        #[serde(skip_serializing_if = "Option::is_none")]
        warnings: Option<Vec<String>> = None,
    }
}

record! {
    /// Where a backup of the metadata is from.
    pub fn origin(backup: &Backup) -> OriginRecord {
        cluster: Uuid = backup.info.cluster,
        generation: u64 = backup.info.generation,
        revision: u64 = backup.info.revision.0,
        feature_level: u32 = backup.info.level.0,
        created_ms: u64 = backup.info.created_ms,
        created: String = utc(backup.info.created_ms),
    }
}

record! {
    /// What `torusctl cluster get` prints.
    pub fn settings(metadata: &Metadata) -> AllSettingsRecord {
        cluster_name: Option<String> = metadata.name.clone(),
        maintenance_until_ms: torus_metadata::Maintenance = metadata.maintenance.clone(),
        reserve_lent_until_ms: Option<u64> = metadata.healing.reserve_lent_until_ms,
        #[serde(flatten)]
        others: super::ClusterSettingsRecord =
            super::cluster_settings(&metadata.healing, &metadata.defaults),
    }
}

/// All metadata.
#[derive(Debug, Default, Serialize)]
pub struct Dump {
    #[serde(flatten)]
    origin: Option<OriginRecord>,
    settings: Option<ClusterRecord>,
    cluster_name: Option<String>,
    healing: Option<HealingRecord>,
    maintenance_until_ms: torus_metadata::Maintenance,
    volume_defaults: Option<super::DefaultsRecord>,
    ring: Option<RingRecord>,
    group: Option<GroupRecord>,
    peers: Vec<PeerRecord>,
    sessions: Vec<SessionRecord>,
    volumes: Vec<VolumeRecord>,
    deleted_volumes: Vec<VolumeRecord>,
    /// The first and the last ID of each range.
    lost_volumes: Vec<(u64, u64)>,
    last_volume_id: u64,
}

pub fn dump(backup: &Backup) -> Dump {
    let mut dump = Dump { origin: Some(origin(backup)), ..Dump::default() };
    let queries = [
        Query::Cluster,
        Query::Ring(None),
        Query::Group,
        Query::Peers,
        Query::Sessions,
        Query::Volumes,
    ];
    for answer in queries.map(|query| backup.state().answer(&query)) {
        match answer {
            Answer::Cluster { global, healing, defaults, name, maintenance, .. } => {
                dump.cluster_name = name;
                dump.maintenance_until_ms = maintenance.unwrap_or_default();
                dump.volume_defaults = Some(super::defaults(&defaults));
                dump.healing = Some(super::healing(&healing));
                dump.settings = global.as_ref().map(super::cluster);
            }
            Answer::Ring { ring, .. } => dump.ring = ring.as_ref().map(super::ring),
            Answer::Group { group, .. } => dump.group = Some(super::group(&group)),
            Answer::Peers { peers, .. } => dump.peers = peers.iter().map(super::peer).collect(),
            Answer::Sessions { sessions, .. } => {
                dump.sessions = sessions.iter().map(super::session).collect()
            }
            Answer::Volumes { volumes, lost, last_volume_id, trash, .. } => {
                let record = |volume| super::volume(volume, &volumes);
                dump.volumes = volumes.iter().map(record).collect();
                dump.deleted_volumes = trash.iter().map(record).collect();
                dump.lost_volumes = lost.into_iter().map(|ids| ids.into_inner()).collect();
                dump.last_volume_id = last_volume_id;
            }
            other => unreachable!("no query has this answer: {other:?}"),
        }
    }
    dump
}
