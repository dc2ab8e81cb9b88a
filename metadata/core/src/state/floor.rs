//! Keeps the names of blocks unique when the voters go back in time.
//!
//! Voters that were restored from backups do not know it, and would assign epochs and INode indexes again. A peer that was
//! not restored, or to a later time, would then have other data under the names of new blocks, and would reject new
//! writers. But the voters have to elect a leader first. So each leader sets a floor from its clock, and a counter
//! that is below it skips ahead when it is next used. The scale is that of a new [generation](super::generation).

use minicbor::{Decode, Encode};
use torus_blockstore::INodeIndex;

use super::generation::{NAMES, seconds};
use crate::model::Volume;

/// Epochs and INode indexes skip ahead by multiples of this, so their remainders go on counting.
const SKIP: u64 = 1 << NAMES.rate;

/// The least epoch or INode index that is assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct Floor(u64);

impl Floor {
    /// For a clock that says `now_ms`, in milliseconds since 1970.
    pub(crate) fn at(now_ms: u64) -> Self {
        Self(seconds(now_ms) << NAMES.rate)
    }
}

/// The value that a counter continues from.
pub(super) fn lift(counter: u64, floor: Option<Floor>) -> u64 {
    floor.map_or(counter, |Floor(floor)| counter.max(floor + counter % SKIP))
}

impl Volume {
    /// Whether exactly one writer has opened it since it was `before`, also if its epoch has skipped ahead.
    pub fn has_one_writer_since(&self, before: &Self) -> bool {
        self.epoch.0.checked_sub(before.epoch.0).is_some_and(|step| step % SKIP == 1)
    }

    /// Assigns `count` INode indexes; returns the first.
    pub(super) fn assign_inodes(&mut self, count: u64, floor: Option<Floor>) -> INodeIndex {
        let last = lift(self.inode_index.0, floor);
        self.inode_index = INodeIndex(last + count);
        INodeIndex(last + 1)
    }
}
