//! A block store in memory, for tests and for peers that need no durability. Its blocks are lost
//! when the process ends, so they are never unsettled. A piece counts as a whole block.

use std::collections::BTreeMap;
use std::ops::Bound;

use parking_lot::{Mutex, MutexGuard};

use crate::store::{
    check_append, check_crc, check_seal, checked_end, checked_piece_size, readable,
};
use crate::{BlockRef, BlockState, BlockStore, Error, Geometry, Seal};

/// A block store in memory.
pub struct Temp {
    geometry: Geometry,
    blocks: Mutex<BTreeMap<BlockRef, Block>>,
}

struct Block {
    data: Vec<u8>,
    seal: Option<Seal>,
}

impl Block {
    fn state(&self) -> BlockState {
        match self.seal {
            Some(seal) => BlockState::Sealed(seal),
            #[expect(clippy::cast_possible_truncation, reason = "at most the block size")]
            None => BlockState::Open { length: self.data.len() as u32 },
        }
    }
}

impl Temp {
    /// Creates an empty store.
    pub fn new(geometry: Geometry) -> Self {
        Self { geometry, blocks: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<BlockRef, Block>> {
        self.blocks.lock()
    }

    fn insert(&self, block: BlockRef, seal: Seal, data: &[u8]) -> Result<(), Error> {
        let mut blocks = self.lock();
        if !blocks.contains_key(&block) {
            self.check_room(blocks.len())?;
        }
        blocks.insert(block, Block { data: data.to_vec(), seal: Some(seal) });
        Ok(())
    }

    fn check_room(&self, used: usize) -> Result<(), Error> {
        let capacity = self.geometry.capacity_blocks;
        if (used as u64) < capacity { Ok(()) } else { Err(Error::Full { capacity }) }
    }
}

impl BlockStore for Temp {
    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn used_blocks(&self) -> u64 {
        self.lock().len() as u64
    }

    fn append_checked(
        &self,
        block: BlockRef,
        offset: u32,
        data: &[u8],
        _crc: u32,
        _past_cache: bool,
    ) -> Result<(), Error> {
        checked_end(block, offset, data.len(), self.geometry.block_size)?;
        let mut blocks = self.lock();
        match blocks.get_mut(&block) {
            Some(stored) => {
                check_append(block, stored.state(), offset)?;
                stored.data.extend_from_slice(data);
            }
            None if offset != 0 => return Err(Error::NoSuchBlock { block }),
            None => {
                self.check_room(blocks.len())?;
                blocks.insert(block, Block { data: data.to_vec(), seal: None });
            }
        }
        Ok(())
    }

    fn read(&self, block: BlockRef, offset: u32, buffer: &mut [u8]) -> Result<(), Error> {
        let blocks = self.lock();
        let stored = blocks.get(&block).ok_or(Error::NoSuchBlock { block })?;
        let length = readable(block, stored.state(), self.geometry.block_size);
        let start = offset as usize;
        match stored.data.get(start..start + buffer.len()) {
            Some(bytes) => buffer.copy_from_slice(bytes),
            None => {
                let end = u64::from(offset) + buffer.len() as u64;
                return Err(Error::TooShort { block, length, end });
            }
        }
        Ok(())
    }

    fn read_cached(&self, block: BlockRef, offset: u32, buffer: &mut [u8]) -> Result<bool, Error> {
        self.read(block, offset, buffer).map(|()| true)
    }

    fn sync(&self) -> Result<(), Error> {
        Ok(())
    }

    fn seal(&self, block: BlockRef, seal: Seal) -> Result<(), Error> {
        let mut blocks = self.lock();
        let stored = blocks.get_mut(&block).ok_or(Error::NoSuchBlock { block })?;
        if check_seal(block, stored.state(), seal, self.geometry.block_size)? {
            return Ok(());
        }
        check_crc(block, seal.crc, crc32fast::hash(&stored.data[..seal.length as usize]))?;
        stored.data.truncate(seal.length as usize);
        stored.seal = Some(seal);
        Ok(())
    }

    fn put(&self, block: BlockRef, data: &[u8]) -> Result<(), Error> {
        checked_end(block, 0, data.len(), self.geometry.block_size)?;
        self.insert(block, Seal::of(data), data)
    }

    fn put_piece(&self, name: BlockRef, seal: Seal, data: &[u8]) -> Result<(), Error> {
        checked_piece_size(name, seal, data, self.geometry.block_size)?;
        self.insert(name, seal, data)
    }

    fn content_seal(&self, name: BlockRef) -> Option<Seal> {
        self.lock().get(&name).and_then(|stored| stored.seal.map(|_| Seal::of(&stored.data)))
    }

    fn state(&self, block: BlockRef) -> Option<BlockState> {
        self.lock().get(&block).map(Block::state)
    }

    fn delete(&self, block: BlockRef) -> Result<bool, Error> {
        Ok(self.lock().remove(&block).is_some())
    }

    fn list(&self, after: Option<BlockRef>, limit: usize) -> Vec<(BlockRef, BlockState)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let blocks = self.lock();
        let found = blocks.range((start, Bound::Unbounded)).take(limit);
        found.map(|(&block, stored)| (block, stored.state())).collect()
    }
}
