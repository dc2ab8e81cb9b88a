//! The file `piece-current.blk`: the directories of the slots that [pieces](crate::Piece) share.
//!
//! Pieces fill their slot, so its directory cannot be in it, as that of other [cells](super::cells) is. The file has four entries
//! for each slot. It is created with the first piece, and grows as far as slots have pieces. An entry of zeros is free.
//!
//! | offset | size | field | meaning                                                      |
//! |-------:|-----:|-------|--------------------------------------------------------------|
//! |      0 |   24 | name  | of the piece                                                 |
//! |     24 |    8 | seal  | `u32` length and `u32` CRC-32 of its whole block             |
//! |     32 |    4 | crc   | CRC-32 of the piece                                          |
//! |     36 |    4 | bind  | CRC-32 of the `u64` number of the cell, then of bytes 0 to 35 |
//! |     40 |   24 |       | zeros, so that no entry crosses a sector                     |
//!
//! A damaged entry counts as free. No recovery depends on a piece, and the other peers rebuild it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::cells::{ENTRY_LEN, MAX_PIECES};
use super::slot::{PieceEntry, SlotIndex};
use crate::disk::{Disk, DiskFile};
use crate::field::{self, Field};
use crate::{DataFile, Error, PeerIdentity};

const DIRECTORY_LEN: usize = MAX_PIECES as usize * ENTRY_LEN;
/// The file grows, and is read at a start, in steps of this many bytes.
const STEP: usize = 256 << 10;

pub(super) struct PieceTable {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    path: PathBuf,
    /// The open file and its length. `None` if there is no file yet.
    file: Mutex<Option<(Arc<dyn DiskFile>, u64)>>,
}

/// The part of the file that was read last, with its offset.
#[derive(Default)]
pub(super) struct ReadAhead(Option<(u64, io::Result<Vec<u8>>)>);

impl PieceEntry {
    fn encode(&self, cell: SlotIndex) -> Vec<u8> {
        let fields = (self.name, self.seal, self.crc);
        let bind = crc32fast::hash(&field::encode(&(cell.0, fields)));
        field::encode(&(fields, bind, [0_u8; 24]))
    }

    fn decode(cell: SlotIndex, bytes: &[u8]) -> Option<Self> {
        let (name, seal, crc) = Field::take(&mut &*bytes)?;
        Some(Self { name, seal, crc }).filter(|entry| entry.encode(cell) == bytes)
    }
}

impl PieceTable {
    /// Opens the table. As with the other tables, an existing file is synced and dropped from the cache.
    pub(super) fn open(identity: &PeerIdentity) -> Result<Self, Error> {
        let disk = Arc::clone(identity.disk());
        let dir = identity.block_dir();
        let table =
            Self { disk, path: identity.path(DataFile::Pieces), dir, file: Mutex::default() };
        if identity.has(DataFile::Pieces)? {
            let opened = table.disk.open(&table.path).and_then(|file| {
                let length = file.length()?;
                file.sync()?;
                table.disk.sync_dir(&table.dir)?;
                file.evict(0..length)?;
                Ok((file.into(), length))
            });
            *table.file.lock() = Some(opened.map_err(Error::io("open", &table.path))?);
        }
        Ok(table)
    }

    /// Whether the file is open. Returns `false` while it grows, because status requests call this and must not wait.
    pub(super) fn is_open(&self) -> bool {
        self.file.try_lock().is_some_and(|file| file.is_some())
    }

    /// Writes the empty directory of a slot.
    pub(super) fn clear(&self, slot: SlotIndex) -> Result<(), Error> {
        let start = slot.offset(DIRECTORY_LEN);
        self.grow((start + 1).next_multiple_of(STEP as u64))?;
        self.file(slot)?
            .write_at(start, &[0; DIRECTORY_LEN])
            .map_err(Error::io("write", &self.path))
    }

    /// Changes an entry. It is durable after the next [`sync`](Self::sync).
    pub(super) fn write(&self, cell: SlotIndex, entry: Option<PieceEntry>) -> Result<(), Error> {
        let bytes = entry.map_or_else(|| vec![0; ENTRY_LEN], |entry| entry.encode(cell));
        let written = self.file(cell)?.write_at(cell.piece_number() * ENTRY_LEN as u64, &bytes);
        written.map_err(Error::io("write", &self.path))
    }

