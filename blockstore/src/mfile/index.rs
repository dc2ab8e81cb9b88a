//! The in-memory index: the slot and state of each block, the free slots, and the table changes for
//! the next sync.
//!
//! Pure: no I/O and no locks. The store calls it under a short lock and writes the [`Changes`].
//!
//! A slot is free, holds one block, or is being freed ([`Index::check`]). In the last case its seal entry
//! must be cleared durably before the slot can be reused, so that the data of a new block is never
//! found with the seal of an old one.

use std::collections::BTreeSet;

use super::blocks::{Blocks, Entry};
use super::cells::{self, Cells};
use super::changes::Changes;
use super::slot::{PieceEntry, SealEntry, SlotIndex};
use crate::{BlockRef, BlockState, Geometry, Seal};

/// A block that was found when the store was opened.
pub(super) struct Recovered {
    pub(super) block: BlockRef,
    pub(super) slot: SlotIndex,
    pub(super) state: BlockState,
    /// Whether the name may be wrong, because the seal entry does not confirm it.
    pub(super) is_doubtful: bool,
    pub(super) synced: Option<u32>,
}

/// A slot that was free.
#[derive(Clone, Copy, Debug)]
pub(super) struct FreeSlot {
    pub(super) index: SlotIndex,
    /// The slot was probably never written to.
    pub(super) is_new: bool,
}

#[derive(Debug, Default)]
pub(super) struct Index {
    capacity: u64,
    block_size: u32,
    blocks: Blocks,
    cells: Cells,
    /// The checksums of the pieces, by the [numbers](SlotIndex::piece_number) of their cells.
    piece_crcs: Vec<u32>,
    /// Number of blocks in cells.
    packed: u64,
    /// Sealed blocks that have a slot and would fit into a cell.
    pub(super) short: BTreeSet<BlockRef>,
    /// Slots from this one on have not been used since the store was opened.
    unused_from: u64,
    /// Free slots before `unused_from`.
    free: BTreeSet<SlotIndex>,
    /// Number of slots that the next write-backs will free.
    being_freed: u64,
    changes: Changes,
    pub(super) records_synced_lengths: bool,
    /// The blocks that were appended to since the last sync began, if their synced lengths are recorded.
    grown: BTreeSet<BlockRef>,
    stamps: u32,
}

impl Index {
    pub(super) fn new(geometry: Geometry) -> Self {
        Self {
            capacity: geometry.capacity_blocks,
            block_size: geometry.block_size,
            blocks: Blocks::new(geometry.block_size),
            ..Self::default()
        }
    }

    /// Adds a block that was found when the store was opened. [`reserve_restored`](Self::reserve_restored) must follow.
    pub(super) fn restore(&mut self, found: &Recovered) {
        self.insert(found.block, found.slot, found.state, false);
        let entry = self.entry_mut(found.block);
        entry.is_doubtful = found.is_doubtful;
        entry.synced = found.synced;
        self.blocks.settle(found.block);
    }

    /// Removes and returns a block that [`restore`](Self::restore) has added.
    pub(super) fn take_restored(&mut self, block: BlockRef) -> Option<Recovered> {
        let Entry { slot, state, is_doubtful, synced, .. } = self.blocks.remove(block)?;
        self.uncount(block, slot);
        Some(Recovered { block, slot, state, is_doubtful, synced })
    }

    /// Marks the slots of all blocks and `others` as used, and passes them to `used`. Returns the blocks that are not
    /// sealed.
    pub(super) fn reserve_restored(
        &mut self,
        others: &[SlotIndex],
        used: impl FnMut(SlotIndex),
    ) -> Vec<Entry> {
        let mut slots: Vec<_> = self.blocks.entries().map(|entry| entry.slot).collect();
        slots.extend(others);
        // Reserve in ascending order. Otherwise most slots would be added to the free set first.
        slots.sort_unstable_by_key(|slot| slot.whole());
        slots.iter().for_each(|slot| self.reserve(*slot));
        slots.into_iter().for_each(used);
        self.blocks.entries().filter(|entry| entry.state == BlockState::Unsettled).collect()
    }

