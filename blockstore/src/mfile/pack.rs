//! Moves short blocks into [cells](super::cells).
//!
//! A move is like a `put` of the same content: the old slot is freed only when the new copy is durable.

use super::slot::SlotIndex;
use super::tables::clear_directory;
use super::{Mfile, cells, padding};
use crate::{BlockRef, BlockState, Error, Seal};

impl Mfile {
    /// Moves a block if it is still short and has a slot of its own. Returns `false` if there is no space for that.
    pub(super) fn pack_block(&self, block: BlockRef) -> Result<bool, Error> {
        let (slot, seal) = {
            let mut state = self.wait_until_unlocked(block)?;
            let entry = state.index.get(block).filter(|_| state.index.short.contains(&block));
            let Some((slot, BlockState::Sealed(seal))) = entry.map(|it| (it.slot, it.state)) else {
                return Ok(true);
            };
            state.index.lock(block);
            (slot, seal)
        };
        let mut data = vec![0; seal.length as usize];
        if self.data.read_at(self.position(slot, 0), &mut data).is_err() || Seal::of(&data) != seal
        {
            tracing::warn!(%block, "a damaged copy keeps its slot until it is repaired");
            self.finish(|index| {
                index.short.remove(&block);
                index.unlock(block);
            });
            return Ok(true);
        }
        let size = cells::size_for(seal.length, self.geometry.block_size);
        let cell = match size.map_or(Ok(None), |size| self.take_cell(size)) {
            Ok(Some(cell)) => cell,
            other => {
                self.finish(|index| index.unlock(block));
                return other.map(|_| false);
            }
        };
        self.replace(block, cell, &data).map(|()| true)
    }

    /// Takes a free cell, or divides another slot.
    pub(super) fn take_cell(&self, size: u32) -> Result<Option<SlotIndex>, Error> {
        if let Some(cell) = self.lock().index.take_cell(size) {
            return Ok(Some(cell));
        }
        let Some(slot) = self.lock().index.take_slot() else { return Ok(None) };
        // The empty directory must be durable before the slot is marked as shared, like a block's data before its seal.
        let data = (&*self.data, &*self.data_path, self.geometry.block_size);
        let cleared = clear_directory(data, &self.pieces, slot.index, size);
        cleared.inspect_err(|_| self.lock().index.free_slot(slot.index))?;
        Ok(self.lock().index.share(slot.index, size))
    }

    /// Writes the new copy of a locked block, and unlocks it.
    pub(super) fn replace(
        &self,
        block: BlockRef,
        slot: SlotIndex,
        data: &[u8],
    ) -> Result<(), Error> {
        let seal = Seal::of(data);
        // The slot may be free because it has an unreadable sector. Only a whole page can be written over that.
        let zeros = padding(0, false, 0..seal.length, self.geometry.block_size);
        let written =
            self.data.write_direct_padded_at(self.position(slot, 0), data, zeros as usize);
        self.finish(|index| match written {
            Ok(()) => index.replaced(block, slot, seal),
            Err(_) => index.not_replaced(block, slot),
        });
        written.map_err(Error::io("write", &self.data_path))
    }
}
