//! The snapshots of a volume, and the one that it was cloned from.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;

use super::{Head, SessionId, SnapshotId, SnapshotOwner};

/// A volume as it was at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Snapshot {
    #[n(0)]
    pub id: SnapshotId,
    #[n(1)]
    pub name: String,
    /// Size of the volume at that time, in bytes.
    #[n(2)]
    pub size: u64,
    #[n(3)]
    pub head: Head,
    /// When it was requested, in milliseconds since 1970, by the clock of the requester. Only
    /// informative.
    #[n(4)]
    pub created_ms: u64,
    /// Whether it may refer to blocks of the parent.
    #[n(5)]
    pub needs_parent: bool,
    /// Sessions that are reading it.
    #[n(6)]
    pub readers: BTreeSet<SessionId>,
    /// Neither it nor its volume can be deleted.
    #[n(7)]
    #[cbor(default)]
    pub is_protected: bool,
    /// It was deleted, and has another name until its last clone or reader is gone.
    #[n(8)]
    #[cbor(default)]
    pub is_retired: bool,
    /// `None` for snapshots of users, and for all that were taken before level 9.
    #[n(9)]
    pub owner: Option<SnapshotOwner>,
    /// The [lineage](super::Volume::lineage) of the volume when the snapshot was taken.
    #[n(10)]
    #[cbor(default)]
    pub lineage: u64,
    /// The space that deleting only this snapshot would free; see [`snapshot_bytes`](super::Volume::snapshot_bytes).
    #[n(11)]
    pub own_bytes: Option<u64>,
    /// The `readers` that know the [new format](super::VolumeFormat::New).
    #[n(12)]
    #[cbor(default)]
    pub new_readers: BTreeSet<SessionId>,
}

impl Snapshot {
    /// The name prefix of snapshots that Kubernetes nodes attach for many readers. Version 0.1 uses it as the full
    /// name.
    pub const FOR_READERS: &str = "read-only";

    /// Whether the snapshot has such a name. Every writer of the volume may delete these snapshots.
    pub fn is_for_readers(&self) -> bool {
        let rest = self.name.strip_prefix(Self::FOR_READERS);
        rest.is_some_and(|it| {
            it.is_empty() || it.strip_prefix(".csi-").is_some_and(|it| it.parse::<u64>().is_ok())
        })
    }

    /// The name prefixes of the snapshots that schedules, backups and mirrors take.
    pub const SCHEDULED: &str = "auto-";
    pub const OF_BACKUP: &str = "backup-";
    pub const OF_MIRROR: &str = "mirror-";
    /// The name prefix of snapshots that exist only to clone a volume.
    pub const FOR_CLONE: &str = "for-clone-";

    /// Whether a newer snapshot will replace this one. Those from before level 9 have no owner, so their names decide.
    pub fn is_rotated(&self) -> bool {
        let prefixes = [Self::SCHEDULED, Self::OF_BACKUP, Self::OF_MIRROR];
        match self.owner {
            Some(_) => self.keeps_data() && !self.is_retired,
            None => prefixes.iter().any(|it| self.name.starts_with(it)),
        }
    }

    /// Whether the data blocks that its map names are kept for it. A restore or an import needs only the map.
    pub fn keeps_data(&self) -> bool {
        self.owner != Some(SnapshotOwner::Fill)
    }
}

/// The snapshot that a clone was made from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Parent {
    #[n(0)]
    pub volume: VolumeId,
    #[n(1)]
    pub snapshot: SnapshotId,
    /// Whether the clone's head may still refer to blocks of the parent. For the clone's snapshots
    /// see [`Snapshot::needs_parent`].
    #[n(2)]
    pub needed_by_head: bool,
}
