//! A short summary of a set of sealed copies, by which two peers find out whether they have the same ones.
//!
//! A digest is the `u64` number of the copies, and the wrapping `u64` sum of their hashes. The hash of a copy is the first
//! eight bytes, little-endian, of the MD5 of its name, length and CRC. Peers trust each other, so only accidents matter.

use std::iter::Sum;
use std::ops::AddAssign;

use bytes::{Buf, BufMut};
use md5::{Digest as _, Md5};
use torus_blockstore::field::{Field, array};
use torus_blockstore::{BlockRef, PeerId, Seal};
use torus_metadata_core::RingVersion;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    pub(crate) copies: u64,
    hash: u64,
}

/// The names after one block, up to and including another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameRange {
    pub after: BlockRef,
    pub last: BlockRef,
}

/// Asks for a digest of each range: of the sealed copies that the receiver has, and that `ring` places on `peer`.
///
/// A range that ends with a piece asks about pieces instead: about those that the receiver has in their places, of blocks
/// that also have a place on `peer`. Each is hashed under the name of its block's first piece.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DigestQuery {
    pub peer: PeerId,
    pub ring: RingVersion,
    pub ranges: Vec<NameRange>,
}

impl Digest {
    pub(crate) fn of(block: BlockRef, Seal { length, crc }: Seal) -> Self {
        let hash = Md5::new()
            .chain_update(block.encode())
            .chain_update(length.to_le_bytes())
            .chain_update(crc.to_le_bytes())
            .finalize();
        Self { copies: 1, hash: u64::from_le_bytes(array(&hash, 0)) }
    }
}

impl AddAssign for Digest {
    fn add_assign(&mut self, other: Self) {
        self.copies += other.copies;
        self.hash = self.hash.wrapping_add(other.hash);
    }
}

impl Sum for Digest {
    fn sum<I: Iterator<Item = Self>>(digests: I) -> Self {
        let mut sum = Self::default();
        digests.for_each(|digest| sum += digest);
        sum
    }
}

impl NameRange {
    pub(crate) fn contains(&self, name: BlockRef) -> bool {
        self.after < name && name <= self.last
    }
}

impl Field for Digest {
    fn put(&self, out: &mut impl BufMut) {
        [self.copies, self.hash].put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        Field::take(from).map(|[copies, hash]: [u64; 2]| Self { copies, hash })
    }
}

impl Field for NameRange {
    fn put(&self, out: &mut impl BufMut) {
        (self.after, self.last).put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        Field::take(from).map(|(after, last)| Self { after, last })
    }
}

impl Field for DigestQuery {
    fn put(&self, out: &mut impl BufMut) {
        (self.peer, self.ring.0).put(out);
        self.ranges.put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        let (peer, ring, ranges) = Field::take(from)?;
        Some(Self { peer, ring: RingVersion(ring), ranges })
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::field::encode;
    use torus_blockstore::{BlockIndex, BlockKind, INodeIndex};

    use super::*;
    use crate::testing::volume;

    #[test]
    fn golden_bytes() {
        let copy = |index| {
            let (kind, inode, index) = (BlockKind::Data, INodeIndex(7), BlockIndex(index));
            let block = BlockRef { volume: volume(5), kind, inode, index };
            Digest::of(block, Seal { length: 3, crc: 4 })
        };
        let digest: Digest = [1, 2].into_iter().map(copy).sum();
        assert_eq!(encode(&digest), [2, 0, 0, 0, 0, 0, 0, 0, 218, 95, 191, 140, 47, 150, 7, 91]);
    }
}
