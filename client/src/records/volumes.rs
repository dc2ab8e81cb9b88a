//! The results of commands for volumes and snapshots, as programs get them.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use torus_health::VolumeHealth;
use torus_metadata::Volume;
use torus_volume::{SnapshotUsage, VolumeUsage};

use super::status::BackupsRecord;
use super::{SnapshotRecord, VolumeRecord};
use crate::clock::{Second, utc};
use crate::declare::record;
use crate::metadata::Metadata;
use crate::status::causes::reason;
use crate::status::load::Load;
use crate::volumes::content::Tally;
use crate::volumes::losses::LossRecord;
use crate::volumes::settings::SettingsRecord;
use crate::volumes::warning::WarningsRecord;
use crate::volumes::{deletion, history, rules};

/// The result of a command for a volume or a snapshot.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum VolumeResult<'a> {
    Volumes {
        volumes: Vec<ListedRecord>,
    },
    Info {
        #[serde(flatten)]
        volume: Box<ListedRecord>,
        space: Option<SpaceRecord>,
        backups: BackupsRecord,
    },
    Changed {
        name: &'a str,
        #[serde(flatten)]
        settings: SettingsRecord,
        #[serde(flatten)]
        schedules: Schedules,
    },
    Renamed {
        renamed: &'a str,
        name: &'a str,
    },
    Resized {
        name: &'a str,
        size: u64,
        former_size: u64,
    },
    KeyChanged {
        name: &'a str,
    },
    LogCut {
        name: &'a str,
    },
    Acknowledged {
        name: &'a str,
    },
    Evicted {
        name: &'a str,
        evicted: Option<&'a str>,
    },
    WasFlat {
        flattened: &'a str,
        seconds: u64,
    },
    Flattened {
        flattened: &'a str,
        seconds: f64,
        snapshots_share: bool,
    },
    Deleted {
        deleted: &'a str,
    },
    Retired {
        deleted: &'a str,
        kept_as: Option<String>,
    },
    Undeleted {
        undeleted: &'a str,
        name: &'a str,
    },
    Purged {
        purged: &'a str,
    },
    Importing {
        volume: &'a str,
        size: u64,
        filled: bool,
    },
    Imported {
        volume: &'a str,
        snapshot: Option<&'a str>,
        #[serde(flatten)]
        transfer: TransferRecord,
    },
    Exported {
        exported: String,
        since: Option<&'a str>,
        file: String,
        #[serde(flatten)]
        transfer: TransferRecord,
    },
    Loads {
        at_ms: u64,
        volumes: &'a [Load<'a>],
    },
    Snapshots {
        volume: &'a str,
        snapshots: Vec<ListedSnapshot<'a>>,
    },
    SnapshotsCreated {
        created: &'a [String],
    },
    SecondKept {
        created: &'a [String],
        as_of_ms: u64,
    },
    Restored {
        restored: String,
        size: u64,
    },
    Protected {
        name: &'a str,
        protected: bool,
    },
}

/// The schedules that a command has set. One that was turned off is `Some(None)`.
#[derive(Debug, Serialize)]
pub struct Schedules {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<Option<String>>,
}

#[derive(Debug, Serialize)]
pub struct ListedSnapshot<'a> {
    pub volume: &'a str,
    #[serde(flatten)]
    pub snapshot: SnapshotRecord,
    /// Bytes that only this snapshot needs, if that is known.
    pub frees: Option<u64>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct SnapshotSpace {
    pub name: String,
    pub own: Option<u64>,
}

/// How long a deleted volume is kept. `left_ms` is `None` while it is kept for its clones.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Deletion {
    pub deleted_ms: u64,
    pub left_ms: Option<u64>,
}

