//! The order of blocks and snapshots in time. Pure.

use std::ops::Range;

use torus_blockstore::{BlockKind, BlockRef, INodeIndex, VolumeId};
use torus_metadata_core::{Head, LogPosition, Snapshot, SnapshotId, Volume};

use crate::forwarding::names::{keeper_of, unmarked};
use crate::planted::{InjectedBug, is_planted};

/// The position of a snapshot in the write order of its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotPosition {
    pub(crate) id: SnapshotId,
    pub(crate) position: LogPosition,
    /// The INode index of its checkpoint, or 0 if the checkpoint belongs to a parent.
    pub(crate) inode: INodeIndex,
    pub(crate) lineage: u64,
}

impl SnapshotPosition {
    pub(crate) fn new(volume: VolumeId, id: SnapshotId, head: &Head, lineage: u64) -> Self {
        let inode = if head.volume == volume { head.inode } else { INodeIndex(0) };
        Self { id, position: head.position, inode, lineage }
    }

    pub(crate) fn of(volume: VolumeId, snapshot: &Snapshot) -> Self {
        Self::new(volume, snapshot.id, &snapshot.head, snapshot.lineage)
    }

    /// Whether the content of a block of the volume is older than the snapshot. Only then may the snapshot need it.
    pub(crate) fn follows(&self, block: BlockRef) -> bool {
        let LogPosition { inode, block: index, .. } = self.position;
        match (unmarked(block), block.kind) {
            (Some(_), _) => keeper_of(block).is_some_and(|keeper| keeper <= self.id),
            (None, BlockKind::Data | BlockKind::Piece(_)) => {
                (block.inode, block.index) < (inode, index)
            }
            (None, BlockKind::INode) => block.inode < inode || block.inode <= self.inode,
        }
    }

    /// Whether a later map of this lineage descends from the snapshot.
    pub(crate) fn continues_in(&self, lineage: u64) -> bool {
        (self.lineage > 0 && self.lineage == lineage) || is_planted(InjectedBug::Lineage)
    }
}

/// The blocks that the history of a volume keeps, also if no map has a page in them. A table lists such a block with a
/// count of zero. Outside of this range, that count means that nothing needs the block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeptLog {
    pub(crate) volume: VolumeId,
    pub(crate) from: Option<LogPosition>,
    /// Earlier parts, which only the tables of snapshots list.
    pub(crate) held: Vec<Range<LogPosition>>,
}

impl KeptLog {
    pub(crate) fn none(volume: VolumeId) -> Self {
        Self { volume, from: None, held: Vec::new() }
    }

    pub(crate) fn of(volume: &Volume) -> Self {
        Self { volume: volume.id, from: volume.kept_log(), held: volume.held_log() }
    }

    pub(crate) fn has(&self, block: BlockRef) -> bool {
        let is_from = |it: LogPosition| (it.inode, it.block) <= (block.inode, block.index);
        (self.from.is_some_and(is_from)
            || self.held.iter().any(|it| is_from(it.start) && !is_from(it.end)))
            && (block.volume, block.kind, unmarked(block)) == (self.volume, BlockKind::Data, None)
    }
}

/// Whether a block of the log or of a checkpoint was written before the checkpoint of this head. Later blocks belong to the
/// log after it, to later checkpoints, or to a later writer.
pub(crate) fn is_before(block: BlockRef, head: &Head) -> bool {
    unmarked(block).is_none()
        && SnapshotPosition::new(block.volume, SnapshotId(0), head, 0).follows(block)
}
