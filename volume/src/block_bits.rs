//! A set of blocks in about a bit each. It relies on blocks being numbered consecutively.

use std::collections::BTreeMap;

use torus_blockstore::field::{decode, encode};
use torus_blockstore::{BlockIndex, BlockRef};

/// A bitmap for each group of 64 blocks, keyed by the group's first block. No bitmap is zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockBits(BTreeMap<BlockRef, u64>);

fn split(block: BlockRef) -> (BlockRef, u64) {
    (BlockRef { index: BlockIndex(block.index.0 & !63), ..block }, 1 << (block.index.0 & 63))
}

impl BlockBits {
    /// Returns whether the block is new.
    pub fn insert(&mut self, block: BlockRef) -> bool {
        let (first, bit) = split(block);
        let bits = self.0.entry(first).or_default();
        std::mem::replace(bits, *bits | bit) & bit == 0
    }

    /// Returns whether the set contained the block.
    pub(crate) fn remove(&mut self, block: BlockRef) -> bool {
        let (first, bit) = split(block);
        let Some(bits) = self.0.get_mut(&first).filter(|bits| **bits & bit != 0) else {
            return false;
        };
        *bits &= !bit;
        if *bits == 0 {
            self.0.remove(&first);
        }
        true
    }

    pub fn contains(&self, block: BlockRef) -> bool {
        let (first, bit) = split(block);
        self.0.get(&first).is_some_and(|bits| bits & bit != 0)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> u64 {
        self.0.values().map(|bits| u64::from(bits.count_ones())).sum()
    }

    /// The blocks in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = BlockRef> + '_ {
        self.groups().flat_map(|(first, bits)| {
            let set = (0..64).filter(move |bit| bits >> bit & 1 == 1);
            set.map(move |bit| BlockRef { index: BlockIndex(first.index.0 | bit), ..first })
        })
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        encode(&self.groups().collect::<Vec<_>>())
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut set = Self::default();
        set.add_groups(decode::<Vec<(BlockRef, u64)>>(bytes)?);
        Some(set)
    }

    /// A hash that is stable across versions. It is 0 only for the empty set.
    pub fn digest(&self) -> u64 {
        self.len() << 32 | u64::from(crc32fast::hash(&self.to_bytes()))
    }

    pub(crate) fn groups(&self) -> impl ExactSizeIterator<Item = (BlockRef, u64)> + '_ {
        self.0.iter().map(|(first, bits)| (*first, *bits))
    }

    /// Adds what [`groups`](Self::groups) returns.
    pub(crate) fn add_groups(&mut self, groups: impl IntoIterator<Item = (BlockRef, u64)>) {
        for (first, bits) in groups.into_iter().filter(|(_, bits)| *bits != 0) {
            *self.0.entry(split(first).0).or_default() |= bits;
        }
    }
}

impl Extend<BlockRef> for BlockBits {
    fn extend<I: IntoIterator<Item = BlockRef>>(&mut self, blocks: I) {
        self.add_groups(blocks.into_iter().map(split));
    }
}

impl FromIterator<BlockRef> for BlockBits {
    fn from_iter<I: IntoIterator<Item = BlockRef>>(blocks: I) -> Self {
        let mut set = Self::default();
        set.extend(blocks);
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use torus_blockstore::{BlockKind, INodeIndex, VolumeId};

    use super::*;

    proptest::proptest! {
        #[test]
        fn it_equals_a_set(steps in proptest::collection::vec((0..2_u64, 0..150_u64, proptest::bool::ANY), 0..400)) {
            let (mut bits, mut model) = (BlockBits::default(), BTreeSet::new());
            for (inode, index, adds) in steps {
                let volume = VolumeId::new(1).unwrap();
                let (inode, index) = (INodeIndex(inode), BlockIndex(index));
                let block = BlockRef { volume, kind: BlockKind::Data, inode, index };
                assert_eq!(bits.contains(block), model.contains(&block));
                match adds {
                    true => assert_eq!(bits.insert(block), model.insert(block)),
                    false => assert_eq!(bits.remove(block), model.remove(&block)),
                }
            }
            assert!(bits.iter().eq(model.iter().copied()) && bits.len() == model.len() as u64);
            assert_eq!(bits, model.into_iter().collect());
        }
    }
}
