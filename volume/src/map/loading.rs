//! Says which objects of its checkpoint a map needs, and takes their bytes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use super::{BRANCH_PAGES, Change, Map, ObjectName, Slot, Waiter, apply, clip};
use crate::checkpoint::{BRANCH_LEAVES, ObjectRef};
use crate::extent::{LEAF_PAGES, Leaf, Location};
use crate::table::PART_NUMBERS;

/// The most objects that are read concurrently.
const MAX_LOADS: usize = 32;

/// The most parts of the block table that are read concurrently when all of it is needed.
const MAX_PART_LOADS: usize = 16;

impl Map {
    /// The objects to read now. Each is returned once, and the number of concurrent reads is
    /// limited until [`finish_load`](Self::finish_load) is called.
    pub(crate) fn take_loads(&mut self) -> Vec<(ObjectName, ObjectRef)> {
        let count = (MAX_LOADS - self.loads_in_flight).min(self.to_load.len());
        self.loads_in_flight += count;
        self.to_load.drain(..count).collect()
    }

    /// Requests the missing parts of the block table. Returns whether all are loaded.
    pub(crate) fn request_table(&mut self) -> bool {
        let missing: Vec<u32> = self.table.unloaded_parts().take(MAX_PART_LOADS).collect();
        missing.iter().for_each(|part| self.request_part(*part));
        missing.is_empty()
    }

    /// Requests the missing branches. Returns whether all are loaded.
    pub(crate) fn request_branches(&mut self) -> bool {
        let missing = self.index.unloaded_branches(0, u64::MAX);
        for (branch, place) in &missing {
            self.request_branch(*branch, *place);
        }
        missing.is_empty()
    }

    /// Takes the bytes of an object that was read. `None` if they are not valid.
    pub(crate) fn finish_load(&mut self, name: ObjectName, bytes: &[u8]) -> Option<()> {
        self.loads_in_flight -= 1;
        match name {
            ObjectName::Branch(branch) => {
                self.index.load_branch(branch, bytes)?;
                for change in self.loading_branches.remove(&branch).unwrap_or_default() {
                    self.change(clip(change, branch * BRANCH_PAGES, BRANCH_PAGES)?);
                }
                self.continue_stack(branch);
            }
            ObjectName::Leaf(number) => {
                let content = Leaf::decode(bytes)?;
                let locations = content.locations();
                if let Some(Slot::Loading { leaf, .. }) = self.leaves.get_mut(&number) {
                    *leaf = Some(content);
                    self.await_parts(Waiter::Leaf(number), locations.into_iter());
                }
            }
            ObjectName::Patch(branch, number) => self.load_patch(branch, number, bytes)?,
            ObjectName::Part(part) | ObjectName::Tally(part) => {
                let other = self.loading_parts.remove(&part)?;
                match (other.as_deref(), name) {
                    (None, _) if self.index.tally(part).is_some() => {
                        self.loading_parts.insert(part, Some(bytes.to_vec()));
                        return Some(());
                    }
                    (Some(other), ObjectName::Tally(_)) => {
                        self.table.load_part(part, other, Some(bytes))?
                    }
                    (tally, _) => self.table.load_part(part, bytes, tally)?,
                }
                let mut done = Vec::new();
                self.waiting_for_parts.retain(|waiter, parts| {
                    parts.remove(&part);
                    done.extend(parts.is_empty().then_some(*waiter));
                    !parts.is_empty()
                });
                done.into_iter().for_each(|waiter| self.finish(waiter));
            }
        }
        Some(())
    }

    /// Finishes a load now, or when the parts of the table with these blocks are loaded.
    pub(super) fn await_parts(
        &mut self,
        waiter: Waiter,
        locations: impl Iterator<Item = Location>,
    ) {
        let parts = locations.map(|location| location.block / PART_NUMBERS);
        let missing: BTreeSet<u32> = parts.filter(|part| !self.table.is_loaded(*part)).collect();
        if missing.is_empty() {
            return self.finish(waiter);
        }
        missing.iter().for_each(|part| self.request_part(*part));
        self.waiting_for_parts.insert(waiter, missing);
    }

    fn finish(&mut self, waiter: Waiter) {
        match waiter {
            Waiter::Leaf(number) => self.finish_leaf(number),
            Waiter::Patch(branch, number) => self.end_patch_load(branch, number),
        }
    }

    /// Gives up loading an object that cannot be read. Returns the pages that cannot be looked up
    /// without it, or `None` if the map cannot be used without it.
    pub(crate) fn give_up_load(&mut self, name: ObjectName) -> Option<Range<u64>> {
        self.loads_in_flight -= 1;
        let (first, count) = match name {
            ObjectName::Leaf(leaf) => match self.leaves.get(&leaf) {
                Some(Slot::Loading { changes, .. }) if changes.is_empty() => {
                    self.leaves.remove(&leaf);
                    self.pending_leaves.remove(&leaf);
                    (leaf, 1)
                }
                _ => return None,
            },
            ObjectName::Branch(branch)
                if self.loading_branches.get(&branch).is_some_and(Vec::is_empty) =>
            {
                self.loading_branches.remove(&branch);
                self.give_up_stack(branch);
                (branch * BRANCH_LEAVES, BRANCH_LEAVES)
            }
            ObjectName::Patch(branch, number) => {
                self.end_patch_load(branch, number);
                (branch * BRANCH_LEAVES, BRANCH_LEAVES)
            }
            _ => return None,
        };
        Some(first * LEAF_PAGES..(first + count) * LEAF_PAGES)
    }

    fn finish_leaf(&mut self, number: u64) {
        if let Some(Slot::Loading { leaf: Some(mut leaf), changes, must_rewrite }) =
            self.leaves.remove(&number)
        {
            self.pending_leaves.remove(&number);
            if must_rewrite || !changes.is_empty() {
                self.dirty.insert(number);
            }
            for change in changes {
                apply(number, &mut leaf, change, &mut self.table);
            }
            self.memory += leaf.memory();
            let leaf = Arc::new(leaf);
            self.leaves.insert(number, Slot::Loaded { leaf, is_touched: true });
        }
    }

    pub(super) fn request_branch(&mut self, branch: u64, place: ObjectRef) -> &mut Vec<Change> {
        let to_load = &mut self.to_load;
        self.loading_branches.entry(branch).or_insert_with(|| {
            to_load.push_back((ObjectName::Branch(branch), place));
            Vec::new()
        })
    }

    pub(super) fn request_leaf(
        &mut self,
        leaf: u64,
        place: ObjectRef,
        changes: Vec<Change>,
        rewrite: bool,
    ) {
        if rewrite || !changes.is_empty() {
            self.pending_leaves.insert(leaf);
        }
        let slot = Slot::Loading { leaf: None, changes, must_rewrite: rewrite };
        self.leaves.insert(leaf, slot);
        self.to_load.push_back((ObjectName::Leaf(leaf), place));
    }

    pub(super) fn request_part(&mut self, part: u32) {
        if self.table.is_loaded(part) || self.loading_parts.contains_key(&part) {
            return;
        }
        self.loading_parts.insert(part, None);
        self.to_load.extend(self.index.part(part).map(|place| (ObjectName::Part(part), place)));
        self.to_load.extend(self.index.tally(part).map(|place| (ObjectName::Tally(part), place)));
    }
}
