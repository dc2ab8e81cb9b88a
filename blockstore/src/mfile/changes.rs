//! Changes of the index that are not in the tables yet. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::slot::{SealEntry, SlotIndex};
use crate::BlockRef;

/// Pending table changes. They must reach the tables in the order of the fields.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Whether the data file was written.
    pub(super) data: bool,
    pub(super) map: BTreeMap<SlotIndex, [u8; BlockRef::LEN]>,
    pub(super) seals: BTreeMap<SlotIndex, SealEntry>,
    /// Slots with old copies of replaced blocks, whose seal entries are cleared last.
    pub(super) replaced: BTreeSet<SlotIndex>,
    /// The entries of open blocks with the lengths that this sync covers. They are valid only after the sync.
    pub(super) synced: BTreeMap<SlotIndex, SealEntry>,
}

impl Changes {
    /// Sets the seal entry of a slot, and the name in its map entry.
    pub(super) fn name(&mut self, slot: SlotIndex, entry: SealEntry) {
        if !slot.is_cell() && entry != SealEntry::Clear {
            self.map.insert(slot, name_of(entry));
        }
        self.seals.insert(slot, entry);
    }

    /// The number of changed entries.
    pub(super) fn count(&self) -> usize {
        self.seals.len() + self.replaced.len() + self.synced.len()
    }

    /// The data is durable, so the synced lengths become ordinary entries.
    pub(super) fn note_synced(&mut self) {
        self.seals.append(&mut self.synced);
    }

    /// Adds the entries of later changes.
    pub(super) fn add(&mut self, later: Self) {
        self.map.extend(later.map);
        self.seals.extend(later.seals);
        self.replaced.extend(later.replaced);
    }

    /// The slots that were divided, with the sizes of their cells.
    pub(super) fn shared_slots(&self) -> impl Iterator<Item = (SlotIndex, u32)> {
        self.seals.iter().filter_map(|(slot, entry)| match entry {
            SealEntry::Shared(size) => Some((*slot, *size)),
            _ => None,
        })
    }

    /// The slots that can be freed when these changes are in the tables.
    pub(super) fn freed_slots(&self) -> Vec<SlotIndex> {
        let cleared = self.seals.iter().filter(|&(_, &entry)| entry == SealEntry::Clear);
        cleared.map(|(&slot, _)| slot).chain(self.replaced.iter().copied()).collect()
    }
}

/// The map entry that goes with a seal entry.
pub(super) fn name_of(entry: SealEntry) -> [u8; BlockRef::LEN] {
    match entry {
        SealEntry::Open(name, _) | SealEntry::Sealed(name, ..) | SealEntry::Put(name, _) => {
            name.encode()
        }
        SealEntry::Piece(piece) => piece.name.encode(),
        SealEntry::Shared(size) => super::cells::mark(size).0,
        SealEntry::Clear => [0; BlockRef::LEN],
    }
}
