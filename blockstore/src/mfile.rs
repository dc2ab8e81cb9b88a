//! A block store in a preallocated file.
//!
//! Files in the data directory:
//!
//! | file                     | content                                                         |
//! |--------------------------|-----------------------------------------------------------------|
//! | `block/data-current.blk` | one preallocated slot per block, and then the [`intent_log`]    |
//! | `block/map-current.blk`  | 24 bytes per slot: its [`BlockRef`] (960 KiB for 20 GiB of data)|
//! | `block/seal-current.blk` | 16 bytes per slot: state, length and checksum                   |
//! | `block/piece-current.blk`| 256 bytes per slot, once there are pieces: see [`piece_table`]  |
//! | `block/superblock`       | block size, capacity and owner of the other files               |
//! | `block/lost-names`       | exists if an entry of the intent log was ever damaged           |
//!
//! [`slot`] describes the two tables, [`superblock`] the superblock. The tables are read when the store
//! is opened, and [`sync`] says when they are written. Short blocks can share a slot ([`cells`]).

use std::borrow::Cow;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::ScrubPosition;
use crate::disk::DiskFile;
use crate::store::{LARGE_TRANSFER, check_append, check_crc, check_seal, checked_end, readable};
use crate::superblock::StoreFormat;
use crate::{
    BlockRef, BlockState, BlockStore, ByteRange, DirectFile, Error, Extent, Geometry, PeerIdentity,
    Seal, joined_crc,
};

mod blocks;
mod cells;
mod changes;
mod commit;
mod files;
mod index;
mod intent;
mod intent_log;
mod pack;
mod piece_table;
mod pieces;
mod recover;
mod slot;
mod sync;
mod tables;

use blocks::Entry;
use commit::GroupCommit;
use index::{FreeSlot, Index};
use intent_log::IntentLog;
use piece_table::PieceTable;
use recover::{Content, checksum, has_lost_names, recover, replay_log};
use slot::SlotIndex;
use tables::Tables;

/// The size of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MfileOptions {
    /// Bytes in a block: a power of two from 512 to 2^30. It must be the block size of the cluster.
    pub block_size: u32,
    /// Bytes for blocks, without the tables. Rounded down to whole blocks.
    pub capacity_bytes: u64,
}

/// A block store in a preallocated file.
pub struct Mfile {
    geometry: Geometry,
    data: Box<dyn DiskFile>,
    data_path: PathBuf,
    tables: Mutex<Tables>,
    pieces: PieceTable,
    log: OnceLock<IntentLog>,
    state: Mutex<StoreState>,
    /// Notified when a block is unlocked.
    unlocked: Condvar,
    commit: GroupCommit,
    may_hide_blocks: bool,
    first_stamp: u64,
    /// Keeps the lock on the data directory.
    identity: Arc<PeerIdentity>,
}

struct StoreState {
    index: Index,
    poisoned: bool,
    /// Number of callers that wait for a block to be unlocked.
    waiting: usize,
}

impl Mfile {
    /// The block size of the store in a data directory. `None` if there is no store yet, or if it
    /// has lost its superblock.
    pub fn block_size_of(identity: &PeerIdentity) -> Result<Option<u32>, Error> {
        files::block_size_of(identity)
    }

    /// The capacity in bytes of the store in a data directory. `None` if there is no store yet.
    pub fn size_of(identity: &PeerIdentity) -> Result<Option<u64>, Error> {
        files::size_of(identity)
    }

    /// Frees what [`reserve`](Self::reserve) has reserved, unless a store uses it.
    pub fn release(identity: &PeerIdentity) -> Result<(), Error> {
        files::release(identity)
    }

    /// Reserves the space of a store that does not exist yet. [`open`](Self::open) uses it.
    pub fn reserve(identity: &PeerIdentity, capacity_bytes: u64) -> Result<(), Error> {
        files::reserve(identity, capacity_bytes)
    }