    /// Marks a slot or a cell as used. They may come in any order.
    pub(super) fn reserve(&mut self, slot: SlotIndex) {
        let slot = if slot.is_cell() { self.cells.take(slot, self.block_size) } else { slot };
        let skipped = (self.unused_from..slot.0).map(SlotIndex);
        self.free.extend(skipped);
        self.unused_from = self.unused_from.max(slot.0 + 1);
        self.free.remove(&slot);
    }

    pub(super) fn len(&self) -> u64 {
        self.blocks.len()
    }

    pub(super) fn used_slots(&self) -> u64 {
        self.len() - self.packed + self.cells.slots()
    }

    /// The entry of a visible block.
    pub(super) fn get(&self, block: BlockRef) -> Option<Entry> {
        self.blocks.get(block).filter(|entry| !entry.hidden)
    }

    pub(super) fn is_locked(&self, block: BlockRef) -> bool {
        self.blocks.get(block).is_some_and(|entry| entry.locked)
    }

    pub(super) fn list(
        &self,
        after: Option<BlockRef>,
        limit: usize,
    ) -> Vec<(BlockRef, BlockState)> {
        self.blocks.list(after, limit)
    }

    /// Takes a free slot. Prefers the lowest one that was used before, to keep the data together.
    pub(super) fn take_slot(&mut self) -> Option<FreeSlot> {
        if let Some(index) = self.free.pop_first() {
            return Some(FreeSlot { index, is_new: false });
        }
        if self.unused_from == self.capacity {
            return None;
        }
        self.unused_from += 1;
        Some(FreeSlot { index: SlotIndex(self.unused_from - 1), is_new: true })
    }

    pub(super) fn take_cell(&mut self, size: u32) -> Option<SlotIndex> {
        self.cells.first_free(size).inspect(|cell| self.reserve(*cell))
    }

    /// Takes a free cell of the same size in an earlier slot.
    pub(super) fn take_cell_before(&mut self, other: SlotIndex) -> Option<SlotIndex> {
        let cell =
            self.cells.first_free(other.cell_size()).filter(|cell| cell.whole() < other.whole());
        cell.inspect(|cell| self.reserve(*cell))
    }

    /// The cells of up to `limit` pieces whose moves would free slots.
    pub(super) fn loose_pieces(&self, limit: usize) -> Vec<SlotIndex> {
        let sizes = cells::piece_sizes(self.block_size).into_iter();
        sizes.flat_map(|size| self.cells.loose(size, self.block_size)).take(limit).collect()
    }

    /// The cell and the entry of a piece.
    pub(super) fn piece_entry(&self, name: BlockRef) -> Option<(SlotIndex, PieceEntry)> {
        let Entry { slot, state, .. } = self.get(name)?;
        Some((
            slot,
            PieceEntry { name, seal: state.seal()?, crc: self.content_seal(slot, state)?.crc },
        ))
    }

    /// The length and the checksum of what a slot or a cell in this state holds.
    pub(super) fn content_seal(&self, slot: SlotIndex, state: BlockState) -> Option<Seal> {
        if !slot.is_for_piece(self.block_size) {
            return state.seal();
        }
        let crc = *self.piece_crcs.get(usize::try_from(slot.piece_number()).ok()?)?;
        Some(Seal { length: slot.cell_size(), crc })
    }