record! {
    pub fn judged(volume: &Volume, verdict: &VolumeHealth, metadata: &Metadata) -> ListedRecord {
        #[serde(flatten)]
        volume: VolumeRecord = super::volume(volume, &metadata.volumes),
        used: u64 = metadata.used(volume),
        replication: u32 = volume.copies(&metadata.ring),
        /// `healthy`, `degraded`, `full`, `unavailable`, `damaged` or `unknown`.
        state: &'static str = verdict.state().name(),
        state_reason: Option<String> = reason(volume, verdict, metadata.level),
        /// Null until a peer has confirmed the state.
        state_since_ms: Option<u64> = verdict.since_ms,
        /// The hosts whose return would help.
        waits_for: Vec<String> =
            metadata.hosts_of(&verdict.awaited).into_iter().map(str::to_owned).collect(),
        /// How many more hosts may fail while it works.
        hosts_may_fail: Option<usize> = verdict.may_fail(),
        /// Only for a single volume, and only if it has lost data.
        #[serde(skip_serializing_if = "Option::is_none")]
        loss: Option<LossRecord> = None,
        #[serde(flatten)]
        deletion: Option<Deletion> = deletion::deleted_ms(volume)
            .map(|deleted_ms| Deletion { deleted_ms, left_ms: volume.trashed.map(|it| it.left_ms) }),
        #[serde(flatten)]
        warnings: WarningsRecord = WarningsRecord::default(),
    }
}

pub fn listed(volume: &Volume, metadata: &Metadata) -> ListedRecord {
    judged(volume, &metadata.verdict(volume), metadata)
}

/// Quicker than [`listed`] for each.
pub fn all_listed<'a>(
    volumes: impl IntoIterator<Item = &'a Volume>,
    metadata: &Metadata,
) -> Vec<ListedRecord> {
    let volumes = Vec::from_iter(volumes);
    let verdicts = metadata.judge(volumes.iter().copied());
    volumes.into_iter().zip(&verdicts).map(|(volume, it)| judged(volume, it, metadata)).collect()
}

/// For a single volume, which also has its warnings.
pub fn shown(volume: &Volume, metadata: &Metadata) -> ListedRecord {
    ListedRecord { warnings: rules::standing(volume, metadata).into(), ..listed(volume, metadata) }
}

record! {
    pub fn space(volume: &Volume, usage: &VolumeUsage, snapshots: &SnapshotUsage) -> SpaceRecord {
        mapped: u64 = usage.mapped,
        stored: u64 = usage.stored,
        cold: u64 = usage.cold,
        garbage: u64 = usage.garbage,
        in_parents: u64 = usage.in_parents,
        inodes: u64 = usage.inodes,
        written: u64 = usage.written,
        amplified: u64 = usage.amplified,
        made_ms: u64 = usage.made_ms,
        open_log: u64 = usage.open_log,
        write_amplification: Option<f64> = usage.write_amplification(),
        saved_by_compression: u64 = usage.saved,
        compression_ratio: Option<f64> = usage.compression_ratio(),
        snapshots: Vec<SnapshotSpace> = volume
            .listed_snapshots()
            .map(|it| SnapshotSpace { name: it.name.clone(), own: snapshots.own.get(&it.id).copied() })
            .collect(),
        only_for_snapshots: u64 = snapshots.all,
        history: u64 = usage.history,
    }
}

record! {
    pub fn cloned(volumes: &[Volume], second: Second) -> Cloned {
        cloned: Vec<String> = volumes.iter().map(|it| it.name.clone()).collect(),
        as_of_ms: u64 = second.ms(),
        as_of: String = utc(second.ms()),
    }
}

record! {
    pub fn rewound(volumes: &[Volume], second: Second) -> Rewound {
        rewound: Vec<String> = volumes.iter().map(|it| it.name.clone()).collect(),
        to_ms: u64 = second.ms(),
        to: String = utc(second.ms()),
        /// A rewind to this time undoes this one. Null if the volumes need different times, as a clock was ahead.
        undo: Option<String> = history::before_rewind(volumes).map(|it| utc(it.ms())),
    }
}

record! {
    /// What import and export have in common. `size` is that of the volume.
    pub fn transfer(size: u64, tally: Tally, elapsed: Duration) -> TransferRecord {
        size: u64 = size,
        bytes: u64 = tally.0,
        holes: u64 = size.saturating_sub(tally.0),
        seconds: f64 = (elapsed.as_secs_f64() * 1000.0).round() / 1000.0,
    }
}
