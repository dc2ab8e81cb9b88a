//! Slots that short blocks or pieces share. Pure.
//!
//! A *shared slot* is divided into up to 64 *cells* of one size: a power of two from a page to an eighth of the slot.
//! Each cell but the first can hold a sealed block. The first page is the *directory*, with 64 bytes for each cell:
//!
//! | offset | size | field | meaning                                                       |
//! |-------:|-----:|-------|---------------------------------------------------------------|
//! |      0 |   24 | name  | as an entry of the map                                        |
//! |     24 |   16 | seal  | as an entry of the seal table, bound to the cell's number     |
//! |     40 |   24 |       | zeros, so that no entry crosses a sector                      |
//!
//! The number of a cell has the slot in bits 0 to 47, its position in bits 48 to 55, and the binary logarithm of its size in
//! the rest. So the index, syncs and recovery treat a cell like any slot.
//!
//! Pieces have cells of a half or a quarter slot, including the first. Their directory is in a [table](super::piece_table).
//!
//! Both tables [mark](mark) a shared slot. Either mark is enough, so that one damaged entry does not hide 63 blocks.
//! A shared slot is freed with its last block. So blocks never take more slots than they would without cells.

use std::collections::{BTreeMap, BTreeSet};

use super::PAGE;
use super::slot::{SEAL_LEN, SlotIndex};
use crate::BlockRef;

/// Bytes of the directory for each cell.
pub(super) const ENTRY_LEN: usize = 64;
const MAX_CELLS: u32 = 64;
/// The maximum number of pieces in a slot.
pub(super) const MAX_PIECES: u32 = 4;
/// Bits for the slot in the [short form](SlotIndex::shorten) of a number.
const SHORT_BITS: u32 = 29;

/// The sizes of the cells of pieces.
pub(super) fn piece_sizes(block_size: u32) -> [u32; 2] {
    [block_size / MAX_PIECES, block_size / 2]
}

/// The sizes of the cells of short blocks, smallest first.
pub(super) fn sizes(block_size: u32) -> impl Iterator<Item = u32> {
    let all = [MAX_CELLS, 32, 16, 8].into_iter().map(move |count| block_size / count);
    all.filter(|size| *size >= PAGE)
}

/// The smallest cell for a block. `None` if it needs a slot.
pub(super) fn size_for(length: u32, block_size: u32) -> Option<u32> {
    sizes(block_size).find(|size| *size >= length)
}

/// The entries of a shared slot in the map and in the seal table. No block has this name: its volume is 0.
pub(super) fn mark(size: u32) -> ([u8; BlockRef::LEN], [u8; SEAL_LEN]) {
    let mut seal = *b"TORUSCEL........";
    seal[8..12].copy_from_slice(&size.to_le_bytes());
    seal[12..].copy_from_slice(&(!size).to_le_bytes());
    let mut name = [0; BlockRef::LEN];
    name[8..].copy_from_slice(&seal);
    (name, seal)
}

impl SlotIndex {
    /// The cells of this slot that can hold blocks.
    pub(super) fn cells(self, size: u32, block_size: u32) -> impl Iterator<Item = Self> {
        let first = u32::from(!piece_sizes(block_size).contains(&size));
        (first..block_size / size).map(move |position| self.cell(size, position))
    }

    fn cell(self, size: u32, position: u32) -> Self {
        Self(self.0 | u64::from(position) << 48 | u64::from(size.ilog2()) << 56)
    }

    pub(super) fn is_for_piece(self, block_size: u32) -> bool {
        piece_sizes(block_size).contains(&self.cell_size())
    }

    /// The position of the cell of a piece among those of all slots.
    pub(super) fn piece_number(self) -> u64 {
        self.whole().0 * u64::from(MAX_PIECES) + u64::from(self.position())
    }

    /// The slot or cell number in 32 bits, for the index. The top three bits are 0 for a slot, 2 or
    /// 3 for a half, and 4 to 7 for a quarter. `None` for other cells and in very large stores.
    pub(super) fn shorten(self, block_size: u32) -> Option<u32> {
        let slot = u32::try_from(self.whole().0).ok().filter(|slot| slot >> SHORT_BITS == 0)?;
        if self.is_for_piece(block_size) {
            return Some(
                (block_size / self.cell_size() + u32::from(self.position())) << SHORT_BITS | slot,
            );
        }
        (!self.is_cell()).then_some(slot)
    }

    /// Undoes [`shorten`](Self::shorten).
    pub(super) fn from_short(short: u32, block_size: u32) -> Self {
        let tag = short >> SHORT_BITS;
        let slot = Self((short % (1 << SHORT_BITS)).into());
        tag.checked_ilog2().map_or(slot, |log| slot.cell(block_size >> log, tag - (1 << log)))
    }