    /// Opens the store of a data directory. Creates or grows it if necessary.
    ///
    /// Fails without changing any block if the files are damaged, belong to another program or peer,
    /// or have another block size, or if the store would have to shrink.
    pub fn open(identity: Arc<PeerIdentity>, options: MfileOptions) -> Result<Self, Error> {
        let mut files = files::open(&identity, options)?;
        let pieces = PieceTable::open(&identity)?;
        let has_log = files.format >= StoreFormat::IntentLog;
        let mut log = has_log.then(|| replay_log(&identity, &files, &pieces)).transpose()?;
        if let Some(grown) = files::resize(&identity, &files, options)? {
            files = grown;
            log = None;
        }
        let Content { mut index, may_hide_blocks } = recover(&files, &pieces)?;
        index.records_synced_lengths = files.format >= StoreFormat::SyncedLengths;
        // Read-ahead is useless: the next slot may belong to any volume, and its readers may use another peer.
        files.data.disable_read_ahead();
        Ok(Self {
            geometry: files.geometry,
            log: log.map(OnceLock::from).unwrap_or_default(),
            data: files.data,
            data_path: files.data_path,
            tables: Mutex::new(files.tables),
            pieces,
            state: Mutex::new(StoreState { index, poisoned: false, waiting: 0 }),
            unlocked: Condvar::new(),
            commit: GroupCommit::default(),
            may_hide_blocks: may_hide_blocks || has_lost_names(&identity)?,
            first_stamp: crate::stamp::load(&identity)?,
            identity,
        })
    }

    /// The offset of a block in the data file, for tests that corrupt it.
    #[cfg(any(test, feature = "sim"))]
    pub fn place_of(&self, block: BlockRef) -> Option<u64> {
        self.lock().index.get(block).map(|entry| self.position(entry.slot, 0))
    }

    fn lock(&self) -> MutexGuard<'_, StoreState> {
        // The state is consistent even after a panic, because nothing panics between related
        // changes.
        self.state.lock()
    }

    /// Locks the state once `block` is not locked by another caller. Fails if the store is
    /// poisoned.
    fn wait_until_unlocked(&self, block: BlockRef) -> Result<MutexGuard<'_, StoreState>, Error> {
        let mut state = self.lock();
        while state.index.is_locked(block) {
            state.waiting += 1;
            self.unlocked.wait(&mut state);
            state.waiting -= 1;
        }
        if state.poisoned { Err(self.poisoned()) } else { Ok(state) }
    }

    /// Applies `change`, which unlocks a block, and wakes the callers that wait for it.
    fn finish(&self, change: impl FnOnce(&mut Index)) {
        let mut state = self.lock();
        change(&mut state.index);
        if 0 < state.waiting {
            self.unlocked.notify_all();
        }
    }

    fn poisoned(&self) -> Error {
        Error::Poisoned { path: self.data_path.clone() }
    }

    fn position(&self, slot: SlotIndex, offset: u32) -> u64 {
        slot.start(self.geometry.block_size) + u64::from(offset)
    }

    /// Locks `block` for an append at `offset`. Creates it if necessary.
    fn lock_for_append(&self, block: BlockRef, offset: u32) -> Result<Entry, Error> {
        loop {
            let mut state = self.wait_until_unlocked(block)?;
            if let Some(entry) = state.index.get(block) {
                check_append(block, entry.state, offset)?;
                state.index.lock(block);
                return Ok(entry);
            }
            if offset != 0 {
                return Err(Error::NoSuchBlock { block });
            }
            if let Some(slot) = self.take_slot(&mut state)? {
                return Ok(state.index.create(block, slot));
            }
            drop(state);
            self.write_back()?;
        }
    }

    /// Takes a free slot. Returns `None` if the next write-back will free some.
    fn take_slot(&self, state: &mut StoreState) -> Result<Option<FreeSlot>, Error> {
        match state.index.take_slot() {
            None if !state.index.will_free_slots() => {
                Err(Error::Full { capacity: self.geometry.capacity_blocks })
            }
            slot => Ok(slot),
        }
    }

    /// Calls `read` with the position of the data. Repeats it if the block moved in the meantime.
    /// Returns the result of `read`: whether it read the data.
    fn read_with(
        &self,
        block: BlockRef,
        offset: u32,
        length: usize,
        mut read: impl FnMut(u64) -> io::Result<bool>,
    ) -> Result<bool, Error> {
        let missing = Error::NoSuchBlock { block };
        let Some(mut entry) = self.lock().index.get(block) else {
            return Err(missing);
        };
        loop {
            let end = u64::from(offset) + length as u64;
            let available = readable(block, entry.state, self.geometry.block_size);
            if u64::from(available) < end {
                return Err(Error::TooShort { block, length: available, end });
            }
            let done = read(self.position(entry.slot, offset));
            // The block may have been deleted or replaced in the meantime, and its slot reused.
            // Then these are the bytes of another block.
            match self.lock().index.get(block) {
                Some(current) if current.stamp == entry.stamp => {
                    return done.map_err(Error::io("read", &self.data_path));
                }
                Some(current) => entry = current,
                None => return Err(missing),
            }
        }
    }
}

