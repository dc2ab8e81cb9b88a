//! The two tables of a store on its disk. [`super::slot`] describes their entries.

use std::path::{Path, PathBuf};

use super::changes::{Changes, name_of};
use super::piece_table::PieceTable;
use super::slot::{self, FREE, SEAL_LEN, SealEntry, SlotIndex};
use super::{PAGE, cells};
use crate::disk::DiskFile;
use crate::{BlockRef, Error};

/// Number of slots whose entries are read together. Each batch ends at a sector boundary.
const AT_ONCE: u64 = 1 << 15;

/// A file with an entry of `LEN` bytes for each slot.
pub(super) struct Table<const LEN: usize> {
    file: Box<dyn DiskFile>,
    path: PathBuf,
}

/// The map and the seal table of a store.
pub(super) struct Tables {
    pub(super) map: Table<{ BlockRef::LEN }>,
    pub(super) seals: Table<SEAL_LEN>,
    /// A second descriptor of the data file. Linux reports a failed write once per descriptor, so a sync of this one
    /// hides no error from the store (`Documentation/filesystems/vfs.rst`, "Handling errors during writeback").
    pub(super) data: Box<dyn DiskFile>,
    pub(super) data_path: PathBuf,
    pub(super) block_size: u32,
}

impl<const LEN: usize> Table<LEN> {
    /// Opens the table of `capacity` slots. Drops cached pages: after a failed sync of an earlier process they may
    /// differ from the disk, and writing an entry would write back the rest of its page.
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

/// Writes the empty directory of a slot that is divided into cells of `size`.
pub(super) fn clear_directory(
    (data, path, block_size): (&dyn DiskFile, &Path, u32),
    pieces: &PieceTable,
    slot: SlotIndex,
    size: u32,
) -> Result<(), Error> {
    if cells::piece_sizes(block_size).contains(&size) {
        return pieces.clear(slot);
    }
    data.write_at(slot.start(block_size), &[0; PAGE as usize]).map_err(Error::io("write", path))
}

impl Tables {
    /// Stores changes whose data is durable. Each step is synced before the next:
    ///
    /// 1. The map entries of new blocks. They may be torn, but are not valid yet.
    /// 2. The seal entries. Each lies within one sector, and makes the data and the map entry of its slot valid.
    /// 3. The cleared seal entries of replaced copies, as the new copies are durable now.
    pub(super) fn store(&self, pieces: &PieceTable, changes: &Changes) -> Result<(), Error> {
        if changes
            .shared_slots()
            .any(|(_, size)| cells::piece_sizes(self.block_size).contains(&size))
        {
            // Make the empty directories of the new slots for pieces durable first.
            pieces.sync()?;
        }
        for (&slot, name) in &changes.map {
            self.map.write(slot, name)?;
        }
        if !changes.map.is_empty() {
            self.map.sync()?;
        }
        self.store_seals(pieces, changes.seals.iter().map(|(slot, entry)| (*slot, *entry)))?;
        self.store_seals(pieces, changes.replaced.iter().map(|slot| (*slot, SealEntry::Clear)))
    }

    /// Writes and syncs seal entries. Those of cells are in the data file, or in the table of pieces.
    pub(super) fn store_seals(
        &self,
        pieces: &PieceTable,
        entries: impl Iterator<Item = (SlotIndex, SealEntry)>,
    ) -> Result<(), Error> {
        let data = &self.data;
        let path = &self.data_path;
        let block_size = self.block_size;
        let mut has_slots = false;
        let mut has_cells = false;
        let mut has_pieces = false;
        for (slot, entry) in entries {
            has_pieces |= slot.is_for_piece(block_size);
            let seal = match entry {
                SealEntry::Piece(piece) => {
                    pieces.write(slot, Some(piece))?;
                    continue;
                }
                SealEntry::Clear if slot.is_for_piece(block_size) => {
                    pieces.write(slot, None)?;
                    continue;
                }
                SealEntry::Open(block, None) => slot::encode(slot, block, None),
                SealEntry::Open(block, Some(synced)) => slot::encode_synced(slot, block, synced),
                SealEntry::Sealed(block, seal, _) | SealEntry::Put(block, seal) => {
                    slot::encode(slot, block, Some(seal))
                }
                SealEntry::Shared(size) => cells::mark(size).1,
                SealEntry::Clear => FREE,
            };
            if slot.is_cell() {
                has_cells = true;
                let written = data
                    .write_at(slot.entry_start(block_size), &[&name_of(entry)[..], &seal].concat());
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
