//! The redundancy of a set of complete blocks, as the [survey](crate::survey) has found it.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::PeerId;
use torus_metadata_core::{Gap, Margin};
use torus_volume::BlockBits;

#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    /// The blocks without full redundancy, grouped by their condition. There are only a few distinct conditions.
    pub(crate) flawed: BTreeMap<BlockHealth, BlockBits>,
    /// The lowest margin of the blocks that are not flawed.
    pub(crate) margin: Option<Margin>,
    pub(crate) holders: BTreeSet<PeerId>,
    /// The peers that store parts of blocks that no peer has intact.
    pub(crate) remains: BTreeSet<PeerId>,
    pub(crate) is_moving: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BlockHealth {
    pub(crate) gap: Gap,
    /// `None` if the block cannot be read.
    pub(crate) margin: Option<Margin>,
    /// Whether the block is unreadable even with the peers that are leaving.
    pub(crate) is_nowhere: bool,
    /// The peers where the block belongs that are down or leaving.
    pub(crate) awaited: Vec<PeerId>,
}

impl Tally {
    pub(crate) fn add(&mut self, other: &Self) {
        for (health, blocks) in &other.flawed {
            self.flawed.entry(health.clone()).or_default().extend(blocks.iter());
        }
        self.lower_margin(other.margin);
        self.holders.extend(&other.holders);
        self.remains.extend(&other.remains);
        self.is_moving |= other.is_moving;
    }

    pub(crate) fn lower_margin(&mut self, to: Option<Margin>) {
        self.margin = self.margin.into_iter().chain(to).reduce(Margin::weakest);
    }
}
