//! Slots that short blocks share. Pure.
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
//! Both tables [mark](mark) a shared slot. Either mark is enough, so that one damaged entry does not hide 63 blocks.
//! A shared slot is freed with its last block. So blocks never take more slots than they would without cells.

use std::collections::{BTreeMap, BTreeSet};

use super::PAGE;
use super::slot::{SEAL_LEN, SlotIndex};
use crate::BlockRef;

/// Bytes of the directory for each cell.
pub(super) const ENTRY_LEN: usize = 64;
const MAX_CELLS: u32 = 64;

/// The sizes of cells, smallest first.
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
        let first = self.0 | u64::from(size.ilog2()) << 56;
        (1..block_size / size).map(move |position| Self(first | u64::from(position) << 48))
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

    fn cell_size(self) -> u32 {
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
    /// By size and slot, so that one slot is filled before the next.
    free: BTreeSet<(u32, SlotIndex, SlotIndex)>,
    /// The number of cells in use of each shared slot; never 0.
    used: BTreeMap<SlotIndex, u32>,
}

fn key(cell: SlotIndex) -> (u32, SlotIndex, SlotIndex) {
    (cell.cell_size(), cell.whole(), cell)
}

impl Cells {
    /// Number of shared slots.
    pub(super) fn slots(&self) -> u64 {
        self.used.len() as u64
    }

    pub(super) fn first_free(&self, size: u32) -> Option<SlotIndex> {
        let first = self.free.range((size, SlotIndex(0), SlotIndex(0))..).next();
        first.filter(|(found, ..)| *found == size).map(|(.., cell)| *cell)
    }

    /// Marks a cell as used. Returns its slot.
    pub(super) fn take(&mut self, cell: SlotIndex, block_size: u32) -> SlotIndex {
        let slot = cell.whole();
        let used = self.used.entry(slot).or_default();
        if *used == 0 {
            self.free.extend(slot.cells(cell.cell_size(), block_size).map(key));
        }
        *used += 1;
        assert!(self.free.remove(&key(cell)), "cell {:x} is used twice", cell.0);
        slot
    }

    /// Frees a cell. Returns its slot if that is empty now.
    pub(super) fn free(&mut self, cell: SlotIndex, block_size: u32) -> Option<SlotIndex> {
        assert!(self.free.insert(key(cell)), "cell {:x} is freed twice", cell.0);
        let slot = cell.whole();
        let used = self.used.get_mut(&slot)?;
        *used -= 1;
        if *used > 0 {
            return None;
        }
        self.used.remove(&slot);
        for cell in slot.cells(cell.cell_size(), block_size) {
            self.free.remove(&key(cell));
        }
        Some(slot)
    }
}
