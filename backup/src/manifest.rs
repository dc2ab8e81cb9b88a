//! Manifests, which make backups exist. Pure.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use torus_blockstore::{BlockSpec, VolumeId};
use torus_metadata_core::{
    Classes, Feed, History, Home, HomePolicy, Limits, ProtectedKey, Volume, VolumeEdit,
};
use uuid::Uuid;

use crate::ids::ObjectId;
use crate::schedule::CopyTime;
use crate::{LastBackup, Plan, Point};

/// What a cluster needs to create a volume again.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Description {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub size: u64,
    #[n(2)]
    pub block_spec: BlockSpec,
    #[n(3)]
    pub key: Option<ProtectedKey>,
    #[n(4)]
    pub limits: Limits,
    #[n(5)]
    pub labels: BTreeMap<String, String>,
    #[n(6)]
    #[cbor(default)]
    pub is_compressed: bool,
    #[n(7)]
    #[cbor(default)]
    pub classes: Classes,
    /// A cluster that lacks the host ignores it. Older backups have neither this nor the next field.
    #[n(8)]
    pub home: Option<HomePolicy>,
    #[n(9)]
    pub history_ms: Option<u64>,
}

/// A backup of one volume. It is written last, when everything that it names is stored.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Manifest {
    #[cbor(n(0), with = "torus_blockstore::uuid_bytes")]
    pub cluster: Uuid,
    #[n(1)]
    pub(crate) folder: String,
    #[n(2)]
    pub number: u64,
    #[n(3)]
    pub point: Point,
    #[n(4)]
    pub volume: Description,
    #[n(5)]
    pub(crate) root: ObjectId,
    /// What it has added to the store.
    #[n(6)]
    pub sent_bytes: u64,
    /// A schedule deletes only such backups.
    #[n(7)]
    pub is_scheduled: bool,
    /// The folders of all volumes that were taken at this moment. Their backups have the same number.
    #[n(8)]
    pub(crate) group: Vec<String>,
    /// The volume's schedules for snapshots and for this store, by their keys.
    #[n(9)]
    pub(crate) plans: BTreeMap<String, Plan>,
    /// Only in answers: the present name of its volume, if the cluster still backs that up to this series.
    #[n(10)]
    pub current_name: Option<String>,
    /// Only in answers: the bytes of the pages that no other backup needs, before compression.
    #[n(11)]
    pub frees: Option<u64>,
    /// The names of the volume in this backup and in all earlier ones of its series. `None`: they are not known.
    #[n(12)]
    pub(crate) series_names: Option<BTreeSet<String>>,
}

impl Description {
    pub(crate) fn of(volume: Volume) -> Self {
        let home = Some(volume.home_policy()).filter(|it| *it != HomePolicy::None);
        let history_ms = volume.history.as_ref().map(|it| it.period_ms);
        // Without `..`, so that a new field has to be either described or left out on purpose.
        let Volume {
            name,
            size,
            block_spec,
            key,
            limits,
            labels,
            is_compressed,
            classes,
            retired,
            // These belong to the volume in its own cluster.
            id: _,
            inode_index: _,
            head: _,
            windows: _,
            epoch: _,
            lock: _,
            last_snapshot_id: _,
            snapshots: _,
            parent: _,
            requests: _,
            answers: _,
            is_clean: _,
            writer: _,
            trashed: _,
            feed: _,
            has_copied_pages: _,
            tenancy: _,
            mirror: _,
            claims: _,
            sharers: _,
            continuous_since: _,
            is_incomplete: _,
            format: _,
            lineage: _,
            compaction: _,
            unswept: _,
            snapshot_bytes: _,
            cooling: _,
            original_spec: _,
            findings: _,
            home: _,
            writer_site: _,
            writer_level: _,
            history: _,
            holds: _,
            lost_client: _,
        } = volume;
        let name = retired.map_or(name, |retired| retired.name);
        Self {
            name,
            size,
            block_spec,
            key,
            limits,
            labels,
            is_compressed,
            classes,
            home,
            history_ms,
        }
    }

    pub(crate) fn creation(self, id: VolumeId, feed: Feed) -> VolumeEdit {
        let Self {
            name,
            size,
            block_spec,
            key,
            limits,
            labels,
            is_compressed,
            classes,
            home,
            history_ms,
        } = self;
        let follows = home == Some(HomePolicy::Follow);
        let host = if let Some(HomePolicy::Host(host)) = &home { Some(host.clone()) } else { None };
        VolumeEdit::Create(Box::new(Volume {
            key,
            limits,
            labels,
            is_compressed,
            classes,
            home: home.map(|_| Box::new(Home { follows, host, former: None })),
            history: history_ms
                .map(|period_ms| Box::new(History { period_ms, ..History::default() })),
            feed: Some(feed),
            ..Volume::new(id, name, size, block_spec)
        }))
    }
}

impl Manifest {
    /// `VOLUME@BACKUP`
    pub fn name(&self) -> String {
        format!("{}@{}", self.volume.name, self.point.name)
    }

    /// The same for all backups of a volume in one cluster, whatever its names were.
    pub fn series(&self) -> &str {
        &self.folder
    }

    /// Its periods are those of the schedule at that time. Another start of the day could move it into the month before.
    pub(crate) fn time(&self) -> CopyTime {
        let plan = self.plans.values().find(|plan| plan.store.is_some());
        (self.point.at_ms, plan.and_then(|it| it.day_start.clone()))
    }

    pub(crate) fn summary(&self) -> LastBackup {
        LastBackup { point: self.point.clone(), number: self.number, sent_bytes: self.sent_bytes }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// From `CLUSTER/FOLDER/VOLUME/NUMBER/GROUP`, then perhaps `/TIME/CURRENT-NAME`.
    pub(crate) fn manifest(text: &str) -> Manifest {
        let words: Vec<_> = text.split('/').collect();
        let number = words[3].parse().unwrap();
        Manifest {
            cluster: Uuid::from_u128(words[0].parse().unwrap()),
            folder: words[1].to_owned(),
            number,
            point: Point {
                name: words[3].to_owned(),
                at_ms: words.get(5).map_or(number, |it| it.parse().unwrap()),
            },
            volume: Description::of(Volume::new(
                VolumeId::new(1).unwrap(),
                words[2].to_owned(),
                4096,
                BlockSpec::default(),
            )),
            root: ObjectId { number, hash: [0; 32] },
            sent_bytes: 0,
            is_scheduled: false,
            group: words[4].chars().map(String::from).collect(),
            plans: BTreeMap::new(),
            current_name: words.get(6).map(|it| (*it).to_owned()),
            frees: None,
            series_names: None,
        }
    }
}
