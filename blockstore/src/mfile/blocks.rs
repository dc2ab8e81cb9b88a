//! The blocks of a store in memory, in order. Nearly all are sealed and idle, and take 16 bytes each.
//!
//! A log has consecutive indexes, so such blocks are stored in groups that share the rest of their names.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::slot::SlotIndex;
use crate::{BlockIndex, BlockRef, BlockState, Seal};

/// A block in the store.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) slot: SlotIndex,
    pub(super) state: BlockState,
    /// Changes whenever a slot is assigned to a block, so that a reader can detect that the slot
    /// was reused during the read. It has 24 bits.
    pub(super) stamp: u32,
    /// A caller appends to the block, seals it or replaces it. Others must wait.
    pub(super) locked: bool,
    /// The first append is in progress. The block is not visible yet.
    pub(super) hidden: bool,
    /// The name may be wrong, because its seal entry does not confirm it. The block can be used,
    /// but is not listed: a block that never existed must not be reported missing or moved.
    pub(super) is_doubtful: bool,
    /// End of the written part of the slot, including padding.
    pub(super) written: u32,
    /// The slot was probably never written to.
    pub(super) in_new_slot: bool,
    /// CRC-32 (IEEE) of the content of an open block.
    pub(super) crc: u32,
    /// The length that the latest sync covers; that sync may still be running. `None` if it is not recorded.
    pub(super) synced: Option<u32>,
}

impl Entry {
    pub(super) fn new(slot: SlotIndex, state: BlockState, stamp: u32) -> Self {
        Self {
            slot,
            state,
            stamp,
            locked: false,
            hidden: false,
            is_doubtful: false,
            written: 0,
            in_new_slot: false,
            crc: 0,
            synced: None,
        }
    }

    pub(super) fn is_listed(&self) -> bool {
        !self.hidden && !self.is_doubtful
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_listed() && !self.locked
    }
}

/// Bits of an index that differ within a group.
const INDEX_BITS: u32 = 8;

/// The compact entry of a sealed block that is not being changed.
#[derive(Clone, Copy, Debug)]
struct Idle {
    /// The low bits of the index, and then the stamp.
    index_and_stamp: u32,
    slot: u32,
    seal: Seal,
}

const _: () = assert!(size_of::<Idle>() == 16);

#[derive(Debug, Default)]
pub(super) struct Blocks {
    block_size: u32,
    /// The idle blocks, in sorted groups. The key is the lowest name that the group can hold.
    idle: BTreeMap<BlockRef, Vec<Idle>>,
    idle_count: u64,
    /// The blocks that are not in `idle`.
    active: BTreeMap<BlockRef, Entry>,
}

/// The first name of the group of a block, and the low bits of its index.
fn group_of(block: BlockRef) -> (BlockRef, u32) {
    let low = block.index.0 & ((1 << INDEX_BITS) - 1);
    let index = BlockIndex(block.index.0 - low);
    (BlockRef { index, ..block }, u32::try_from(low).unwrap_or(u32::MAX))
}

impl Idle {
    /// The compact form of an entry. `None` if the block is in use, or its slot number does not fit in 32 bits.
    fn of(low: u32, entry: &Entry, block_size: u32) -> Option<Self> {
        let BlockState::Sealed(seal) = entry.state else { return None };
        let slot = entry.slot.shorten(block_size)?;
        let index_and_stamp = low | entry.stamp << INDEX_BITS;
        entry.is_idle().then_some(Self { index_and_stamp, slot, seal })
    }

    fn low(&self) -> u32 {
        self.index_and_stamp & ((1 << INDEX_BITS) - 1)
    }

    fn entry(&self, block_size: u32) -> Entry {
        let stamp = self.index_and_stamp >> INDEX_BITS;
        Entry::new(
            SlotIndex::from_short(self.slot, block_size),
            BlockState::Sealed(self.seal),
            stamp,
        )
    }
}

impl Blocks {
    pub(super) fn new(block_size: u32) -> Self {
        Self { block_size, ..Self::default() }
    }

    pub(super) fn len(&self) -> u64 {
        self.idle_count + self.active.len() as u64
    }

    pub(super) fn get(&self, block: BlockRef) -> Option<Entry> {
        if let Some(entry) = self.active.get(&block) {
            return Some(*entry);
        }
        let (first, low) = group_of(block);
        let group = self.idle.get(&first)?;
        let at = group.binary_search_by_key(&low, Idle::low).ok()?;
        Some(group[at].entry(self.block_size))
    }

    /// The entries of all blocks, in no particular order.
    pub(super) fn entries(&self) -> impl Iterator<Item = Entry> {
        self.idle
            .values()
            .flatten()
            .map(|idle| idle.entry(self.block_size))
            .chain(self.active.values().copied())
    }

    /// The entry of a block, to change it. [`settle`](Self::settle) must follow.
    pub(super) fn get_mut(&mut self, block: BlockRef) -> Option<&mut Entry> {
        if let Some(entry) = self.remove_idle(block) {
            self.active.insert(block, entry);
        }
        self.active.get_mut(&block)
    }

    /// Adds a block, or replaces its entry.
    pub(super) fn insert(&mut self, block: BlockRef, entry: Entry) {
        self.remove_idle(block);
        self.active.insert(block, entry);
    }

