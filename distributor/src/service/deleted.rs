//! Remembers recently deleted blocks. Another daemon may push a copy for repair that it read before
//! the deletion. That copy would never be deleted, because the writer no longer knows the block.

use std::collections::{BTreeSet, VecDeque};

use torus_blockstore::BlockRef;

/// Number of deletions that are remembered: far more than happen while a copy is in transit.
const LIMIT: usize = 1 << 16;

#[derive(Default)]
pub(super) struct Deleted {
    blocks: BTreeSet<BlockRef>,
    /// The same blocks, oldest deletion first.
    order: VecDeque<BlockRef>,
}

impl Deleted {
    pub(super) fn insert(&mut self, block: BlockRef) {
        if self.blocks.insert(block) {
            self.order.push_back(block);
        }
        if self.order.len() > LIMIT
            && let Some(oldest) = self.order.pop_front()
        {
            self.blocks.remove(&oldest);
        }
    }

    pub(super) fn contains(&self, block: BlockRef) -> bool {
        self.blocks.contains(&block)
    }

    /// Removes a block that its writer has written again. This is rare, so the search may be slow.
    pub(super) fn remove(&mut self, block: BlockRef) {
        if self.blocks.remove(&block) {
            self.order.retain(|deleted| *deleted != block);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use torus_blockstore::{BlockIndex, BlockKind, INodeIndex, VolumeId};

    fn block(index: usize) -> BlockRef {
        let (volume, kind) = (VolumeId::new(1).unwrap(), BlockKind::Data);
        BlockRef { volume, kind, inode: INodeIndex(1), index: BlockIndex(index as u64) }
    }

    #[test]
    fn the_latest_deletions_are_remembered() {
        let mut deleted = Deleted::default();
        (0..LIMIT + 10).for_each(|index| deleted.insert(block(index)));
        let known = [9, 10, LIMIT + 9, LIMIT + 10].map(|index| deleted.contains(block(index)));
        assert_eq!(known, [false, true, true, false]);
        assert_eq!((deleted.order.len(), deleted.blocks.len()), (LIMIT, LIMIT));
        deleted.remove(block(10));
        assert!(!deleted.contains(block(10)));
    }

    #[test]
    fn a_block_that_was_written_again_is_remembered_from_its_last_deletion() {
        let mut deleted = Deleted::default();
        deleted.insert(block(0));
        deleted.remove(block(0));
        (1..LIMIT).for_each(|index| deleted.insert(block(index)));
        deleted.insert(block(0));
        deleted.insert(block(LIMIT));
        assert!(deleted.contains(block(0)) && !deleted.contains(block(1)));
    }
}
