//! Finds what two maps have in common without loading it: leaves that are stored at the same place, and
//! large holes.

use super::{Map, leaves_of};
use crate::checkpoint::{BRANCH_LEAVES, LeafPlace};
use crate::extent::LEAF_PAGES;

impl Map {
    /// The first page from `from` on that may be mapped, as far as is known without loading anything.
    pub(crate) fn skip_holes(&self, from: u64) -> Option<u64> {
        let leaf = from / LEAF_PAGES;
        let branches = [
            self.index.next_branch(leaf / BRANCH_LEAVES),
            self.patches.next_branch(leaf / BRANCH_LEAVES),
        ];
        let stored = branches.into_iter().flatten().map(|it| it * BRANCH_LEAVES);
        let in_memory = self.leaves.range(leaf..).next().map(|(leaf, _)| *leaf);
        stored.chain(in_memory).min().map(|leaf| from.max(leaf * LEAF_PAGES))
    }

    /// Whether it is known where the leaves of these pages are stored. If not, starts loading that.
    pub(super) fn branches_ready(&mut self, page: u64, count: u32) -> bool {
        let branch = |page: u64| page / LEAF_PAGES / BRANCH_LEAVES;
        let last_page = (page + u64::from(count)).saturating_sub(1);
        let missing = self.index.unloaded_branches(branch(page), branch(last_page.max(page)));
        for (branch, place) in &missing {
            self.request_branch(*branch, *place);
        }
        missing.is_empty()
    }

    /// Whether [`stored_leaves`](Self::stored_leaves) is possible now. If not, starts loading what is missing.
    pub(crate) fn stored_leaves_ready(&mut self, page: u64, count: u32) -> bool {
        self.patches_ready(page, count) & self.branches_ready(page, count)
    }

    /// Where the leaves of these pages are stored; `None` for a leaf that has changed since, or has a patch.
    pub(crate) fn stored_leaves(&self, page: u64, count: u32) -> Vec<Option<LeafPlace>> {
        let place = |(leaf, ..): (u64, u16, u16)| {
            let preparing = self.preparation.as_ref().map(|it| &it.leaves);
            let is_changed = self.dirty.contains(&leaf)
                || self.pending_leaves.contains(&leaf)
                || self.patches.touch(leaf)
                || preparing.is_some_and(|leaves| leaves.contains_key(&leaf));
            (!is_changed).then(|| self.index.leaf(leaf))
        };
        leaves_of(page, count).map(place).collect()
    }
}
