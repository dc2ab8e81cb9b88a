//! Stores [pieces](crate::Piece) in [cells](super::cells) of a half or a quarter slot.
//!
//! A slot is freed with its last piece. Pieces are deleted in any order, so the remaining ones are moved together.

use super::Mfile;
use super::index::FreeSlot;
use super::slot::{PieceEntry, SlotIndex};
use crate::store::checked_piece_size;
use crate::{BlockRef, BlockStore, Error, Seal};

impl Mfile {
    pub(super) fn store_piece(&self, name: BlockRef, seal: Seal, data: &[u8]) -> Result<(), Error> {
        let size = checked_piece_size(name, seal, data, self.geometry.block_size)?;
        let cell = loop {
            match self.take_cell(size)? {
                Some(cell) => break cell,
                None if self.lock().index.will_free_slots() => self.write_back()?,
                None => return Err(Error::Full { capacity: self.geometry.capacity_blocks }),
            }
        };
        self.wait_until_unlocked(name)?
            .index
            .lock_for_put(name, FreeSlot { index: cell, is_new: false });
        self.write_piece(cell, PieceEntry { name, seal, crc: crc32fast::hash(data) }, data)
    }

    /// Moves up to `limit` pieces into the gaps between others.
    pub(super) fn pack_pieces(&self, limit: usize) -> Result<(), Error> {
        let cells = self.lock().index.loose_pieces(limit);
        cells.into_iter().try_for_each(|cell| self.move_piece(cell))
    }

    fn move_piece(&self, from: SlotIndex) -> Result<(), Error> {
        // A lost sector of the table must not stop the other moves.
        let Ok(Some(entry)) = self.pieces.read(from) else { return Ok(()) };
        let to = {
            let index = &mut self.wait_until_unlocked(entry.name)?.index;
            if index.piece_entry(entry.name) != Some((from, entry)) {
                return Ok(());
            }
            let Some(to) = index.take_cell_before(from) else { return Ok(()) };
            index.lock(entry.name);
            to
        };
        // A corrupt piece keeps its old checksum, so the corruption is still detected after the move.
        let mut data = vec![0; from.cell_size() as usize];
        if let Err(error) = self.data.read_direct_at(self.position(from, 0), &mut data) {
            tracing::warn!(piece = %entry.name, %error, "an unreadable piece keeps its cell until it is repaired");
            self.finish(|index| index.not_replaced(entry.name, to));
            return Ok(());
        }
        self.write_piece(to, entry, &data)
    }

    /// Writes a locked piece, and unlocks it.
    fn write_piece(&self, cell: SlotIndex, entry: PieceEntry, data: &[u8]) -> Result<(), Error> {
        let written = self.data.write_direct_at(self.position(cell, 0), data);
        self.finish(|index| match written {
            Ok(()) => index.replaced_piece(cell, entry),
            Err(_) => index.not_replaced(entry.name, cell),
        });
        written.map_err(Error::io("write", &self.data_path))
    }
}
