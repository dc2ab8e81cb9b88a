//! The blocks that stay in a table without live pages, because a history keeps them.

use torus_metadata_core::LogPosition;

use super::BlockTable;

/// Parts that one search looks at. It takes about a millisecond.
const PARTS_PER_SEARCH: u32 = 64;

impl BlockTable {
    /// Sets the log whose blocks never count as dead. Starts the search for blocks that are no longer kept.
    pub(crate) fn keep_log(&mut self, from: Option<LogPosition>) {
        if std::mem::replace(&mut self.kept.from, from) == from {
            return;
        }
        self.unsearched.1 = self.part_count();
        self.dead.clone().into_iter().for_each(|number| self.set_dead(number, true));
        self.find_expired();
    }

    /// Searches a few more parts for blocks that are no longer kept. Sweeps do not wait for this, but find only blocks
    /// before the head. Later ones are marked dead here, which triggers the checkpoint that frees them.
    pub(crate) fn find_expired(&mut self) {
        for _ in 0..self.unsearched.1.min(PARTS_PER_SEARCH) {
            let part = self.unsearched.0 % self.part_count();
            self.unsearched = (part + 1, self.unsearched.1 - 1);
            let unused = self.entries_of(part).filter(|(_, it)| it.live == 0 && it.seal.is_some());
            for (number, _) in unused.collect::<Vec<_>>() {
                self.set_dead(number, true);
            }
        }
    }

    /// Whether the history keeps this block. A retired block is never kept.
    pub(crate) fn is_kept(&self, number: u32) -> bool {
        self.kept.from.is_some() && self.get(number).is_some_and(|it| self.kept.has(it.block))
    }
}