    pub(super) fn is_cell(self) -> bool {
        self != self.whole()
    }

    /// This slot, or the one that contains this cell.
    pub(super) fn whole(self) -> Self {
        Self(self.0 & ((1 << 48) - 1))
    }

    fn position(self) -> u8 {
        self.0.to_le_bytes()[6]
    }

    pub(super) fn cell_size(self) -> u32 {
        1 << (self.0 >> 56)
    }

    /// The offset of this slot or cell in the data file.
    pub(super) fn start(self, block_size: u32) -> u64 {
        let inside = u64::from(self.position()) * u64::from(self.cell_size());
        self.whole().0 * u64::from(block_size) + inside
    }

    /// The offset of this cell's entry in the data file.
    pub(super) fn entry_start(self, block_size: u32) -> u64 {
        self.whole().start(block_size) + u64::from(self.position()) * ENTRY_LEN as u64
    }
}

/// Which cells are in use.
#[derive(Debug, Default)]
pub(super) struct Cells {
    /// The free cells, ordered by size and slot, so that one slot is filled before the next.
    free: BTreeSet<(u32, SlotIndex, SlotIndex)>,
    /// The number of cells in use of each shared slot; never 0.
    used: BTreeMap<SlotIndex, u32>,
    /// Cells that are about to be freed, and the slots that will be empty then.
    vacant: BTreeSet<SlotIndex>,
    vacant_slots: BTreeSet<SlotIndex>,
}

fn key(cell: SlotIndex) -> (u32, SlotIndex, SlotIndex) {
    (cell.cell_size(), cell.whole(), cell)
}

impl Cells {
    /// Number of shared slots that hold something.
    pub(super) fn slots(&self) -> u64 {
        (self.used.len() - self.vacant_slots.len()) as u64
    }

    pub(super) fn first_free(&self, size: u32) -> Option<SlotIndex> {
        self.free_of(size).next()
    }

    fn free_of(&self, size: u32) -> impl DoubleEndedIterator<Item = SlotIndex> {
        let first = |size| (size, SlotIndex(0), SlotIndex(0));
        self.free.range(first(size)..first(size + 1)).map(|(.., cell)| *cell)
    }

    /// The used cells of the last partly filled slots, as many as fit into the free cells of the other slots.
    pub(super) fn loose(&self, size: u32, block_size: u32) -> impl Iterator<Item = SlotIndex> {
        let mut last = None;
        let slots = self
            .free_of(size)
            .rev()
            .map(SlotIndex::whole)
            .filter(move |slot| last.replace(*slot) != Some(*slot));
        // One slot can be freed for every `count` free cells.
        let count = (block_size / size) as usize;
        let freed = slots.zip(self.free_of(size).skip(count - 1).step_by(count));
        freed
            .flat_map(move |(slot, _)| slot.cells(size, block_size))
            .filter(|cell| !self.free.contains(&key(*cell)))
    }

    /// Marks a cell as used. Returns its slot.
    pub(super) fn take(&mut self, cell: SlotIndex, block_size: u32) -> SlotIndex {
        let slot = cell.whole();
        let used = self.used.entry(slot).or_default();
        if *used == 0 {
            self.free.extend(slot.cells(cell.cell_size(), block_size).map(key));
        }
        *used += 1;
        self.vacant_slots.remove(&slot);
        assert!(self.free.remove(&key(cell)), "cell {:x} is used twice", cell.0);
        slot
    }

    /// Notes that a cell is about to be freed.
    pub(super) fn vacate(&mut self, cell: SlotIndex, block_size: u32) {
        self.vacant.insert(cell);
        let is_unused = |cell| self.vacant.contains(&cell) || self.free.contains(&key(cell));
        if cell.whole().cells(cell.cell_size(), block_size).all(is_unused) {
            self.vacant_slots.insert(cell.whole());
        }
    }

    /// Frees a cell. Returns its slot if that is empty now.
    pub(super) fn free(&mut self, cell: SlotIndex, block_size: u32) -> Option<SlotIndex> {
        assert!(self.free.insert(key(cell)), "cell {:x} is freed twice", cell.0);
        self.vacant.remove(&cell);
        let slot = cell.whole();
        let used = self.used.get_mut(&slot)?;
        *used -= 1;
        if *used > 0 {
            return None;
        }
        self.used.remove(&slot);
        self.vacant_slots.remove(&slot);
        for cell in slot.cells(cell.cell_size(), block_size) {
            self.free.remove(&key(cell));
        }
        Some(slot)
    }
}
