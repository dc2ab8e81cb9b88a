//! The refusals of the state machine, which are the same on every member.

mod reasons;

use minicbor::{Decode, Encode};
use torus_blockstore::{DiskClass, Epoch, ErasureCode, VolumeId};

use crate::model::{FeatureLevel, Objection, RingVersion};
pub use reasons::REASONS;
pub use reasons::{Reason, ReasonKind};

/// Why the state machine rejected a command. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
#[non_exhaustive]
pub enum Refusal {
    #[error("the cluster is already initialised")]
    #[n(0)]
    AlreadyInitialised,
    #[error("the cluster is not initialised; run 'torusctl init'")]
    #[n(1)]
    NotInitialised,
    #[error(transparent)]
    #[n(2)]
    Invalid(#[n(0)] Reason),
    #[error("volume {name:?} already exists")]
    #[n(3)]
    VolumeExists {
        #[n(0)]
        name: String,
    },
    #[error("there is no volume {name:?}")]
    #[n(4)]
    NoSuchVolume {
        #[n(0)]
        name: String,
    },
    #[error("there is no volume with ID {id}")]
    #[n(5)]
    NoSuchVolumeId {
        #[n(0)]
        id: VolumeId,
    },
    #[error("volume {name:?} is in use by {owner}")]
    #[n(6)]
    InUse {
        #[n(0)]
        name: String,
        #[n(1)]
        owner: String,
    },
    /// The command has an epoch that is not the volume's current one.
    #[error("epoch {found} of the volume is stale; the current one is {current}")]
    #[n(7)]
    StaleEpoch {
        #[n(0)]
        found: Epoch,
        #[n(1)]
        current: Epoch,
    },
    /// The lock of this epoch was released because its session ended. `RelockVolume` may get it
    /// back.
    #[error("epoch {epoch} of the volume is not locked")]
    #[n(8)]
    NotLocked {
        #[n(0)]
        epoch: Epoch,
    },
    #[error("the session has ended")]
    #[n(9)]
    NoSuchSession,
    #[error("the ring is at version {current}, so version {found} cannot be the next one")]
    #[n(10)]
    RingVersion {
        #[n(0)]
        current: RingVersion,
        #[n(1)]
        found: RingVersion,
    },
    #[error("there is no ring version {0}")]
    #[n(11)]
    NoSuchRing(#[n(0)] RingVersion),
    #[error("there is no such disk")]
    #[n(12)]
    NoSuchPeer,
    #[error("the disk stores blocks; move them with 'torusctl peer drain' first")]
    #[n(13)]
    PeerInRing,
    #[error(
        "volumes may still be writing to the disk; it can be removed after their next checkpoint"
    )]
    #[n(14)]
    PeerInWindow,
    /// The request is older than one of the same client that was already applied: a late duplicate.
    #[error("a newer request of this client was already applied")]
    #[n(15)]
    Superseded,
    #[error("the window does not follow the volume's last one")]
    #[n(16)]
    WindowOrder,
    #[error("the head does not follow the volume's last one")]
    #[n(17)]
    HeadOrder,
    #[error("volume {volume:?} already has a snapshot named {snapshot:?}")]
    #[n(18)]
    SnapshotExists {
        #[n(0)]
        volume: String,
        #[n(1)]
        snapshot: String,
    },
    #[error("volume {volume:?} has no such snapshot")]
    #[n(19)]
    NoSuchSnapshot {
        #[n(0)]
        volume: String,
    },
    /// Clones refer to blocks of the snapshot.
    #[error(
        "{clones} {} made from snapshot {snapshot:?} of volume {volume:?}; flatten or delete {} \
         first",
        if *.clones == 1 { "clone was" } else { "clones were" },
        if *.clones == 1 { "it" } else { "them" }
    )]
    #[n(20)]
    HasClones {
        #[n(0)]
        volume: String,
        #[n(1)]
        snapshot: String,
        #[n(2)]
        clones: u64,
    },
    #[error(
        "volume {volume:?} has {snapshots} {}; delete {} first, or use --force",
        if *.snapshots == 1 { "snapshot" } else { "snapshots" },
        if *.snapshots == 1 { "it" } else { "them" }
    )]
    #[n(21)]
    HasSnapshots {
        #[n(0)]
        volume: String,
        #[n(1)]
        snapshots: u64,
    },
    #[error(
        "snapshot {snapshot:?} of volume {volume:?} is being read; use --force to delete it anyway"
    )]
    #[n(22)]
    SnapshotInUse {
        #[n(0)]
        volume: String,
        #[n(1)]
        snapshot: String,
    },
    /// Only a volume that is in use has a writer.
    #[error("volume {name:?} is not in use, so it has no writer")]
    #[n(23)]
    NoWriter {
        #[n(0)]
        name: String,
    },
    #[error(
        "the volumes are in use by different processes; a group snapshot requires a single one"
    )]
    #[n(24)]
    SeveralWriters,
    #[error("the volume has data that is not in a checkpoint yet; only its writer can do this")]
    #[n(25)]
    NoCheckpoint,
    #[error("only the volume's writer can shrink it")]
    #[n(26)]
    OnlyWriterShrinks,
    #[error("there is no such request, or it was answered or withdrawn")]
    #[n(27)]
    NoSuchRequest,
    /// A member runs a version that does not support the command.
    #[error(
        "this requires feature level {needed}, but the cluster is at {present}: upgrade all \
         members first"
    )]
    #[n(28)]
    Level {
        #[n(0)]
        needed: FeatureLevel,
        #[n(1)]
        present: FeatureLevel,
    },
    #[error(
        "the token is wrong, used up, revoked or expired; make a new one with 'torusctl token \
         create'"
    )]
    #[n(29)]
    NoSuchToken,
    #[error("there are no such credentials, or they were revoked; see 'torusctl credentials list'")]
    #[n(30)]
    NoSuchCredentials,
    /// A transaction was made for a state that has changed since.
    #[error("something else has changed it at the same time; try again")]
    #[n(31)]
    Conflict,
    #[error("volume {name:?} is still being filled; 'torusctl backup wait {name}' waits for that")]
    #[n(32)]
    NotFilled {
        #[n(0)]
        name: String,
    },
    #[error(
        "volume {name:?} is the standby of a mirror, so only its snapshots can be used; see \
         'torusctl mirror list'"
    )]
    #[n(33)]
    Standby {
        #[n(0)]
        name: String,
    },
    /// Blocks would have fewer copies, or copies on fewer hosts, than without a class.
    #[error("{}", too_small(class, *peers, *hosts, *copies))]
    #[n(34)]
    ClassTooSmall {
        #[n(0)]
        class: DiskClass,
        #[n(1)]
        peers: u64,
        #[n(2)]
        hosts: u64,
        #[n(3)]
        copies: u32,
    },
    #[error(
        "a program from before version 0.2 may be using volume {name:?}, and would misplace its \
         blocks"
    )]
    #[n(35)]
    OldClient {
        #[n(0)]
        name: String,
    },
    /// A peer would have two pieces of a block, or a host more than may be lost.
    #[error("{}", too_wide(*code, class.as_ref(), *peers, *hosts, possible))]
    #[n(36)]
    CodeTooWide {
        #[n(0)]
        code: ErasureCode,
        #[n(1)]
        class: Option<DiskClass>,
        #[n(2)]
        peers: u64,
        #[n(3)]
        hosts: u64,
        /// The codes for which there are enough peers and hosts.
        #[n(4)]
        possible: Vec<ErasureCode>,
    },
    #[error(
        "no disk{} stores blocks on the home host {host:?}",
        class.as_ref().map(|it| format!(" of the class {it}")).unwrap_or_default()
    )]
    #[n(37)]
    HomeLacksDisk {
        #[n(0)]
        host: String,
        #[n(1)]
        class: Option<DiskClass>,
    },
    #[error(
        "no cut of its log would help volume {name:?} to open; 'torusctl volume info {name}' \
         shows its state"
    )]
    #[n(45)]
    EndNotInDoubt {
        #[n(0)]
        name: String,
    },
    /// It comes from the leader's admission check, not from the state machine.
    #[error(transparent)]
    #[n(46)]
    NotAdmitted(#[n(0)] Box<Objection>),
}

fn too_wide(
    code: ErasureCode,
    class: Option<&DiskClass>,
    peers: u64,
    hosts: u64,
    possible: &[ErasureCode],
) -> String {
    let owner =
        class.map_or_else(|| "the cluster".to_owned(), |class| format!("the class {class}"));
    let possible =
        possible.iter().map(ToString::to_string).reduce(|all, code| format!("{all} or {code}"));
    format!(
        "the code {code} needs {} disks, at most {} of them on one host, and {owner} has {peers} \
         on {hosts} host{}, enough for {}",
        code.width(),
        code.parity(),
        if hosts == 1 { "" } else { "s" },
        possible.as_deref().unwrap_or("no code")
    )
}

fn too_small(class: &DiskClass, peers: u64, hosts: u64, copies: u32) -> String {
    match (peers, hosts) {
        (0, _) => format!("no disk that stores blocks has the class {class}"),
        (1, _) => format!("the class {class} has 1 disk, too few for {copies} copies"),
        (_, 1) => format!("the class {class} is on 1 host, too few for {copies} copies"),
        _ => format!(
            "the class {class} has {peers} disks on {hosts} hosts, too few for {copies} copies"
        ),
    }
}
