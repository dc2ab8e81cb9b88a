//! What a peer reports about the copies of the blocks that it counts.

use torus_blockstore::VolumeId;

/// How many copies blocks have, and what is missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Redundancy {
    /// Blocks with one, two, three, and four or more copies on peers that answer.
    pub blocks: [u64; 4],
    /// Blocks with fewer copies than they should have.
    pub incomplete: u64,
    /// Bytes of the copies that peers should have and do not have.
    pub missing_bytes: u64,
    /// Blocks that are stored in pieces.
    pub coded: u64,
    /// The coded blocks with too few pieces on peers that answer. They are not counted in `blocks`.
    pub unreadable: u64,
    /// The volume of one of the unreadable blocks.
    pub unreadable_volume: Option<VolumeId>,
}

impl Redundancy {
    /// The sum of what several peers have counted.
    #[must_use]
    pub fn plus(mut self, other: &Self) -> Self {
        self.blocks.iter_mut().zip(other.blocks).for_each(|(sum, blocks)| *sum += blocks);
        self.incomplete += other.incomplete;
        self.coded += other.coded;
        self.unreadable += other.unreadable;
        self.unreadable_volume = self.unreadable_volume.or(other.unreadable_volume);
        self.missing_bytes += other.missing_bytes;
        self
    }
}
