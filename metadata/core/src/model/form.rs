//! The forms in which blocks are stored, as copies or as pieces, and the room that each needs. Pure.

use std::collections::BTreeMap;

use torus_blockstore::{DiskClass, Layout, PeerId};

use super::{Candidates, Coding, Domains, Ring, RingMember, Volume};

/// How blocks are stored, and on which disks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockForm {
    Copies(Layout),
    Pieces(Coding),
}

impl BlockForm {
    /// The required disk class. `None`: any class.
    pub fn class(&self) -> Option<&DiskClass> {
        match self {
            Self::Copies(Layout { class, .. }) | Self::Pieces(Coding { class, .. }) => {
                class.as_ref()
            }
        }
    }

    pub fn admits(&self, member: &RingMember) -> bool {
        match self {
            Self::Copies(layout) => member.suits(layout),
            Self::Pieces(coding) => coding.admits(member),
        }
    }

    /// The number of parts of a block, and how many of them add up to the size of the block.
    pub fn parts(&self, ring: &Ring) -> (u64, u64) {
        match self {
            Self::Copies(it) => (u64::from(it.copies).min(ring.members.len() as u64).max(1), 1),
            Self::Pieces(it) => (it.code.width() as u64, it.code.data() as u64),
        }
    }

    /// Bytes of blocks that fit into the `rooms` of some peers. Members that are away or of another class do not count.
    pub fn usable(&self, ring: &Ring, rooms: &BTreeMap<PeerId, u64>) -> u64 {
        let members = ring.members.iter().filter(|it| !it.is_away && self.admits(it));
        let rooms: Vec<_> =
            members.filter_map(|it| Some((it.peer, *rooms.get(&it.peer)?))).collect();
        match self {
            _ if rooms.is_empty() => 0,
            Self::Copies(layout) => Domains::of(ring).usable(&rooms, layout.copies as usize),
            Self::Pieces(coding) => {
                Candidates::new(ring, coding).usable(&rooms.into_iter().collect())
            }
        }
    }
}

impl Volume {
    /// How its new data is stored.
    pub fn first_form(&self, ring: &Ring) -> BlockForm {
        BlockForm::Copies(self.layout(ring).unordered())
    }

    /// How its data is stored in the end, when it is cold.
    pub fn final_form(&self, ring: &Ring) -> BlockForm {
        let class = self.classes.cold().or(self.classes.class.as_ref()).cloned();
        let copies = BlockForm::Copies(self.layout_on(class, ring).unordered());
        self.classes.coding().map_or(copies, BlockForm::Pieces)
    }
}