    pub(super) fn set_piece_crc(&mut self, cell: SlotIndex, crc: u32) {
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the index has an entry in memory for each piece"
        )]
        let at = cell.piece_number() as usize;
        self.piece_crcs.resize(self.piece_crcs.len().max(at + 1), 0);
        self.piece_crcs[at] = crc;
    }

    /// Divides a slot whose empty directory was written, and takes its first cell.
    pub(super) fn share(&mut self, slot: SlotIndex, size: u32) -> Option<SlotIndex> {
        self.changes.data = true;
        self.changes.name(slot, SealEntry::Shared(size));
        slot.cells(size, self.block_size).next().inspect(|cell| self.reserve(*cell))
    }

    /// The number of slots at the start of the file that have been in use. Most of them were written at some time.
    pub(super) fn written_slots(&self) -> u64 {
        self.unused_from
    }

    /// Makes the next sync include the data file.
    pub(super) fn sync_data(&mut self) {
        self.changes.data = true;
    }

    /// Whether the next write-backs will free slots.
    pub(super) fn will_free_slots(&self) -> bool {
        0 < self.being_freed
    }

    /// Whether appends would soon have to wait for a write-back to free slots.
    pub(super) fn needs_freed_slots(&self) -> bool {
        const ENOUGH: u64 = 32;
        self.capacity - self.unused_from + (self.free.len() as u64) < self.being_freed.min(ENOUGH)
    }

    /// Frees a slot or a cell whose seal entry is clear.
    pub(super) fn free_slot(&mut self, slot: SlotIndex) {
        if !slot.is_cell() {
            assert!(self.free.insert(slot), "slot {} is freed twice", slot.0);
        } else if let Some(empty) = self.cells.free(slot, self.block_size) {
            self.clear(empty);
        }
    }

    /// Schedules a slot or a cell to be freed by the next write-back.
    fn clear(&mut self, slot: SlotIndex) {
        self.changes.seals.insert(slot, SealEntry::Clear);
        self.vacate(slot);
    }

    /// Counts a slot or a cell as unused at once, although it cannot be reused yet.
    fn vacate(&mut self, slot: SlotIndex) {
        self.being_freed += 1;
        if slot.is_cell() {
            self.cells.vacate(slot, self.block_size);
        }
    }

    /// Locks a block for a change by the caller.
    pub(super) fn lock(&mut self, block: BlockRef) {
        let entry = self.entry_mut(block);
        assert!(!entry.locked, "{block} is locked twice");
        entry.locked = true;
    }

    /// Locks a block that is about to be written to `slot`. Creates it if necessary.
    pub(super) fn lock_for_put(&mut self, block: BlockRef, slot: FreeSlot) {
        match self.get(block) {
            Some(_) => self.lock(block),
            None => _ = self.create(block, slot),
        }
    }

    /// Unlocks a block without a change. A block whose first append failed is removed.
    pub(super) fn unlock(&mut self, block: BlockRef) {
        let entry = self.entry_mut(block);
        entry.locked = false;
        if entry.hidden {
            let slot = entry.slot;
            self.blocks.remove(block);
            self.uncount(block, slot);
            self.free_slot(slot);
        }
        self.blocks.settle(block);
    }

    /// Assigns a slot to a new block, which is hidden and locked.
    pub(super) fn create(&mut self, block: BlockRef, slot: FreeSlot) -> Entry {
        self.insert(block, slot.index, BlockState::Open { length: 0 }, true);
        self.lock(block);
        let synced = self.records_synced_lengths.then_some(0);
        let entry = self.entry_mut(block);
        entry.in_new_slot = slot.is_new;
        entry.synced = synced;
        *entry
    }

    /// Records an append to a locked block, and unlocks it. `length` and `crc` are those of the
    /// whole content, `written` is the end of the written part of the slot.
    pub(super) fn appended(&mut self, block: BlockRef, length: u32, crc: u32, written: u32) {
        let entry = self.entry_mut(block);
        let is_open =
            matches!(entry.state, BlockState::Open { length: former } if former <= length);
        assert!(is_open && entry.locked, "{block} takes data, but is {:?}", entry.state);
        entry.written = entry.written.max(written);
        entry.crc = crc;
        entry.state = BlockState::Open { length };
        entry.locked = false;
        let was_hidden = std::mem::take(&mut entry.hidden);
        let Entry { slot, synced, .. } = *entry;
        self.changes.data = true;
        if was_hidden {
            self.changes.name(slot, SealEntry::Open(block, synced));
        }
        if self.records_synced_lengths {
            self.grown.insert(block);
        }
    }

    /// Records the seal of a block, and unlocks it.
    pub(super) fn sealed(&mut self, block: BlockRef, seal: Seal) {
        let entry = self.entry_mut(block);
        entry.state = BlockState::Sealed(seal);
        entry.locked = false;
        entry.is_doubtful = false;
        let Entry { slot, synced, .. } = *entry;
        self.count(block, slot, BlockState::Sealed(seal));
        self.blocks.settle(block);
        self.changes.seals.insert(slot, SealEntry::Sealed(block, seal, synced));
    }

    /// Records that a locked block was replaced by a sealed copy in `slot`, and unlocks it.
    pub(super) fn replaced(&mut self, block: BlockRef, slot: SlotIndex, seal: Seal) {
        let entry = self.entry_mut(block);
        let old = entry.slot;
        self.uncount(block, old);
        self.insert(block, slot, BlockState::Sealed(seal), false);
        self.blocks.settle(block);
        self.changes.data = true;
        self.changes.name(slot, SealEntry::Put(block, seal));
        if old != slot {
            self.changes.replaced.insert(old);
            self.vacate(old);
        }
    }

    /// Like [`replaced`](Self::replaced), for a piece.
    pub(super) fn replaced_piece(&mut self, cell: SlotIndex, entry: PieceEntry) {
        self.replaced(entry.name, cell, entry.seal);
        self.set_piece_crc(cell, entry.crc);
        self.changes.seals.insert(cell, SealEntry::Piece(entry));
    }

    /// Unlocks a block whose replacement could not be written to `slot`.
    pub(super) fn not_replaced(&mut self, block: BlockRef, slot: SlotIndex) {
        if !self.entry_mut(block).hidden {
            self.free_slot(slot);
        }
        self.unlock(block);
    }

    /// Deletes a block that is not locked. Returns whether it existed.
    pub(super) fn delete(&mut self, block: BlockRef) -> bool {
        let Some(entry) = self.blocks.remove(block) else {
            return false;
        };
        assert!(!entry.locked, "{block} is deleted while it is locked");
        self.uncount(block, entry.slot);
        self.clear(entry.slot);
        true
    }

    /// Takes the changes for a sync that starts now.
    pub(super) fn take_changes(&mut self) -> Changes {
        for block in std::mem::take(&mut self.grown) {
            if let Some(Entry { slot, state: BlockState::Open { length }, .. }) = self.get(block) {
                self.entry_mut(block).synced = Some(length);
                self.changes.synced.insert(slot, SealEntry::Open(block, Some(length)));
            }
        }
        if torus_base::is_checking!() {
            self.check();
        }
        std::mem::take(&mut self.changes)
    }

    fn check(&self) {
        let mut used = BTreeSet::new();
        for Entry { slot, .. } in self.blocks.entries() {
            assert!(used.insert(slot), "{slot:?} holds two blocks");
            let is_free = self.free.contains(&slot.whole()) || slot.whole().0 >= self.unused_from;
            assert!(!is_free, "{slot:?} holds a block, but is free");
        }
        let cleared = self.changes.seals.iter().filter(|(_, entry)| **entry == SealEntry::Clear);
        for slot in cleared.map(|(slot, _)| slot).chain(&self.changes.replaced) {
            let is_reused = used.contains(slot) || self.free.contains(slot);
            assert!(!is_reused, "{slot:?} is reused before its seal entry is cleared");
        }
        assert_eq!(self.packed, used.iter().filter(|slot| slot.is_cell()).count() as u64);
    }

    /// Frees slots whose seal entries a sync has cleared.
    pub(super) fn free_slots(&mut self, slots: &[SlotIndex]) {
        for &slot in slots {
            self.free_slot(slot);
        }
        self.being_freed -= slots.len() as u64;
    }

    fn insert(&mut self, block: BlockRef, slot: SlotIndex, state: BlockState, hidden: bool) {
        self.stamps = (self.stamps + 1) % (1 << 24);
        self.blocks.insert(block, Entry { hidden, ..Entry::new(slot, state, self.stamps) });
        self.count(block, slot, state);
    }

    /// Adds a block to `packed` or `short`, if it belongs there.
    fn count(&mut self, block: BlockRef, slot: SlotIndex, state: BlockState) {
        if slot.is_cell() {
            self.packed += 1;
        } else if let BlockState::Sealed(seal) = state
            && cells::size_for(seal.length, self.block_size).is_some()
        {
            self.short.insert(block);
        }
    }

    fn uncount(&mut self, block: BlockRef, slot: SlotIndex) {
        self.packed -= u64::from(slot.is_cell());
        self.short.remove(&block);
    }

    #[expect(clippy::expect_used, reason = "a locked block cannot be deleted")]
    fn entry_mut(&mut self, block: BlockRef) -> &mut Entry {
        self.blocks.get_mut(block).expect("the block exists")
    }
}
