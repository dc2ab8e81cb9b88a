//! How safe each of some complete blocks is, as the [survey](crate::survey) has found.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::PeerId;
use torus_metadata_core::{Gap, Margin};
use torus_volume::BlockBits;

#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    /// The blocks that lack something. There are few different ways to do so.
    pub(crate) flawed: BTreeMap<Standing, BlockBits>,
    /// That of the least safe of the others.
    pub(crate) margin: Option<Margin>,
    pub(crate) holders: BTreeSet<PeerId>,
    /// The peers with parts of the blocks that are nowhere intact.
    pub(crate) remains: BTreeSet<PeerId>,
    pub(crate) is_moving: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Standing {
    pub(crate) gap: Gap,
    /// `None` if it cannot be read.
    pub(crate) margin: Option<Margin>,
    /// Whether it cannot be read even with the peers that leave.
    pub(crate) is_nowhere: bool,
    /// Its places that do not count.
    pub(crate) awaited: Vec<PeerId>,
}
