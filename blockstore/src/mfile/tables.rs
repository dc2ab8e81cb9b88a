//! The two tables of a store on its disk. [`super::slot`] describes their entries.

use std::path::{Path, PathBuf};

use super::cells;
use super::piece_table::PieceTable;
use super::slot::{self, FREE, SEAL_LEN, SealEntry, SlotIndex};
use crate::disk::DiskFile;
use crate::{BlockRef, Error};

/// Number of slots whose entries are read together. Their bytes end with a sector.
const AT_ONCE: u64 = 1 << 15;

/// A file with an entry of `LEN` bytes for each slot.
pub(super) struct Table<const LEN: usize> {
    file: Box<dyn DiskFile>,
    path: PathBuf,
}

/// What each slot holds, and its seals.
pub(super) struct Tables {
    pub(super) map: Table<{ BlockRef::LEN }>,
    pub(super) seals: Table<SEAL_LEN>,
}

impl<const LEN: usize> Table<LEN> {
    /// Opens the table of `capacity` slots. Drops cached pages: after a failed sync of an earlier process they
    /// may differ from the disk, and writing an entry would write what is around it.
    pub(super) fn new(
        file: Box<dyn DiskFile>,
        path: PathBuf,
        capacity: u64,
    ) -> Result<Self, Error> {
        file.evict(0..capacity * LEN as u64).map_err(Error::io("read", &path))?;
        Ok(Self { file, path })
    }

    /// The entries of `count` slots.
    fn read(&self, first: SlotIndex, count: usize) -> Result<Vec<u8>, Error> {
        let mut entries = vec![0; count * LEN];
        let read = self.file.read_from_disk(first.offset(LEN), &mut entries);
        read.map_err(Error::io("read", &self.path))?;
        Ok(entries)
    }

    /// Changes an entry. It is durable after the next [`sync`](Self::sync).
    pub(super) fn write(&self, slot: SlotIndex, entry: &[u8; LEN]) -> Result<(), Error> {
        self.file.write_at(slot.offset(LEN), entry).map_err(Error::io("write", &self.path))
    }

    pub(super) fn sync(&self) -> Result<(), Error> {
        self.file.sync().map_err(Error::io("sync", &self.path))
    }
}

impl Tables {
    /// Writes and syncs seal entries. Those of cells are in the data file, or in the table of pieces.
    pub(super) fn store_seals(
        &self,
        (data, path, block_size): (&dyn DiskFile, &Path, u32),
        pieces: &PieceTable,
        entries: impl Iterator<Item = (SlotIndex, SealEntry)>,
    ) -> Result<(), Error> {
        let (mut has_slots, mut has_cells, mut has_pieces) = (false, false, false);
        for (slot, entry) in entries {
            has_pieces |= slot.is_for_piece(block_size);
            let (name, seal) = match entry {
                SealEntry::Piece(piece) => {
                    pieces.write(slot, Some(piece))?;
                    continue;
                }
                SealEntry::Clear if slot.is_for_piece(block_size) => {
                    pieces.write(slot, None)?;
                    continue;
                }
                SealEntry::Open(block) => (block.encode(), slot::encode(slot, block, None)),
                SealEntry::Sealed(block, seal) => {
                    (block.encode(), slot::encode(slot, block, Some(seal)))
                }
                SealEntry::Shared(size) => cells::mark(size),
                SealEntry::Clear => ([0; BlockRef::LEN], FREE),
            };
            if slot.is_cell() {
                has_cells = true;
                let written =
                    data.write_at(slot.entry_start(block_size), &[&name[..], &seal].concat());
                written.map_err(Error::io("write", path))?;
            } else {
                has_slots = true;
                self.seals.write(slot, &seal)?;
            }
        }
        if has_pieces {
            pieces.sync()?;
        }
        if has_cells {
            data.sync().map_err(Error::io("sync", path))?;
        }
        if has_slots { self.seals.sync() } else { Ok(()) }
    }

    /// Calls `visit` with the map entry and the seal entry of each slot.
    pub(super) fn for_each(
        &self,
        capacity: u64,
        mut visit: impl FnMut(SlotIndex, &[u8; BlockRef::LEN], &[u8; SEAL_LEN]),
    ) -> Result<(), Error> {
        let mut first = 0;
        while first < capacity {
            let count = usize::try_from(AT_ONCE.min(capacity - first)).unwrap_or(0);
            let map = self.map.read(SlotIndex(first), count)?;
            let seals = self.seals.read(SlotIndex(first), count)?;
            let names = map.as_chunks().0.iter();
            for ((name, seal), slot) in names.zip(seals.as_chunks().0).zip(first..) {
                visit(SlotIndex(slot), name, seal);
            }
            first += AT_ONCE;
        }
        Ok(())
    }
}
