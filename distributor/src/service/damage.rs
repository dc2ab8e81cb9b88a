//! The blocks that may be corrupt, and those that could not be repaired.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::field::encode;
use torus_blockstore::{BlockRef, BlockState, BlockStore};
use torus_metadata_core::StoreReport;

use super::StoreService;
use crate::Refusal;
use crate::protocol::LIST_MAX;

/// The largest number of suspected blocks that wait for verification. Further ones are ignored,
/// because readers will report them again.
const MAX_SUSPECTS: usize = 1024;

/// Which copies of a block are corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// Only the local copy.
    Here,
    /// The copy of every peer that answers.
    Everywhere,
}

/// Loads the parts that were damaged before the restart. The first pass tries to repair them again.
pub(super) fn saved(store: &dyn BlockStore) -> BTreeMap<BlockRef, Damage> {
    store.saved_damage().into_iter().map(|name| (name, Damage::Here)).collect()
}

impl StoreService {
    /// The copies and pieces that could not be repaired.
    pub(crate) fn damaged_names(&self) -> Vec<BlockRef> {
        self.damaged.lock().keys().copied().collect()
    }

    /// What the metadata should know about the store.
    pub fn report(&self) -> StoreReport {
        let mut names = self.damaged_names();
        names.retain(|name| self.store.state(*name).is_some());
        let damage = (names.len() as u64) << 32 | u64::from(crc32fast::hash(&encode(&names)));
        StoreReport { is_full: self.usage().is_full(), damage }
    }

    /// Schedules the verification of a block.
    pub(crate) fn suspect(&self, block: BlockRef) {
        self.verified.forget(block);
        let mut suspects = self.suspects.lock();
        if suspects.len() < MAX_SUSPECTS {
            suspects.insert(block);
            self.suspected.notify_one();
        }
    }

    /// Suspects a block unless its repair has failed before, or peers that fetch each other's damaged parts would loop.
    pub(super) fn suspect_once(&self, block: BlockRef) {
        if !self.damaged.lock().contains_key(&block) {
            self.suspect(block);
        }
    }

    /// Schedules the repair of a block with a sector that the disk has lost. Its readers use other copies.
    pub(super) fn suspect_unreadable(&self, block: BlockRef, refusal: &Refusal) {
        if *refusal == Refusal::Disk {
            self.counters().failed_reads += 1;
            self.suspect(block);
        }
    }

    /// Records why a corrupt block could not be repaired; `None` if it is intact.
    pub(crate) fn set_damage(&self, block: BlockRef, damage: Option<Damage>) {
        let mut damaged = self.damaged.lock();
        match damage {
            Some(damage) => damaged.insert(block, damage),
            None => damaged.remove(&block),
        };
    }

    /// Lists the copies and pieces after `after` that could not be repaired.
    pub(super) fn damaged_after(&self, after: Option<BlockRef>) -> Vec<(BlockRef, BlockState)> {
        let damaged = self.damaged.lock();
        let names = damaged.keys().filter(|name| Some(**name) > after);
        names.filter_map(|name| Some((*name, self.store.state(*name)?))).take(LIST_MAX).collect()
    }

    /// Counts a corrupt copy, unless an earlier repair of it has failed.
    pub(crate) fn count_damage(&self, block: BlockRef) {
        let is_new = !self.damaged.lock().contains_key(&block);
        self.counters().damaged += u64::from(is_new);
    }

    /// Tries again to repair the blocks for which this failed.
    pub(crate) fn retry_repairs(&self) {
        let damaged = self.damaged.lock().clone();
        damaged.into_keys().for_each(|block| self.suspect(block));
    }

    /// Waits for suspected blocks and returns them.
    pub(crate) async fn suspects(&self) -> BTreeSet<BlockRef> {
        loop {
            let suspects = std::mem::take(&mut *self.suspects.lock());
            if !suspects.is_empty() {
                return suspects;
            }
            self.suspected.notified().await;
        }
    }
}
