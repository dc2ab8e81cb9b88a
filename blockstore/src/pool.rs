//! The interface through which volumes use the replicated blocks of the cluster. `distributor`
//! implements it.
//!
//! The trait is in this crate so that `volume` and `distributor` do not depend on each other.

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};

use crate::{
    Append, BlockIndex, BlockKind, BlockRef, BlockState, ByteRange, Delegate, Epoch, INodeIndex,
    Layout, PeerId, Seal, VolumeId,
};

/// Determines the peers of the blocks of a window: for each block, the first peers in the ring's
/// order that have the right class and are not excluded, one per copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The version of the ring when the window was committed.
    pub ring: u64,
    /// Peers that did not answer or were full when the window was committed.
    pub excluded: Vec<PeerId>,
    /// The layout of the blocks. `None` means any class, and the number of copies that the volume was created with.
    pub layout: Option<Layout>,
}

/// How widely the copies of a block are spread. Greater is safer; the fields are compared in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Spread {
    /// The number of hosts with a copy.
    pub hosts: usize,
    /// The number of zones with a copy, added up over all levels of zones.
    pub zones: usize,
    /// The number of peers with a copy.
    pub copies: usize,
}

/// How safe the blocks of a volume are under a placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Protection {
    pub spread: Spread,
    /// Whether writes may be acknowledged. That takes two of three copies or one of two, each on its own host.
    pub is_enough: bool,
    /// Whether using the excluded peers would not improve the protection.
    pub is_complete: bool,
}

impl Protection {
    /// The protection of a block on `found` of `wanted` peers, where each peer is a host.
    pub fn of_peers(found: usize, wanted: usize) -> Self {
        Self {
            spread: Spread { hosts: found, zones: 0, copies: found },
            is_enough: found >= wanted.div_ceil(2).max(1),
            is_complete: found >= wanted,
        }
    }
}

/// A replicated operation failed on some peers. It may have succeeded on the others.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplicationError {
    /// These peers are down, full or failing. Seal the block and continue without them.
    #[error("{} of the block's peers failed", .failed.len())]
    Lost { failed: Vec<PeerId> },
    /// A peer has seen a newer epoch of the volume. This writer is no longer its owner.
    #[error("the volume was taken over with epoch {newest}")]
    Fenced { newest: Epoch },
}

/// An operation on the cluster's blocks failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PoolError {
    /// Every peer that may hold the block has answered, and none has it.
    #[error("no peer holds {block}")]
    NoSuchBlock { block: BlockRef },
    /// These peers may have the block, but do not answer. The others have no copy that can be read.
    #[error("{block} is unavailable: {} peers that may hold it do not answer", .silent.len())]
    Unavailable { block: BlockRef, silent: Vec<PeerId> },
    /// Every peer has answered. `peers` have a copy, but it cannot be read, or the caller avoids them.
    #[error("no copy of {block} can be read")]
    Damaged { block: BlockRef, peers: Vec<PeerId> },
    /// The peers have refused the credentials of this process. That says nothing about their copies.
    #[error("these credentials do not allow reading {block}")]
    Forbidden { block: BlockRef },
    /// The metadata service does not have this ring version, or does not answer.
    #[error("cannot get version {version} of the ring")]
    UnknownRing { version: u64 },
    /// This process does not follow the metadata of the volume.
    #[error("the settings of volume {volume} are not known")]
    UnknownVolume { volume: VolumeId },
    /// The ring has too few healthy peers.
    #[error("the ring has {found} healthy peers, but {needed} are needed")]
    TooFewPeers { found: usize, needed: usize },
    /// A peer rejected the request.
    #[error("peer {peer} rejected the request: {reason}")]
    Refused { peer: PeerId, reason: String },
    /// A peer did not answer.
    #[error("peer {peer} does not answer")]
    NoReply { peer: PeerId },
}

/// The free space of a cluster, in bytes of blocks that are written with all copies. It has two
/// watermarks: *nearly full* and *full*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The bytes that can be written until the cluster is full. At 0, writers reject new data: the
    /// reserves of the peers are for accepted writes, checkpoints and garbage collection.
    /// `u64::MAX` while the usage of the peers is unknown.
    pub free: u64,
    /// The cluster is nearly full while less than this is free. Then writers collect more garbage.
    pub wanted: u64,
    /// The bytes that the log can still take: the free space, and the reserves except for their part for checkpoints.
    pub for_log: u64,
}

/// Why a client avoids a peer.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, minicbor::Encode, minicbor::Decode,
)]
#[cbor(index_only)]
pub enum Complaint {
    /// The client cannot connect to the peer.
    #[n(0)]
    Unreachable,
    /// The peer answers much later than others, or not at all.
    #[n(1)]
    Slow,
    /// The peer is healthy now, but has failed several times.
    #[n(2)]
    OnProbation,
}

/// The pending result of a call.
pub type PoolFuture<T, E = PoolError> = BoxFuture<'static, Result<T, E>>;

