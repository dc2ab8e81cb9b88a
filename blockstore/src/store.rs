//! The interface of block stores on one node.
//!
//! A block is *open* while its volume's writer appends to it, and *sealed* once its length and
//! checksum are fixed. Sealed blocks never change. All methods may be called from any thread, but
//! only one caller at a time may append to a block.

use std::io;
use std::ops::Range;

use crate::{BlockRef, DirectFile, Error, Extent};

/// A range of a block, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteRange {
    pub offset: u32,
    pub length: u32,
}

/// The size of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    /// Bytes in a block.
    pub block_size: u32,
    /// Number of blocks that the store can hold.
    pub capacity_blocks: u64,
}

/// The length and checksum of a sealed block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seal {
    /// Length in bytes, at most the block size.
    pub length: u32,
    /// CRC-32 (IEEE) of the content.
    pub crc: u32,
}

/// The state of a stored block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockState {
    /// The block can be appended to and has `length` bytes.
    Open { length: u32 },
    /// The block was open when the store last stopped, so its length is unknown. It can be read up
    /// to the block size, but not appended to. Sealing or replacing it settles it.
    Unsettled,
    /// The block is complete.
    Sealed(Seal),
}

impl BlockState {
    /// The seal, if the block is complete.
    pub fn seal(self) -> Option<Seal> {
        if let Self::Sealed(seal) = self { Some(seal) } else { None }
    }
}

impl Seal {
    /// Computes the seal of a block's content.
    ///
    /// # Panics
    /// If the content is 4 GiB or longer. No block is.
    pub fn of(content: &[u8]) -> Self {
        assert!(content.len() <= u32::MAX as usize, "a block of {} bytes", content.len());
        #[expect(clippy::cast_possible_truncation, reason = "checked in the line above")]
        let length = content.len() as u32;
        Self { length, crc: crc32fast::hash(content) }
    }
}

/// The size in bytes from which direct I/O is worthwhile, e.g. in [`BlockStore::append_checked`].
pub const LARGE_TRANSFER: usize = 256 << 10;

