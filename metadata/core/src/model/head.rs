//! The checkpoint of a volume or a snapshot, and its place in the log.

use minicbor::{Decode, Encode};
use torus_blockstore::{BlockIndex, Epoch, INodeIndex, INodeRef, VolumeId};

/// A committed checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Head {
    /// The volume that the INode belongs to. In a clone without a checkpoint of its own it is
    /// another volume.
    #[n(0)]
    pub volume: VolumeId,
    /// The INode index of its blocks.
    #[n(1)]
    pub inode: INodeIndex,
    /// How many INode blocks it added; the last one contains its root.
    #[n(2)]
    pub blocks: u64,
    /// The epoch that wrote it.
    #[n(3)]
    pub epoch: Epoch,
    /// Where the log continues after it.
    #[n(4)]
    pub position: LogPosition,
    /// Bytes of data that `volume` has in blocks of its own; shown in lists of volumes.
    #[n(5)]
    pub used_bytes: u64,
    /// The map refers to no source block of the volume's [forwardings](super::Forwarding) up to this ID.
    #[n(6)]
    pub adopted: Option<INodeIndex>,
    /// The clock at `position`. Set only if the volume has a [history](super::History).
    #[n(7)]
    pub clock: Option<Clock>,
}

/// The timestamp of a position in the log, and running totals up to it. The totals only grow, and only their
/// differences are meaningful.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Clock {
    /// The [series](super::History::series) for which the writer has kept the log.
    #[n(0)]
    pub series: u64,
    /// No write before this position has a later timestamp.
    #[n(1)]
    pub second: u64,
    #[n(2)]
    pub blocks: u64,
    /// Bytes that clients have written, and that they have trimmed or zeroed.
    #[n(3)]
    pub written: u64,
    #[n(4)]
    pub trimmed: u64,
}

impl Head {
    /// Its INode.
    pub fn inode_ref(&self) -> INodeRef {
        INodeRef { volume: self.volume, inode: self.inode }
    }
}

/// A point between two records of a volume's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct LogPosition {
    /// The generation (INode index of the data blocks).
    #[n(0)]
    pub inode: INodeIndex,
    #[n(1)]
    pub block: BlockIndex,
    /// Offset in the block, in bytes.
    #[n(2)]
    pub offset: u32,
}