    pub(super) fn sync(&self) -> Result<(), Error> {
        self.file(SlotIndex(0))?.sync().map_err(Error::io("sync", &self.path))
    }

    /// The entry of a cell as of the last write-back. `None` if it is free or damaged.
    pub(super) fn read(&self, cell: SlotIndex) -> Result<Option<PieceEntry>, Error> {
        let mut bytes = [0; ENTRY_LEN];
        let read = self.file(cell)?.read_at(cell.piece_number() * ENTRY_LEN as u64, &mut bytes);
        read.map_err(Error::io("read", &self.path))?;
        Ok(PieceEntry::decode(cell, &bytes))
    }

    /// Like [`read`](Self::read), for many cells in ascending order.
    pub(super) fn read_next(
        &self,
        cell: SlotIndex,
        ahead: &mut ReadAhead,
    ) -> Result<Option<PieceEntry>, Error> {
        let file = self.file(cell)?;
        let offset = cell.piece_number() * ENTRY_LEN as u64;
        let start = offset - offset % STEP as u64;
        ahead.0.take_if(|(known, _)| *known != start);
        let (_, bytes) = ahead.0.get_or_insert_with(|| {
            let mut bytes = vec![0; STEP];
            (start, file.read_from_disk(start, &mut bytes).map(|()| bytes))
        });
        // A lost sector must not hide the entries around it.
        let (Ok(bytes), Ok(at)) = (bytes, usize::try_from(offset - start)) else {
            return self.read(cell);
        };
        let bytes = &bytes[at..at + ENTRY_LEN];
        let entry = PieceEntry::decode(cell, bytes);
        if entry.is_none() && bytes != [0; ENTRY_LEN] {
            tracing::warn!(
                slot = cell.whole().0,
                "the entry of a piece is damaged; other peers will rebuild it"
            );
        }
        Ok(entry)
    }

    /// The file, which must have the directory of this slot.
    fn file(&self, slot: SlotIndex) -> Result<Arc<dyn DiskFile>, Error> {
        match &*self.file.lock() {
            Some((file, length)) if slot.whole().offset(DIRECTORY_LEN) < *length => {
                Ok(Arc::clone(file))
            }
            Some(_) => Err(Error::Damaged { path: self.path.clone(), what: "it is too short" }),
            None => Err(Error::missing(self.path.clone())),
        }
    }

    /// Creates or extends the file. The next sync makes its length durable.
    fn grow(&self, needed: u64) -> Result<(), Error> {
        let mut open = self.file.lock();
        let (file, length) = match &mut *open {
            Some(open) => open,
            none => none.insert((
                self.disk.create(&self.path).map_err(Error::io("create", &self.path))?.into(),
                0,
            )),
        };
        if *length < needed {
            file.allocate(needed).map_err(Error::io("reserve", &self.path))?;
            self.disk.sync_dir(&self.dir).map_err(Error::io("sync", &self.dir))?;
            *length = needed;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::{BlockRef, Seal};

    #[test]
    fn golden_entry_that_no_flipped_byte_passes() {
        let name =
            BlockRef::decode(&field::array(&field::encode(&[0x0542_0200_0000_0001_u64, 7, 9]), 0))
                .unwrap();
        let entry = PieceEntry {
            name,
            seal: Seal { length: 0x8_0000, crc: 0x1122_3344 },
            crc: 0x5566_7788,
        };
        let cells: Vec<_> = SlotIndex(3).cells(128 << 10, 512 << 10).collect();
        let bytes = entry.encode(cells[1]);
        let hex: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        expect!["010000000002420507000000000000000900000000000000000008004433221188776655bea8e1d3000000000000000000000000000000000000000000000000"].assert_eq(&hex.concat());
        assert_eq!(PieceEntry::decode(cells[1], &bytes), Some(entry));
        assert_eq!(PieceEntry::decode(cells[2], &bytes), None);
        for at in 0..ENTRY_LEN {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!(PieceEntry::decode(cells[1], &flipped), None, "byte {at}");
        }
    }
}