/// A block store.
pub trait BlockStore: Send + Sync + 'static {
    /// The size of the store.
    fn geometry(&self) -> Geometry;

    /// The space in use, in whole blocks.
    fn used_blocks(&self) -> u64;

    /// Number of stored blocks. Short ones may share their space.
    fn stored_blocks(&self) -> u64 {
        self.used_blocks()
    }

    /// Number of blocks that [`pack`](Self::pack) would move.
    fn short_blocks(&self) -> usize {
        0
    }

    /// Lets up to `limit` short, sealed blocks share their space, and closes gaps between pieces. The space is free
    /// after the next [`sync`](Self::sync).
    /// Versions before feature level 7 do not find these blocks.
    fn pack(&self, limit: usize) -> Result<(), Error> {
        let _ = limit;
        Ok(())
    }

    /// Whether the names of stored blocks were damaged when the store was opened. Then a block that
    /// seems to be missing may have been stored here.
    fn may_hide_blocks(&self) -> bool {
        false
    }

    /// Appends `data` to `block`, which is created if it does not exist. `offset` must be its
    /// current length. The data is durable after the next [`sync`](Self::sync).
    ///
    /// Fails if the offset is wrong, the block is sealed or unsettled or would exceed the block
    /// size, the store is full, or the disk fails.
    fn append(&self, block: BlockRef, offset: u32, data: &[u8]) -> Result<(), Error> {
        self.append_checked(block, offset, data, crc32fast::hash(data), false)
    }

    /// Like [`append`](Self::append), for data whose CRC-32 is known. `past_cache` says that the data is unlikely to be
    /// read here soon. Large appends then bypass the page cache where possible, and wait for the disk.
    fn append_checked(
        &self,
        block: BlockRef,
        offset: u32,
        data: &[u8],
        crc: u32,
        past_cache: bool,
    ) -> Result<(), Error>;

    /// Fills `buffer` from `offset` of `block`.
    ///
    /// Fails if the block does not exist or is too short. An unsettled block can be read up to the
    /// block size.
    fn read(&self, block: BlockRef, offset: u32, buffer: &mut [u8]) -> Result<(), Error>;

    /// Like [`read`](Self::read), but only if it does not have to wait for the disk. Otherwise it
    /// returns `false`, and the content of the buffer is undefined. For callers that must not
    /// block.
    fn read_cached(&self, block: BlockRef, offset: u32, buffer: &mut [u8]) -> Result<bool, Error> {
        let _ = (block, offset, buffer);
        Ok(false)
    }

    /// Opens the data for [`ReadRing`](crate::ReadRing)s. The error says why that is not possible.
    fn for_direct_reads(&self) -> io::Result<DirectFile> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "the store is not on a disk"))
    }

    /// Where a range of an open or sealed block is in that file. `None` if it has no such range.
    fn extent(&self, _: BlockRef, _: ByteRange) -> Option<Extent> {
        None
    }

    /// Starts to read a range of `block` into the cache, as far as it exists.
    fn prefetch(&self, block: BlockRef, range: Range<u32>) {
        let _ = (block, range);
    }

    /// Reads the start of `block` from the disk, bypassing the cache. Unsynced data may still come from the cache.
    fn read_from_disk(&self, block: BlockRef, buffer: &mut [u8]) -> Result<(), Error> {
        self.read(block, 0, buffer)
    }

    /// Makes all earlier appends, seals, puts and deletes durable. Blocks the calling thread.
    /// Concurrent callers share one sync. After an error the store accepts no more changes, and all
    /// later syncs fail.
    fn sync(&self) -> Result<(), Error>;

    /// The number of the next sync, which will cover all changes so far.
    fn next_sync(&self) -> u64 {
        0
    }

    /// Like [`sync`](Self::sync), but only for the changes that this [number](Self::next_sync) covers.
    fn sync_through(&self, _number: u64) -> Result<(), Error> {
        self.sync()
    }

    /// Starts the intent log, with which a [`sync`](Self::sync) waits for the disk only once.
    /// Versions before feature level 10 cannot open the store any more.
    fn start_intent_log(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Starts the intent log, and records [synced lengths](Self::synced_length) from now on. Versions before feature
    /// level 11 cannot open the store any more.
    fn record_synced_lengths(&self) -> Result<(), Error> {
        Ok(())
    }

    /// How many bytes of an unsettled block were synced. No crash can have torn these. `None` if it is not known.
    ///
    /// After a power cut, the length may lack what the last completed sync has added, unless a
    /// [write-back](Self::write_back) has followed.
    fn synced_length(&self, _: BlockRef) -> Option<u32> {
        None
    }

    /// Like [`sync`](Self::sync), and also does the work that syncs have put off. Other syncs go on meanwhile. Call it every few
    /// seconds, or a sync has to do that work now and then.
    fn write_back(&self) -> Result<(), Error> {
        self.sync()
    }

    /// Whether so much work was put off that the next [write-back](Self::write_back) should not wait.
    fn is_write_back_due(&self) -> bool {
        false
    }

    /// Fails if files of the store were deleted that cannot be restored. The store then rejects
    /// changes, because a restart would lose them.
    fn check_files(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Fails if the disk cannot be read at all. Single bad sectors do not count.
    fn check_reads(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Makes the next sync use the disk even if there is nothing to make durable.
    fn force_next_sync(&self) {}

    /// Forces a sync that reaches the disk, to check that syncs work.
    fn check_syncs(&self) -> Result<(), Error> {
        self.force_next_sync();
        self.sync()
    }

    /// Truncates the block to `seal.length` and seals it, if the checksum of this part is
    /// `seal.crc`. Repeating the same seal succeeds. The seal is durable after the next
    /// [`sync`](Self::sync).
    fn seal(&self, block: BlockRef, seal: Seal) -> Result<(), Error>;

    /// Stores a complete sealed block. It replaces an existing copy atomically, for readers as well
    /// as in a crash. It is durable after the next [`sync`](Self::sync).
    fn put(&self, block: BlockRef, data: &[u8]) -> Result<(), Error>;

    /// Like [`put`](Self::put), for a [piece](crate::Piece). Its state gets `seal`, the seal of its whole block.
    fn put_piece(&self, name: BlockRef, seal: Seal, data: &[u8]) -> Result<(), Error> {
        let _ = (seal, data);
        Err(Error::WrongForm { block: name })
    }

    /// The length and the checksum of the bytes that a sealed block or a piece should have.
    fn content_seal(&self, name: BlockRef) -> Option<Seal> {
        self.state(name)?.seal()
    }

    /// The state of `block`. `None` if it is not stored.
    fn state(&self, block: BlockRef) -> Option<BlockState>;

    /// Deletes `block`. Returns whether it existed. Durable after the next [`sync`](Self::sync).
    fn delete(&self, block: BlockRef) -> Result<bool, Error>;

    /// Lists up to `limit` blocks in the order of their [`BlockRef`]s, starting after `after`.
    fn list(&self, after: Option<BlockRef>, limit: usize) -> Vec<(BlockRef, BlockState)>;

    /// The position last passed to [`save_scrub`](Self::save_scrub), if the store is persistent.
    fn saved_scrub(&self) -> Option<ScrubPosition> {
        None
    }

    fn save_scrub(&self, _: &ScrubPosition) -> Result<(), Error> {
        Ok(())
    }

    /// The names last passed to [`save_damage`](Self::save_damage), if the store is persistent.
    fn saved_damage(&self) -> Vec<BlockRef> {
        Vec::new()
    }

    fn save_damage(&self, _: &[BlockRef]) -> Result<(), Error> {
        Ok(())
    }

    /// The stamp last passed to [`save_stamp`](Self::save_stamp) before the store was opened, or 0.
    fn first_stamp(&self) -> u64 {
        0
    }

    /// Durably stores the stamp, which shows how recent the content is, if the store is persistent.
    fn save_stamp(&self, _: u64) -> Result<(), Error> {
        Ok(())
    }
}

/// Checks that a block in this state can be appended to at `offset`.
pub(crate) fn check_append(block: BlockRef, state: BlockState, offset: u32) -> Result<(), Error> {
    match state {
        BlockState::Open { length } if length == offset => Ok(()),
        BlockState::Open { length } => Err(Error::Offset { block, length, offset }),
        BlockState::Unsettled => Err(Error::Unsettled { block }),
        BlockState::Sealed(_) => Err(Error::Sealed { block }),
    }
}

/// Checks that a block in this state can get this seal. Returns whether it has it already.
pub(crate) fn check_seal(
    block: BlockRef,
    state: BlockState,
    seal: Seal,
    block_size: u32,
) -> Result<bool, Error> {
    if let BlockState::Sealed(Seal { length, crc }) = state {
        let same = state == BlockState::Sealed(seal);
        return if same { Ok(true) } else { Err(Error::SealConflict { block, length, crc }) };
    }
    let length = readable(block, state, block_size);
    if length < seal.length {
        return Err(Error::TooShort { block, length, end: u64::from(seal.length) });
    }
    Ok(false)
}

/// Number of bytes of a block that can be read.
pub(crate) fn readable(block: BlockRef, state: BlockState, block_size: u32) -> u32 {
    if let Some(piece) = block.piece() {
        return piece.code().piece_size(block_size);
    }
    match state {
        BlockState::Open { length } => length,
        BlockState::Sealed(seal) => seal.length,
        BlockState::Unsettled => block_size,
    }
}

/// The end of a write at `offset`. Fails if it is past the block size, or the name is that of a piece.
pub(crate) fn checked_end(
    block: BlockRef,
    offset: u32,
    length: usize,
    block_size: u32,
) -> Result<u32, Error> {
    if block.piece().is_some() {
        return Err(Error::WrongForm { block });
    }
    let end = u64::from(offset) + length as u64;
    match u32::try_from(end) {
        Ok(end) if end <= block_size => Ok(end),
        _ => Err(Error::TooLong { block, end, block_size }),
    }
}

/// The size of a piece. Fails if `name` is that of a block, or the data or the seal do not fit.
pub(crate) fn checked_piece_size(
    name: BlockRef,
    seal: Seal,
    data: &[u8],
    block_size: u32,
) -> Result<u32, Error> {
    let size = name.piece().map(|piece| piece.code().piece_size(block_size));
    size.filter(|size| *size as usize == data.len() && seal.length <= block_size)
        .ok_or(Error::WrongForm { block: name })
}

pub(crate) fn check_crc(block: BlockRef, expected: u32, found: u32) -> Result<(), Error> {
    if found == expected { Ok(()) } else { Err(Error::Checksum { block, expected, found }) }
}

#[cfg(test)]
pub(crate) mod conformance;

/// The progress of a store's scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubPosition {
    /// The block after which a round begins. With `None`, it begins at the first block.
    pub start: Option<BlockRef>,
    pub last: Option<BlockRef>,
    pub verified: u64,
    pub ended_ms: Option<u64>,
}
