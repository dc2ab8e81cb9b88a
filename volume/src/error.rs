//! Errors of opening and using volumes.

use std::io;
use std::path::PathBuf;

use torus_blockstore::{BlockRef, Epoch, PeerId, PoolError};
use torus_metadata_core::Refusal;

use crate::checkpoint::LoadError;

/// Errors of an open volume.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The range is not within the volume.
    #[error("bytes {offset} to {end} are beyond the volume's size of {size} bytes")]
    OutOfRange { offset: u64, end: u64, size: u64 },
    /// Another client has taken over the volume. Writes that were not flushed may be lost.
    #[error("the volume was taken over by another client (epoch {newest})")]
    TakenOver { newest: Epoch },
    /// The cluster has forgotten flushed writes of this writer. The volume stays as the cluster has it.
    #[error(
        "the cluster has forgotten writes of this program, as if its disks were restored from older copies; restart \
         whatever uses the volume"
    )]
    WentBack,
    /// The writer has found that one of its invariants is broken, and has stopped. Flushed writes are kept.
    #[error(
        "the volume was stopped to protect its data, because of a bug in Torus ({message}); serve or attach it again, \
         and report this message"
    )]
    Bug { message: String },
    /// The metadata service refuses this writer.
    #[error("the metadata service refused the writer")]
    Refused(#[source] Refusal),
    /// The credentials of this client do not allow it, or were revoked.
    #[error("{why}")]
    Forbidden { why: String },
    /// No peer that answers has these bytes.
    #[error("cannot read {block}")]
    Read { block: BlockRef, source: PoolError },
    /// The list of peers is not available now.
    #[error("cannot get the list of disks")]
    Peers { source: PoolError },
    /// No copy of these bytes is intact. The rest of the volume is not affected.
    #[error("every copy of {block} fails its checksum")]
    Damaged { block: BlockRef },
    /// The peers are full. Accepted writes are kept. Trims and deletions free space.
    #[error("the cluster is full; delete data or add disks where 'torusctl status' shows no room")]
    NoSpace,
    /// The peers have not taken a block of a volume that is being fed.
    #[error("too few disks accept {block}; see 'torusctl status'")]
    NotStored { block: BlockRef },
    /// The pages for a block are not those that the map has there.
    #[error("the pages for {block} do not fit the volume's map")]
    Misfit { block: BlockRef },
    /// Blocks of the kept log were lost.
    #[error("a part of the history around this time was lost; choose another time")]
    HistoryGap,
    /// The history has expired, was turned off, or was shortened for lack of space.
    #[error("the history no longer covers this time")]
    HistoryGone,
    /// Snapshots cannot be written.
    #[error("snapshots are read-only")]
    ReadOnly,
    /// No copy of a part of the volume's map can be read.
    #[error("cannot read the volume's map")]
    Map(#[from] LoadError),
    /// There is data beyond the new size.
    #[error("the volume holds data at byte {offset}, beyond the new size; --discard deletes it")]
    HoldsData { offset: u64 },
    /// Another resize or group snapshot is in progress.
    #[error("another operation of this kind is in progress")]
    Busy,
    /// The volumes of a group did not all pause their writes in time.
    #[error("not all volumes of the group could be paused at the same time; try again")]
    Scattered,
    /// The volume is closed.
    #[error("the volume is closed")]
    Closed,
}

/// Errors of opening a volume.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    #[error("there is no volume {name:?}; 'torusctl volume list' shows all volumes")]
    NoSuchVolume { name: String },
    #[error(
        "volume {volume:?} has no snapshot {snapshot:?}; 'torusctl snapshot list {volume}' shows \
         its snapshots"
    )]
    NoSuchSnapshot { volume: String, snapshot: String },
    #[error(
        "the history of volume {name:?} does not cover that time (@{second}); 'torusctl volume history {name}' \
         shows what it covers"
    )]
    NotCovered { name: String, second: u64 },
    #[error("cannot read the history")]
    History(#[source] Error),
    /// The newest seconds of a history need a new point.
    #[error("cannot get the last writes to volume {name:?}: {why}")]
    NoPoint { name: String, why: String },
    #[error("cannot decrypt volume {name:?}")]
    Key { name: String, source: io::Error },
    /// Another client has it open. The lock is freed at the latest when that client's session ends.
    #[error("volume {name:?} is in use by {owner}")]
    InUse { name: String, owner: String },
    /// Another client has opened it since this host had it open, or the cluster [went back](Error::WentBack), and
    /// [`must_continue`](crate::Options::must_continue) is set.
    #[error(
        "another client has opened volume {name:?} since this host used it, or the cluster was \
         restored"
    )]
    Outdated { name: String },
    /// Another client opened it during the recovery.
    #[error("volume {name:?} was taken over by another client")]
    TakenOver { name: String },
    /// Waiting longer may help. The log says what was missing.
    #[error(
        "timed out waiting for enough disks to write to, or for the metadata service; see \
         'torusctl status'"
    )]
    TimedOut,
    /// The copies that were read may be damaged, or are from an earlier state of their disk, and others may have more.
    #[error(
        "the last writes to volume {name:?} may be missing on the disks that answer; start {}, or \
         give up these writes with 'torusctl volume cut-log {name}'; if that is refused, give up \
         what is lost for good with 'torusctl peer remove --force --lose-data'",
        list(.peers)
    )]
    EndUnknown { name: String, peers: Vec<PeerId> },
    /// The volume was opened only to [maintain](crate::Options::keeps_writer) it, and that must not give up writes.
    #[error(
        "only disks that have returned in an earlier state have the last writes \
         to volume {name:?}; put the newer disks back, or open the volume to give up what they \
         lack"
    )]
    WentBack { name: String },
    /// A volume needs a little space when it is opened for the first time, and the rest is kept for what frees
    /// space.
    #[error("the cluster is full, and volume {name:?} has no data yet; delete data or add disks")]
    NoSpace { name: String },
    /// Writes could not be kept for the next process.
    #[error("cannot keep acknowledged writes in {}", .directory.display())]
    Journal { directory: PathBuf, source: io::Error },
    #[error(transparent)]
    Metadata(#[from] torus_metadata_core::Error),
    #[error("cannot load the volume's map")]
    Load(#[from] LoadError),
    /// The volume failed before its recovery was complete.
    #[error("cannot finish the recovery of the volume")]
    Recover(#[from] Error),
}

impl OpenError {
    /// For an error of a reader that recovers nothing.
    pub(crate) fn of_history(self) -> Self {
        if let Self::Recover(error) = self { Self::History(error) } else { self }
    }
}

fn list(peers: &[PeerId]) -> String {
    let peers: Vec<_> = peers.iter().map(|peer| format!("disk {peer}")).collect();
    peers.join(" or ")
}