/// The replicated blocks of the cluster. Requests are sent to a peer in the order of the calls,
/// whatever the order in which the returned futures are polled.
///
/// The pool finds the settings of a volume, such as its number of copies, in the view of the process.
pub trait BlockPool: Send + Sync + 'static {
    /// Bytes in a block.
    fn block_size(&self) -> u32;

    /// The version of the current ring, or 0 if no ring is known yet. Cheap.
    fn ring(&self) -> u64;

    /// The number of copies of the volume's blocks, or 0 if that is not known yet. A placement can have fewer if
    /// peers are down: see [`protection`](Self::protection).
    fn replication(&self, volume: VolumeId) -> u32;

    /// A placement in the current ring without the peers that are down, and without those that are failing, slow or
    /// full if the others are enough.
    fn current_placement(&self, volume: VolumeId) -> PoolFuture<Placement>;

    /// Like [`current_placement`](Self::current_placement), for a complete block, which may belong to the cold class.
    fn placement_of(&self, block: BlockRef) -> PoolFuture<Placement> {
        self.current_placement(block.volume)
    }

    /// The peers that hold `block` under `placement`.
    fn peers_of(&self, block: BlockRef, placement: Placement) -> PoolFuture<Vec<PeerId>>;

    /// How safe the blocks of `volume` are under `placement`. By default, each peer counts as a host.
    fn protection(&self, volume: VolumeId, placement: Placement) -> PoolFuture<Protection> {
        let inode = INodeIndex(0);
        let index = BlockIndex(0);
        let peers =
            self.peers_of(BlockRef { volume, kind: BlockKind::Data, inode, index }, placement);
        let wanted = self.replication(volume) as usize;
        Box::pin(async move { Ok(Protection::of_peers(peers.await?.len(), wanted)) })
    }

    /// All registered peers, including those that are not in the ring.
    fn all_peers(&self) -> PoolFuture<Vec<PeerId>>;

    /// Appends on all of `peers`. Completes when all have answered or one has failed.
    fn append(&self, peers: Vec<PeerId>, append: Append) -> PoolFuture<(), ReplicationError>;

    /// The appends that the peers carry out among themselves. `None` if they cannot, for example during an upgrade. Cheap.
    fn delegate(&self) -> Option<&dyn Delegate> {
        None
    }

    /// Seals `block` durably on all of `peers`. Fails on peers whose copy does not match the seal.
    fn seal(
        &self,
        peers: Vec<PeerId>,
        block: BlockRef,
        epoch: Epoch,
        seal: Seal,
    ) -> PoolFuture<(), ReplicationError>;

    /// Reads `ranges` and returns them concatenated, with the peer that they came from. Skips the
    /// peers in `avoid`.
    fn read(
        &self,
        block: BlockRef,
        ranges: Vec<ByteRange>,
        avoid: Vec<PeerId>,
    ) -> PoolFuture<(PeerId, Bytes)>;

    /// Reads a range of each of several blocks with few requests. Makes one attempt only: the
    /// caller must [read](Self::read) a range separately if it is `None` or fails its checksum.
    fn read_many(
        &self,
        ranges: Vec<(BlockRef, ByteRange)>,
    ) -> BoxFuture<'static, Vec<Option<Bytes>>> {
        let reads =
            ranges.into_iter().map(|(block, range)| self.read(block, vec![range], Vec::new()));
        Box::pin(join_all(reads.map(|read| async { Some(read.await.ok()?.1) })))
    }

    /// Reads one peer's whole copy with its state, for recovery. It may be corrupt. An unsettled copy
    /// is returned up to the block size; it is empty if the peer may have lost it. `None` if the peer
    /// never had a copy, or has deleted it.
    fn fetch(&self, peer: PeerId, block: BlockRef) -> PoolFuture<Option<(BlockState, Bytes)>>;

    /// The [synced length](crate::BlockStore::synced_length) of a peer's unsettled copy.
    fn synced_length(&self, _peer: PeerId, _block: BlockRef) -> PoolFuture<Option<u32>> {
        Box::pin(async { Ok(None) })
    }

    /// Makes `peer` durably reject all epochs of `volume` below `epoch`. Returns the highest epoch
    /// that the peer has seen. If it is higher than `epoch`, the caller itself is fenced.
    fn fence(&self, peer: PeerId, volume: VolumeId, epoch: Epoch) -> PoolFuture<Epoch>;

    /// Stores a complete sealed block durably on `peers`. Replaces existing copies.
    fn put(
        &self,
        peers: Vec<PeerId>,
        block: BlockRef,
        epoch: Epoch,
        data: Bytes,
    ) -> PoolFuture<(), ReplicationError>;

    /// Deletes blocks of one volume durably on all of `peers`. Missing copies are not an error.
    fn delete(
        &self,
        peers: Vec<PeerId>,
        blocks: Vec<BlockRef>,
        epoch: Epoch,
    ) -> PoolFuture<(), ReplicationError>;

    /// Lists blocks of `volume` on `peer` in order, starting after `after`. The list is complete
    /// when the result is empty.
    fn list(
        &self,
        peer: PeerId,
        volume: VolumeId,
        after: Option<BlockRef>,
    ) -> PoolFuture<Vec<(BlockRef, BlockState)>>;

    /// The free space of the cluster for new blocks of this volume.
    /// Cheap to call; at most a second old.
    fn space(&self, volume: VolumeId) -> Space;

    /// Waits until the peers that are up have reported their space. Until then, a new pool treats them as empty.
    fn space_reported(&self) -> PoolFuture<()> {
        Box::pin(async { Ok(()) })
    }

    /// The [space](Self::space) where [`placement_of`](Self::placement_of) puts this block.
    fn space_for(&self, block: BlockRef) -> Space {
        self.space(block.volume)
    }

    /// Whether requests to the peer fail at once. Cheap.
    fn is_down(&self, _peer: PeerId) -> bool {
        false
    }

    /// The host of this process, if a member of the ring runs on it.
    fn own_host(&self) -> PoolFuture<Option<String>> {
        Box::pin(async { Ok(None) })
    }

    /// The peers of a volume that this client avoids or cannot reach.
    fn complaints(&self, _volume: VolumeId) -> Vec<(PeerId, Complaint)> {
        Vec::new()
    }

    /// Reports to `peer` that its copy of `block` seems corrupt. The peer verifies and repairs it.
    fn report_corrupt(&self, peer: PeerId, block: BlockRef);
}
