//! The block table: the blocks that a volume's map refers to, and how many pages of each are live.
//!
//! The map refers to a block by its *number*, an index into this table, which keeps extents small. A block without live
//! pages is *dead*. The next checkpoint removes it from the table, and its number is reused, unless it is in the log
//! that a history keeps. The table is [stored](format) in parts of 1,024 numbers, which are loaded on demand.
//!
//! Beside its count, a block has the bytes that compression saves on these pages.
//!
//! A count includes pages that a [patch](crate::map) hides. If a block has only such pages, it can be *retired*: it dies
//! at once, but its number stays taken until the count is zero.

mod format;
mod kept;
mod totals;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use torus_blockstore::{BlockIndex, BlockKind, BlockRef, BlockSpec, INodeIndex, Seal, VolumeId};

pub(crate) use self::format::{Listed, blocks_of_part, encode_tally};
pub(crate) use self::totals::Totals;
use self::totals::stored_bytes;
use crate::snapshot_position::KeptLog;

/// Numbers per stored part.
pub(crate) const PART_NUMBERS: u32 = 1024;
/// This many short blocks, or INodes with little live data, are merged into one.
pub(crate) const MERGED_AT_ONCE: usize = 8;
/// Marks an unused number, in place of its live pages.
const FREE: u16 = u16::MAX;
/// Is added to the count of a retired block.
const RETIRED: u16 = 1 << 15;
/// Marks an unsealed block, in place of its length.
const OPEN: u32 = u32::MAX;

/// A block of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) block: BlockRef,
    /// `None` while the block is unsealed.
    pub(crate) seal: Option<Seal>,
    /// Mapped pages.
    pub(crate) live: u32,
    /// Bytes that compression saves on them.
    pub(crate) saved: u32,
}

impl Entry {
    /// The bytes that the mapped pages take.
    pub(crate) fn live_bytes(&self) -> u64 {
        stored_bytes(self.live.into(), self.saved.into())
    }
}

/// An entry in memory. There is one per block of the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    /// Index into the table's `sources`.
    source: u32,
    /// The low bits of the block's index.
    index: u16,
    /// [`FREE`] for an unused number.
    live: u16,
    /// [`OPEN`] while the block is unsealed.
    length: u32,
    crc: u32,
}

const _: () = assert!(size_of::<Slot>() == 16);

/// The entries of a part. Copy-on-write, as a checkpoint in progress may still need the old version.
pub(crate) type Part = Arc<Entries>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entries {
    slots: Vec<Slot>,
    /// The saved bytes of the first slots. The others have none, so plain volumes need no memory for this.
    saved: Vec<u32>,
}

impl Entries {
    fn saved(&self, number: u32) -> u32 {
        self.saved.get((number % PART_NUMBERS) as usize).copied().unwrap_or(0)
    }
}

const FREE_SLOT: Slot = Slot { source: 0, live: FREE, index: 0, length: 0, crc: 0 };

/// All data blocks that the map refers to.
#[derive(Debug)]
pub(crate) struct BlockTable {
    volume: VolumeId,
    /// The block layers (`crc`, `base`) with which the table is stored.
    spec: BlockSpec,
    /// `None` if the part is stored and not loaded.
    parts: Vec<Option<Part>>,
    /// Size of the table, including unused numbers. All parts but the last are full.
    count: u32,
    /// The common prefixes of block names: each is a name with the low bits of its index cleared.
    sources: Vec<BlockRef>,
    source_numbers: BTreeMap<BlockRef, u32>,
    /// Unused numbers in loaded parts.
    free: BTreeSet<u32>,
    /// Sealed blocks without live pages.
    dead: BTreeSet<u32>,
    /// How many of the dead blocks are of this volume.
    own_dead: u64,
    /// How many of them were removed since the table was loaded.
    own_removed: u64,
    /// Sealed blocks of this volume, in loaded parts, of at most `short_length` bytes.
    short: BTreeSet<u32>,
    short_length: u32,
    /// Parts with any change, and those of them with new blocks.
    dirty: BTreeSet<u32>,
    renamed: BTreeSet<u32>,
    totals: Totals,
    /// The log that a history keeps. Its blocks never count as dead.
    kept: KeptLog,
    /// The parts still to be searched for blocks that are no longer kept: the next part, and how many remain.
    unsearched: (u32, u32),
}