/// The unit of the page cache. To write a part of a page, the kernel reads the rest first
/// (`__block_write_begin_int` in `fs/buffer.c`).
const PAGE: u32 = 4 << 10;

/// `data` with this many zeros after it.
fn padded(data: &[u8], zeros: u32) -> Cow<'_, [u8]> {
    if zeros == 0 {
        return data.into();
    }
    let end = data.len() + zeros as usize;
    let mut padded = Vec::with_capacity(end);
    padded.extend_from_slice(data);
    padded.resize(end, 0);
    padded.into()
}

/// Writes `data` followed by zeros. For large data, a second write costs less than copying it.
fn write_padded(
    file: &dyn DiskFile,
    position: u64,
    data: &[u8],
    zeros: u32,
    is_direct: bool,
) -> io::Result<()> {
    if data.len() < LARGE_TRANSFER {
        return file.write_at(position, &padded(data, zeros));
    }
    let (pages, rest) = data.split_at(data.len() - (PAGE.saturating_sub(zeros) % PAGE) as usize);
    if is_direct { file.write_direct_at(position, pages) } else { file.write_at(position, pages) }?;
    file.write_at(position + pages.len() as u64, &padded(rest, zeros))
}

/// How many zeros to write after an append of `range`, in a slot that this block has written up to
/// `written`.
///
/// Appends are padded to a full page, because the kernel would have to read a partial page first.
/// Small appends to a new slot are padded further: the first write to preallocated space makes the
/// file system commit metadata in the next sync, which costs as much as the sync itself. The
/// padding lets the next appends avoid that. Large appends are not padded further, as it would only
/// add data to write.
fn padding(written: u32, in_new_slot: bool, range: Range<u32>, block_size: u32) -> u32 {
    const SMALL: u32 = 16 << 10;
    const AHEAD: u32 = 128 << 10;
    if range.end <= written {
        return 0;
    }
    let is_small = range.end - range.start <= SMALL;
    let step = if in_new_slot && is_small { AHEAD } else { PAGE };
    range.end.next_multiple_of(step).min(block_size) - range.end
}

impl BlockStore for Mfile {
    fn saved_scrub(&self) -> Option<ScrubPosition> {
        ScrubPosition::load(&self.identity)
    }

    fn save_scrub(&self, position: &ScrubPosition) -> Result<(), Error> {
        position.save(&self.identity)
    }

    fn saved_damage(&self) -> Vec<BlockRef> {
        crate::damage::load(&self.identity)
    }

    fn save_damage(&self, names: &[BlockRef]) -> Result<(), Error> {
        crate::damage::save(&self.identity, names)
    }

    fn first_stamp(&self) -> u64 {
        self.first_stamp
    }

    fn save_stamp(&self, stamp: u64) -> Result<(), Error> {
        crate::stamp::save(&self.identity, stamp)
    }

    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn used_blocks(&self) -> u64 {
        self.lock().index.used_slots()
    }

    fn stored_blocks(&self) -> u64 {
        self.lock().index.len()
    }

