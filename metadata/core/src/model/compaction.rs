//! The format of a volume, and where peers have moved its pages. `docs/decisions/aging.md` has the design.

use minicbor::{Decode, Encode};
use torus_blockstore::{Epoch, INodeIndex};

use super::{Head, SnapshotId};

/// Which clients can use a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum VolumeFormat {
    /// Any client can use the volume. Its last client may have been from before level 9.
    #[default]
    #[n(0)]
    Old,
    /// Any client can use it, but none from before level 9 has done so since a newer one opened it.
    #[n(1)]
    Upgradable,
    /// Only clients of level 9 can use it, as it may have forwardings, patches and compressed records.
    #[n(2)]
    New,
}

/// The state of the compaction of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Compaction {
    /// The forwardings that the head or a snapshot still needs, oldest first.
    #[n(0)]
    pub forwardings: Vec<Forwarding>,
    /// The ID of the forwarding that a peer is making.
    #[n(1)]
    pub running: Option<INodeIndex>,
    /// The epoch of the volume at the last change. Its writer may have missed that change.
    #[n(2)]
    pub changed_in: Option<Epoch>,
    /// The metadata was restored from a backup. Later forwardings must be found again on the peers.
    #[n(3)]
    pub lost_after: Option<LastKnown>,
}

/// The state of a volume in a backup of the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LastKnown {
    /// The backup has all forwardings up to this ID.
    #[n(0)]
    pub forwarding: INodeIndex,
    #[n(1)]
    pub snapshot: SnapshotId,
    /// The checkpoint of the head.
    #[n(2)]
    pub head: INodeIndex,
}

/// The result of a compaction, which has copied the needed pages of some blocks (*sources*) to fewer ones (*targets*).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Forwarding {
    /// The first of the INode indexes that were reserved for it.
    #[n(0)]
    pub id: INodeIndex,
    /// No snapshot with a lower ID has any of its pages.
    #[n(1)]
    pub keeper: SnapshotId,
    /// The checkpoint that says where the pages are now.
    #[n(2)]
    pub map: INodeIndex,
    /// Bytes of the block that lists the sources.
    #[n(3)]
    pub length: u32,
    /// The numbers of source and of target blocks.
    #[n(4)]
    pub sources: u64,
    #[n(5)]
    pub targets: u64,
}

impl Forwarding {
    /// Set in the INode index of all blocks of a forwarding. So they sort after the log, and its rules do not apply to
    /// them.
    pub const FLAG: u64 = 1 << 63;
    /// How many INode indexes are reserved for each forwarding.
    pub const INODES: u64 = 1 << 16;
    /// The most forwardings that a volume can have.
    pub const MAX: usize = 1024;

    /// Whether the map of this checkpoint names the targets itself.
    pub fn is_adopted_by(&self, head: &Head) -> bool {
        Some(self.id) <= head.adopted
    }
}