impl BlockTable {
    /// An empty table of a volume.
    pub(crate) fn new(volume: VolumeId, spec: BlockSpec) -> Self {
        Self::stored(volume, spec, 0, Totals::default())
    }

    /// A stored table of `count` numbers, with no part loaded.
    pub(crate) fn stored(volume: VolumeId, spec: BlockSpec, count: u32, totals: Totals) -> Self {
        let (sources, source_numbers, free, dead, short, dirty, renamed) = Default::default();
        let parts = vec![None; count.div_ceil(PART_NUMBERS) as usize];
        Self {
            volume,
            spec,
            parts,
            count,
            sources,
            source_numbers,
            free,
            dead,
            own_dead: 0,
            own_removed: 0,
            short,
            short_length: 0,
            dirty,
            renamed,
            totals,
            kept: KeptLog::none(volume),
            unsearched: (0, 0),
        }
    }

    /// Size of the table, including unused numbers.
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    /// Adds a new block of this volume and returns its number. The last part must be loaded.
    pub(crate) fn add(&mut self, inode: INodeIndex, index: BlockIndex) -> u32 {
        self.add_any(BlockRef { volume: self.volume, kind: BlockKind::Data, inode, index })
    }

    /// Like [`add`](Self::add), for a block that may belong to a parent.
    pub(crate) fn add_any(&mut self, block: BlockRef) -> u32 {
        let slot = self.slot(block, 0, Seal { length: OPEN, crc: 0 });
        let number = match self.free.pop_first() {
            Some(number) => number,
            None => {
                let number = self.count;
                self.count += 1;
                if number.is_multiple_of(PART_NUMBERS) {
                    self.parts.push(Some(Part::default()));
                }
                self.part_mut(number).slots.push(FREE_SLOT);
                number
            }
        };
        *self.blocks_of(block.volume == self.volume) += 1;
        *self.slot_mut(number) = slot;
        self.mark_dirty(number / PART_NUMBERS);
        number
    }

    /// The block with this number, unless it is retired. Its part must be loaded.
    pub(crate) fn get(&self, number: u32) -> Option<Entry> {
        let part = self.parts.get((number / PART_NUMBERS) as usize)?.as_ref()?;
        self.entry(self.find(number)?, part.saved(number))
    }

    /// The name of any block that the map can refer to.
    pub(crate) fn block(&self, number: u32) -> Option<BlockRef> {
        self.find(number).filter(|slot| slot.live != FREE).map(|slot| self.name(slot))
    }