    fn short_blocks(&self) -> usize {
        /// Counting more pieces would hold the lock for too long.
        const LOOSE_MAX: usize = 1024;
        let index = &self.lock().index;
        index.short.len() + index.loose_pieces(LOOSE_MAX).len()
    }

    fn pack(&self, limit: usize) -> Result<(), Error> {
        let blocks: Vec<_> = self.lock().index.short.iter().take(limit).copied().collect();
        for block in blocks {
            if !self.pack_block(block)? {
                break;
            }
        }
        self.pack_pieces(limit)
    }

    fn may_hide_blocks(&self) -> bool {
        self.may_hide_blocks
    }

    fn append_checked(
        &self,
        block: BlockRef,
        offset: u32,
        data: &[u8],
        crc: u32,
        past_cache: bool,
    ) -> Result<(), Error> {
        let is_direct = past_cache && LARGE_TRANSFER <= data.len();
        let length = checked_end(block, offset, data.len(), self.geometry.block_size)?;
        let entry = self.lock_for_append(block, offset)?;
        let crc = joined_crc(entry.crc, crc, data.len());
        let block_size = self.geometry.block_size;
        let padding = padding(entry.written, entry.in_new_slot, offset..length, block_size);
        let file = &*self.data;
        let position = self.position(entry.slot, offset);
        let is_last = block_size - length < 2 * PAGE;
        let written = match (is_direct, is_last) {
            (true, true) => file.write_direct_padded_at(position, data, padding as usize),
            // The next append continues the last page, so that must be in the cache.
            _ => write_padded(file, position, data, padding, is_direct),
        };
        self.finish(|index| match written {
            Ok(()) => index.appended(block, length, crc, length + padding),
            Err(_) => index.unlock(block),
        });
        written.map_err(Error::io("write", &self.data_path))
    }

    fn read(&self, block: BlockRef, offset: u32, buffer: &mut [u8]) -> Result<(), Error> {
        self.read_with(block, offset, buffer.len(), |position| {
            self.data.read_at(position, buffer).map(|()| true)
        })?;
        Ok(())
    }

    fn for_direct_reads(&self) -> io::Result<DirectFile> {
        self.data.for_direct_reads()
    }

    fn extent(&self, block: BlockRef, ByteRange { offset, length }: ByteRange) -> Option<Extent> {
        let Entry { slot, state, stamp, .. } = self.lock().index.get(block)?;
        let is_there = state != BlockState::Unsettled
            && offset.checked_add(length)? <= readable(block, state, self.geometry.block_size);
        is_there.then(|| Extent { position: self.position(slot, offset), length, stamp })
    }

    fn prefetch(&self, block: BlockRef, range: Range<u32>) {
        let Some(Entry { slot, state, .. }) = self.lock().index.get(block) else { return };
        let end = range.end.min(readable(block, state, self.geometry.block_size));
        self.data.prefetch(self.position(slot, range.start.min(end))..self.position(slot, end));
    }

    fn read_cached(&self, block: BlockRef, offset: u32, buffer: &mut [u8]) -> Result<bool, Error> {
        self.read_with(block, offset, buffer.len(), |position| {
            self.data.read_cached_at(position, buffer)
        })
    }

    fn read_from_disk(&self, block: BlockRef, buffer: &mut [u8]) -> Result<(), Error> {
        self.read_with(block, 0, buffer.len(), |position| {
            self.data.read_from_disk(position, buffer).map(|()| true)
        })
        .map(drop)
    }

    fn sync(&self) -> Result<(), Error> {
        self.join_sync(self.next_sync())
    }

    fn next_sync(&self) -> u64 {
        self.commit.next()
    }

    fn sync_through(&self, number: u64) -> Result<(), Error> {
        self.join_sync(number)
    }

    fn start_intent_log(&self) -> Result<(), Error> {
        self.add_log()
    }

    fn record_synced_lengths(&self) -> Result<(), Error> {
        self.add_synced_lengths()
    }