    pub(super) fn remove(&mut self, block: BlockRef) -> Option<Entry> {
        self.active.remove(&block).or_else(|| self.remove_idle(block))
    }

    /// Converts the entry of a block to the compact form if the block is idle now.
    pub(super) fn settle(&mut self, block: BlockRef) {
        let (first, low) = group_of(block);
        let idle = self.active.get(&block).and_then(|entry| Idle::of(low, entry, self.block_size));
        let Some(idle) = idle else { return };
        self.active.remove(&block);
        let group = self.idle.entry(first).or_default();
        if group.len() == group.capacity() {
            // Grow in smaller steps than `Vec` would, to save memory.
            group.reserve_exact(4 + group.len() / 8);
        }
        let at = group.partition_point(|other| other.low() < low);
        group.insert(at, idle);
        self.idle_count += 1;
    }

    fn remove_idle(&mut self, block: BlockRef) -> Option<Entry> {
        let (first, low) = group_of(block);
        let group = self.idle.get_mut(&first)?;
        let at = group.binary_search_by_key(&low, Idle::low).ok()?;
        let idle = group.remove(at);
        if group.is_empty() {
            self.idle.remove(&first);
        }
        self.idle_count -= 1;
        Some(idle.entry(self.block_size))
    }

    /// The first `limit` blocks after `after` that may be listed, in order.
    pub(super) fn list(
        &self,
        after: Option<BlockRef>,
        limit: usize,
    ) -> Vec<(BlockRef, BlockState)> {
        let is_after = |block: &BlockRef| after.is_none_or(|after| *block > after);
        let first = after.map_or(Bound::Unbounded, |after| Bound::Included(group_of(after).0));
        let idle = self.idle.range((first, Bound::Unbounded)).flat_map(|(first, group)| {
            group.iter().map(|idle| {
                let index = BlockIndex(first.index.0 + u64::from(idle.low()));
                (BlockRef { index, ..*first }, BlockState::Sealed(idle.seal))
            })
        });
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let active = self.active.range((start, Bound::Unbounded));
        let active = active.filter(|(_, entry)| entry.is_listed());
        let mut found: Vec<_> = idle.filter(|(block, _)| is_after(block)).take(limit).collect();
        found.extend(active.map(|(&block, entry)| (block, entry.state)).take(limit));
        found.sort_unstable_by_key(|(block, _)| *block);
        found.truncate(limit);
        found
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{BlockKind, INodeIndex, VolumeId};

    fn block(number: u64) -> BlockRef {
        let (volume, inode) = (VolumeId::new(1 + number % 2).unwrap(), INodeIndex(number / 2 % 2));
        BlockRef { volume, kind: BlockKind::Data, inode, index: BlockIndex(number / 4 * 37) }
    }

    #[test]
    fn a_million_blocks_take_little_memory() {
        let mut blocks = Blocks::default();
        // One of five peers that store three copies.
        let stored = (0..1_700_000_u64).filter(|index| index * 7 % 5 < 3);
        for index in stored {
            let block = BlockRef { index: BlockIndex(index), ..block(0) };
            let state = BlockState::Sealed(Seal { length: 1, crc: 2 });
            blocks.insert(block, Entry::new(SlotIndex(index), state, 3));
            blocks.settle(block);
        }
        // Not counted: what the allocator and the nodes of the tree need.
        let group = size_of::<BlockRef>() + size_of::<Vec<Idle>>();
        let groups = blocks.idle.values().map(|it| group + it.capacity() * size_of::<Idle>());
        let each = groups.sum::<usize>() as f64 / blocks.len() as f64;
        assert!(each < 19.0, "{each} bytes for each of {}", blocks.len());
    }

    proptest! {
        #[test]
        fn it_equals_a_map(steps in proptest::collection::vec((0..120_u64, 0..4, any::<u32>()), 1..400)) {
            let (mut blocks, mut model) = (Blocks::default(), BTreeMap::new());
            for (number, step, value) in steps {
                let block = block(number);
                let state = match step {
                    0 => BlockState::Open { length: value },
                    _ => BlockState::Sealed(Seal { length: value, crc: !value }),
                };
                let entry = Entry::new(SlotIndex(value.into()), state, value >> INDEX_BITS);
                match step {
                    0 | 1 => {
                        blocks.insert(block, entry);
                        model.insert(block, entry);
                    }
                    2 => prop_assert_eq!(blocks.remove(block), model.remove(&block)),
                    _ => {
                        let (found, expected) = (blocks.get_mut(block), model.get_mut(&block));
                        found.into_iter().chain(expected).for_each(|known| *known = entry);
                    }
                }
                blocks.settle(block);
                prop_assert_eq!(blocks.get(block), model.get(&block).copied());
                let all: Vec<_> = model.iter().map(|(&block, entry)| (block, entry.state)).collect();
                prop_assert_eq!(blocks.len(), all.len() as u64);
                prop_assert_eq!(blocks.list(None, 1000), &all[..]);
                let rest = all.partition_point(|(other, _)| *other <= block);
                let shown = all.len().min(rest + 3);
                prop_assert_eq!(blocks.list(Some(block), 3), &all[rest..shown]);
            }
        }
    }
}
