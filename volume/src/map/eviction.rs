//! Frees the memory of leaves and branches that can be loaded again.

use std::sync::Arc;

use torus_blockstore::INodeRef;

use super::{Map, Slot};
use crate::checkpoint::{BRANCH_LEAVES, LeafPlace};

impl Map {
    /// Drops unchanged leaves that were not used recently until the rest takes at most `limit`
    /// bytes. Returns whether that was possible. Leaves in INode `not_in` are kept, as it is not
    /// written yet.
    pub(crate) fn evict(&mut self, limit: usize, not_in: Option<INodeRef>) -> bool {
        // Two rounds: the first clears the marks.
        for _ in 0..2 * self.leaves.len() {
            if self.memory <= limit {
                break;
            }
            let next = self.leaves.range_mut(self.clock_hand..).next();
            let Some((&number, slot)) = next else {
                self.clock_hand = 0;
                continue;
            };
            self.clock_hand = number + 1;
            if let Slot::Loaded { leaf, is_touched } = slot
                && !std::mem::take(is_touched)
                && !self.dirty.contains(&number)
                // A checkpoint that is being encoded holds a second reference.
                && Arc::strong_count(leaf) == 1
                && !matches!(self.index.leaf(number), LeafPlace::At(at) if Some(at.inode) == not_in)
            {
                self.memory -= leaf.memory();
                self.leaves.remove(&number);
            }
        }
        self.memory <= limit
    }

    /// Frees memory of all kinds while no checkpoint is in progress.
    pub(crate) fn evict_unchanged(&mut self, limit: usize) {
        const BRANCHES: usize = 128;
        self.evict(limit, None);
        if self.patch_memory() > limit {
            self.evict_patches(limit, None);
        }
        if self.index.loaded_branches() > 2 * BRANCHES {
            self.unload_branches(BRANCHES);
        }
    }

    /// Drops unchanged branches with their leaves, except for the `kept` that were loaded last. No checkpoint may be in
    /// progress: what it stores cannot be read yet.
    pub(crate) fn unload_branches(&mut self, kept: usize) {
        self.index.unload(kept, |branch| {
            let numbers = branch * BRANCH_LEAVES..(branch + 1) * BRANCH_LEAVES;
            let mut is_needed = self.dirty_branches.contains(&branch)
                || self.dirty.range(numbers.clone()).next().is_some();
            let mut unused = Vec::new();
            let mut memory = 0;
            for (number, slot) in self.leaves.range_mut(numbers) {
                match slot {
                    Slot::Loaded { leaf, is_touched } => {
                        is_needed |= std::mem::take(is_touched);
                        unused.push(*number);
                        memory += leaf.memory();
                    }
                    Slot::Loading { .. } => is_needed = true,
                }
            }
            if !is_needed {
                unused.iter().for_each(|number| _ = self.leaves.remove(number));
                self.memory -= memory;
            }
            is_needed
        });
    }
}