    fn synced_length(&self, block: BlockRef) -> Option<u32> {
        let entry = self.lock().index.get(block)?;
        // A lost entry of the intent log may have had a greater length.
        entry.synced.filter(|_| entry.state == BlockState::Unsettled && !self.may_hide_blocks)
    }

    fn write_back(&self) -> Result<(), Error> {
        self.sync()?;
        self.empty_log(&self.tables.lock())
    }

    fn is_write_back_due(&self) -> bool {
        self.log.get().is_some_and(IntentLog::is_half_full)
    }

    fn check_files(&self) -> Result<(), Error> {
        let checked = files::check(&self.identity, &*self.data, self.pieces.is_open());
        // An operator may rescue the open file by copying it, so it must stay consistent with the other files.
        self.lock().poisoned |= checked.as_ref().is_err_and(|error| error.lost_file().is_some());
        checked
    }

    fn check_reads(&self) -> Result<(), Error> {
        /// The number of slots whose reads must fail before the disk counts as unreadable.
        const READ_CHECKS: u64 = 8;
        // Only written slots are read: for the others, the file system returns zeros without reading the disk.
        let written = self.lock().index.written_slots();
        // In a nearly empty store, a few bad sectors could make all checks fail.
        if written < READ_CHECKS {
            return Ok(());
        }
        let mut sector = [0; 512];
        let mut read = Ok(());
        for place in 0..READ_CHECKS {
            let slot = SlotIndex(place * written / READ_CHECKS);
            read = self.data.read_from_disk(self.position(slot, 0), &mut sector);
            if read.is_ok() {
                break;
            }
        }
        read.map_err(Error::io("read", &self.data_path))
    }

    fn force_next_sync(&self) {
        self.lock().index.sync_data();
    }

    fn seal(&self, block: BlockRef, seal: Seal) -> Result<(), Error> {
        let slot = {
            let mut state = self.wait_until_unlocked(block)?;
            let entry = state.index.get(block).ok_or(Error::NoSuchBlock { block })?;
            if check_seal(block, entry.state, seal, self.geometry.block_size)? {
                return Ok(());
            }
            if entry.state == (BlockState::Open { length: seal.length }) {
                // The checksum is known from the appends, so the data need not be read.
                check_crc(block, seal.crc, entry.crc)?;
                state.index.sealed(block, seal);
                return Ok(());
            }
            state.index.lock(block);
            entry.slot
        };
        let checked = checksum(&*self.data, self.geometry, slot, seal.length)
            .map_err(Error::io("read", &self.data_path))
            .and_then(|found| check_crc(block, seal.crc, found));
        self.finish(|index| match checked {
            Ok(()) => index.sealed(block, seal),
            Err(_) => index.unlock(block),
        });
        checked
    }

    fn put(&self, block: BlockRef, data: &[u8]) -> Result<(), Error> {
        checked_end(block, 0, data.len(), self.geometry.block_size)?;
        let slot = loop {
            let mut state = self.wait_until_unlocked(block)?;
            let Some(slot) = self.take_slot(&mut state)? else {
                drop(state);
                self.write_back()?;
                continue;
            };
            state.index.lock_for_put(block, slot);
            break slot.index;
        };
        self.replace(block, slot, data)
    }

    fn put_piece(&self, name: BlockRef, seal: Seal, data: &[u8]) -> Result<(), Error> {
        self.store_piece(name, seal, data)
    }

    fn content_seal(&self, name: BlockRef) -> Option<Seal> {
        let index = &self.lock().index;
        index.get(name).and_then(|entry| index.content_seal(entry.slot, entry.state))
    }

    fn state(&self, block: BlockRef) -> Option<BlockState> {
        self.lock().index.get(block).map(|entry| entry.state)
    }

    fn delete(&self, block: BlockRef) -> Result<bool, Error> {
        Ok(self.wait_until_unlocked(block)?.index.delete(block))
    }

    fn list(&self, after: Option<BlockRef>, limit: usize) -> Vec<(BlockRef, BlockState)> {
        self.lock().index.list(after, limit)
    }
}

#[cfg(test)]
mod tests;
