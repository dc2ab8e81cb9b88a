//! The names of the blocks of forwardings. Pure.

use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex, INodeRef, VolumeId};
use torus_metadata_core::{Forwarding, SnapshotId};

/// The index of a target is the ID of its keeper, and then its own number in this many bits.
const TARGET_BITS: u32 = 22;

/// An INode of a forwarding, or the generation of its targets.
pub(crate) fn marked(volume: VolumeId, index: INodeIndex) -> INodeRef {
    INodeRef { volume, inode: INodeIndex(index.0 | Forwarding::FLAG) }
}

/// The reserved index that the block of a forwarding is named after. `None` for other blocks.
pub(crate) fn unmarked(block: BlockRef) -> Option<INodeIndex> {
    (block.inode.0 & Forwarding::FLAG != 0).then_some(INodeIndex(block.inode.0 & !Forwarding::FLAG))
}

pub(crate) fn target(
    volume: VolumeId,
    id: INodeIndex,
    keeper: SnapshotId,
    number: u64,
) -> BlockRef {
    let index = BlockIndex(keeper.0 << TARGET_BITS | number);
    BlockRef { volume, kind: BlockKind::Data, inode: marked(volume, id).inode, index }
}

/// For a target: no snapshot with a lower ID has any of its pages.
pub(crate) fn keeper_of(block: BlockRef) -> Option<SnapshotId> {
    unmarked(block)
        .filter(|_| block.kind == BlockKind::Data)
        .map(|_| SnapshotId(block.index.0 >> TARGET_BITS))
}