    /// The blocks of all loaded parts with their numbers.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, Entry)> {
        (0..self.part_count()).flat_map(|part| self.entries_of(part))
    }

    pub(crate) fn part_count(&self) -> u32 {
        self.parts.len() as u32
    }

    /// The blocks of one part, if it is loaded.
    pub(crate) fn entries_of(&self, part: u32) -> impl Iterator<Item = (u32, Entry)> {
        self.parts.get(part as usize).into_iter().flatten().flat_map(move |it| {
            let slots = it.slots.iter().zip(part * PART_NUMBERS..);
            slots.filter_map(|(slot, number)| Some((number, self.entry(slot, it.saved(number))?)))
        })
    }

    /// Whether the block is this volume's own, not a parent's.
    pub(crate) fn is_own(&self, entry: &Entry) -> bool {
        entry.block.volume == self.volume
    }

    /// Sets the seal of a block.
    pub(crate) fn sealed(&mut self, number: u32, seal: Seal) {
        let is_own = self.is_own_number(number);
        let slot = self.slot_mut(number);
        slot.length = seal.length;
        slot.crc = seal.crc;
        let is_dead = slot.live == 0;
        self.mark_dirty(number / PART_NUMBERS);
        if is_own {
            self.totals.own_bytes += u64::from(seal.length);
            self.short.extend((seal.length <= self.short_length).then_some(number));
        }
        if is_dead {
            self.set_dead(number, true);
        }
    }

    /// Adds pages that are now mapped to this block, and the bytes that compression saves on them.
    pub(crate) fn add_live(&mut self, number: u32, pages: u32, saved: u32) {
        let is_own = self.is_own_number(number);
        let slot = self.slot_mut(number);
        assert!(
            u32::from(slot.live) + pages < RETIRED.into(),
            "block {number} cannot take {pages} pages"
        );
        slot.live += pages as u16;
        if saved > 0 {
            *self.saved_mut(number) += saved;
        }
        self.totals.add(is_own, pages, saved);
        self.set_dead(number, false);
        self.dirty.insert(number / PART_NUMBERS);
    }

    /// Removes pages that are no longer mapped to this block.
    pub(crate) fn remove_live(&mut self, number: u32, pages: u32, saved: u32) {
        let is_own = self.is_own_number(number);
        self.dirty.insert(number / PART_NUMBERS);
        let slot = self.slot_mut(number);
        let live = u32::from(slot.live & !RETIRED);
        assert!(
            slot.live != FREE && live >= pages,
            "block {number}: {live} live, {pages} displaced"
        );
        slot.live -= pages as u16;
        let Slot { live, length, .. } = *slot;
        if saved > 0 {
            *self.saved_mut(number) -= saved;
        }
        if live < RETIRED {
            self.totals.remove(is_own, pages, saved);
        }
        if live == 0 && length != OPEN {
            self.set_dead(number, true);
        } else if live == RETIRED && !self.dead.contains(&number) {
            self.release(number);
        }
    }

    /// Marks a sealed block as dead. All its counted pages must be hidden by patches.
    pub(crate) fn retire(&mut self, number: u32) {
        let Some(entry) = self.get(number).filter(|entry| entry.live > 0) else { return };
        self.totals.remove(self.is_own(&entry), entry.live, entry.saved);
        self.slot_mut(number).live |= RETIRED;
        self.set_dead(number, true);
    }

    /// Whether there are dead blocks, which the next checkpoint removes.
    pub(crate) fn has_dead(&self) -> bool {
        !self.dead.is_empty()
    }

    /// How many dead blocks of this volume there are.
    pub(crate) fn own_dead(&self) -> u64 {
        self.own_dead
    }

    /// The same, with those that were removed since the table was loaded.
    pub(crate) fn own_deaths(&self) -> u64 {
        self.own_removed + self.own_dead
    }

    /// Finds [short blocks](Self::short_blocks) of at most `length` bytes from now on.
    pub(crate) fn track_short(&mut self, length: u32) {
        self.short_length = length;
        self.short = self.iter().filter(|(_, entry)| self.is_short(entry)).map(|it| it.0).collect();
    }

    /// The volume's own short blocks with live pages, as far as their parts are loaded. New blocks are
    /// always in loaded parts.
    pub(crate) fn short_blocks(&self) -> impl Iterator<Item = (u32, BlockRef)> {
        let numbers = self.short.difference(&self.dead);
        numbers.filter_map(|number| Some((*number, self.get(*number)?.block)))
    }

    fn is_short(&self, entry: &Entry) -> bool {
        self.is_own(entry) && entry.seal.is_some_and(|seal| seal.length <= self.short_length)
    }

    /// Adds a block to the dead ones, or removes it.
    fn set_dead(&mut self, number: u32, is_dead: bool) {
        let is_own = self.is_own_number(number);
        let is_dead = is_dead && !self.is_kept(number);
        if is_dead && self.dead.insert(number) {
            self.own_dead += u64::from(is_own);
        } else if !is_dead && self.dead.remove(&number) {
            self.own_dead -= u64::from(is_own);
        }
    }

    /// Removes the dead blocks and frees their numbers. Returns those of this volume, which can be
    /// deleted when a checkpoint without them is committed.
    pub(crate) fn take_dead(&mut self) -> Vec<BlockRef> {
        let mut own = Vec::new();
        self.own_removed += std::mem::take(&mut self.own_dead);
        for number in std::mem::take(&mut self.dead) {
            self.short.remove(&number);
            let Some(&slot) = self.find(number) else { continue };
            let is_own = self.is_own_number(number);
            *self.blocks_of(is_own) -= 1;
            if is_own {
                own.push(self.name(&slot));
                self.totals.own_bytes -= u64::from(slot.length);
            }
            if slot.live & !RETIRED == 0 {
                self.release(number);
            }
            self.dirty.insert(number / PART_NUMBERS);
        }
        own
    }

    fn release(&mut self, number: u32) {
        *self.slot_mut(number) = FREE_SLOT;
        self.free.insert(number);
    }

    /// The parts that changed since the last call, which must be loaded, each with whether only its counts did.
    pub(crate) fn take_dirty(&mut self) -> BTreeMap<u32, (Part, bool)> {
        let renamed = std::mem::take(&mut self.renamed);
        let part = |number: u32| {
            Some((number, (self.parts.get(number as usize)?.clone()?, !renamed.contains(&number))))
        };
        std::mem::take(&mut self.dirty).into_iter().filter_map(part).collect()
    }

    /// Whether there are changed parts.
    pub(crate) fn has_changes(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Makes the next checkpoint store a whole part.
    pub(crate) fn mark_dirty(&mut self, part: u32) {
        self.renamed.insert(part);
        self.dirty.insert(part);
    }

    /// Whether all parts that the next checkpoint stores are loaded.
    pub(crate) fn is_dirty_loaded(&self) -> bool {
        self.renamed.iter().all(|part| self.is_loaded(*part))
    }

    /// Whether a part is loaded.
    pub(crate) fn is_loaded(&self, part: u32) -> bool {
        self.parts.get(part as usize).is_some_and(Option::is_some)
    }

    /// The parts that are not loaded.
    pub(crate) fn unloaded_parts(&self) -> impl Iterator<Item = u32> {
        self.parts.iter().zip(0..).filter(|(part, _)| part.is_none()).map(|(_, number)| number)
    }

    /// Memory use in bytes.
    pub(crate) fn memory(&self) -> usize {
        let bytes = |it: &Part| {
            it.slots.capacity() * size_of::<Slot>() + it.saved.capacity() * size_of::<u32>()
        };
        self.parts.iter().flatten().map(bytes).sum()
    }

    fn find(&self, number: u32) -> Option<&Slot> {
        self.parts
            .get((number / PART_NUMBERS) as usize)?
            .as_ref()?
            .slots
            .get((number % PART_NUMBERS) as usize)
    }

    fn name(&self, slot: &Slot) -> BlockRef {
        let source = self.sources[slot.source as usize];
        BlockRef { index: BlockIndex(source.index.0 | u64::from(slot.index)), ..source }
    }

    fn entry(&self, slot: &Slot, saved: u32) -> Option<Entry> {
        let seal = (slot.length != OPEN).then_some(Seal { length: slot.length, crc: slot.crc });
        (slot.live < RETIRED).then(|| Entry {
            block: self.name(slot),
            seal,
            live: slot.live.into(),
            saved,
        })
    }

    fn slot(&mut self, block: BlockRef, live: u16, Seal { length, crc }: Seal) -> Slot {
        let sources = &mut self.sources;
        let index = block.index.0 as u16;
        let first = BlockRef { index: BlockIndex(block.index.0 - u64::from(index)), ..block };
        let source = *self.source_numbers.entry(first).or_insert_with(|| {
            sources.push(first);
            sources.len() as u32 - 1
        });
        Slot { source, index, live, length, crc }
    }

    fn is_own_number(&self, number: u32) -> bool {
        self.block(number).is_some_and(|block| block.volume == self.volume)
    }

    fn blocks_of(&mut self, is_own: bool) -> &mut u64 {
        if is_own { &mut self.totals.own_blocks } else { &mut self.totals.foreign_blocks }
    }

    fn saved_mut(&mut self, number: u32) -> &mut u32 {
        let saved = &mut self.part_mut(number).saved;
        let at = (number % PART_NUMBERS) as usize;
        saved.resize(saved.len().max(at + 1), 0);
        &mut saved[at]
    }

    fn part_mut(&mut self, number: u32) -> &mut Entries {
        match self.parts.get_mut((number / PART_NUMBERS) as usize) {
            Some(Some(part)) => Arc::make_mut(part),
            _ => unreachable!("the map points at block {number}, whose part is not in memory"),
        }
    }

    fn slot_mut(&mut self, number: u32) -> &mut Slot {
        &mut self.part_mut(number).slots[(number % PART_NUMBERS) as usize]
    }
}

/// Up to this length, or with at most this much live data, a block of `block_size` bytes is merged
/// with others.
pub(crate) fn short_length(block_size: u32) -> u32 {
    block_size / 8
}

#[cfg(test)]
mod tests;
