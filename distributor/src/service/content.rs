//! Reads blocks for requests.

use std::cell::Cell;

use bytes::{Bytes, BytesMut};
use torus_blockstore::{BlockRef, BlockState, BlockStore, ByteRange, LARGE_TRANSFER, Seal};

use super::{StoreService, to_refusal};
use crate::Refusal;
use crate::protocol::{BODY_EXTRA, total_length};

/// Reads of at least this many bytes reuse the buffer of the last reply once it was sent, which saves zeroing.
const REUSED_MIN: usize = 128 << 10;

thread_local! {
    static LAST_REPLY: Cell<Bytes> = const { Cell::new(Bytes::new()) };
}

/// Reads `ranges` of an open or sealed copy and concatenates them. `None` if only the page cache may
/// be used and something is not in it.
pub(super) fn read(
    store: &dyn BlockStore,
    block: BlockRef,
    ranges: &[ByteRange],
    only_cached: bool,
) -> Result<Option<Bytes>, Refusal> {
    check_readable(store, block)?;
    read_many(store, ranges.iter().map(|range| (block, range)), only_cached)
}

/// Like [`read`], for ranges of any blocks and without checking their states.
pub(super) fn read_many<'a>(
    store: &dyn BlockStore,
    ranges: impl Iterator<Item = (BlockRef, &'a ByteRange)> + Clone,
    only_cached: bool,
) -> Result<Option<Bytes>, Refusal> {
    let length = total(store, ranges.clone().map(|(_, range)| range))?;
    // Cached reads run on few threads.
    let reuses = only_cached && length >= REUSED_MIN;
    let last = reuses.then(|| LAST_REPLY.take().try_into_mut().ok()).flatten();
    let mut data = last.filter(|it| it.len() >= length).unwrap_or_else(|| BytesMut::zeroed(length));
    let mut rest = &mut data[..];
    for (block, range) in ranges {
        let (part, after) = rest.split_at_mut(range.length as usize);
        let is_read = match only_cached {
            true => store.read_cached(block, range.offset, part),
            false => store.read(block, range.offset, part).map(|()| true),
        };
        if !is_read.map_err(to_refusal)? {
            return Ok(None);
        }
        rest = after;
    }
    let data = data.freeze();
    if reuses {
        LAST_REPLY.set(data.clone());
    }
    Ok(Some(data.slice(..length)))
}

/// The length of all ranges. Fails if they do not fit into a reply.
pub(super) fn total<'a>(
    store: &dyn BlockStore,
    ranges: impl Iterator<Item = &'a ByteRange>,
) -> Result<usize, Refusal> {
    let limit = u64::from(store.geometry().block_size) + u64::from(BODY_EXTRA);
    let length = total_length(ranges);
    usize::try_from(length).ok().filter(|_| length <= limit).ok_or(Refusal::Invalid)
}

pub(super) fn check_readable(store: &dyn BlockStore, block: BlockRef) -> Result<(), Refusal> {
    match store.state(block) {
        None if has_piece(store, block) => Err(Refusal::InPieces),
        None => Err(Refusal::NoSuchBlock),
        Some(BlockState::Unsettled) => Err(Refusal::Unsettled),
        Some(BlockState::Open { .. } | BlockState::Sealed(_)) => Ok(()),
    }
}

fn has_piece(store: &dyn BlockStore, block: BlockRef) -> bool {
    block.parts().skip(1).any(|name| store.state(name).is_some())
}

/// Reads a whole copy for recovery and repair. It may be corrupt. If the block is missing but may
/// have been stored here, the copy is unsettled and empty. Calls `unreadable` if the disk fails to read it.
///
/// A piece is verified, as only this store knows its checksum.
pub(super) fn fetch(
    store: &dyn BlockStore,
    block: BlockRef,
    unreadable: impl FnOnce(),
) -> Result<Option<(BlockState, Bytes)>, Refusal> {
    let Some(state) = store.state(block) else {
        if has_piece(store, block) {
            return Err(Refusal::InPieces);
        }
        return Ok(store.may_hide_blocks().then(|| (BlockState::Unsettled, Bytes::new())));
    };
    if let Some(seal) = block.piece().and_then(|_| store.content_seal(block)) {
        return Ok(Some((state, verify(store, block, seal).inspect_err(|_| unreadable())?)));
    }
    let length = match state {
        BlockState::Open { length } => length,
        BlockState::Unsettled => store.geometry().block_size,
        BlockState::Sealed(seal) => seal.length,
    };
    match read_start(store, block, length, unreadable) {
        Err(Refusal::Disk) => {
            let data = around_lost_sectors(store, block, length).ok_or(Refusal::Disk)?;
            // Report an open copy, whose short records count as damage. An unsettled one would end the log.
            let state =
                if state == BlockState::Unsettled { BlockState::Open { length } } else { state };
            Ok(Some((state, data)))
        }
        read => Ok(Some((state, read?))),
    }
}

/// Reads a copy with zeros in place of its unreadable sectors. `None` if the errors may be transient: each bad sector
/// must fail a second time, and the disk must read another sector after that.
fn around_lost_sectors(store: &dyn BlockStore, block: BlockRef, length: u32) -> Option<Bytes> {
    const SECTOR: usize = 512;
    let mut data = vec![0; length as usize];
    let mut good = None;
    let mut lost = Vec::new();
    for (sector, offset) in data.chunks_mut(SECTOR).zip((0..).step_by(SECTOR)) {
        match store.read(block, offset, sector) {
            Ok(()) => good = Some(offset),
            Err(_) => {
                sector.fill(0);
                lost.push(offset);
            }
        }
    }
    let reads = |offset| store.read(block, offset, &mut [0]).is_ok();
    let is_lasting = !lost.is_empty() && !lost.into_iter().any(reads);
    (is_lasting && reads(good?) && store.check_reads().is_ok()).then(|| data.into())
}

impl StoreService {
    /// Reads through the page cache, as the block's pages are about to be gathered.
    pub(super) fn outline(&self, block: BlockRef) -> Result<Bytes, Refusal> {
        self.client_load.add_requests(1);
        check_readable(&*self.store, block)?;
        let seal = self.store.state(block).and_then(BlockState::seal).ok_or(Refusal::Invalid)?;
        let whole = ByteRange { offset: 0, length: seal.length };
        let data = read(&*self.store, block, &[whole], false);
        let data = data.inspect_err(|it| self.suspect_unreadable(block, it))?.unwrap_or_default();
        if crc32fast::hash(&data) != seal.crc {
            self.suspect(block);
            return Err(Refusal::Corrupt);
        }
        torus_blockstore::outline(&data).ok_or(Refusal::Invalid)
    }
}

/// Reads a sealed block from the disk. Fails if its checksum is wrong.
pub(super) fn verify(
    store: &dyn BlockStore,
    block: BlockRef,
    seal: Seal,
) -> Result<Bytes, Refusal> {
    let mut data = vec![0; seal.length as usize];
    store.read_from_disk(block, &mut data).map_err(to_refusal)?;
    if crc32fast::hash(&data) == seal.crc { Ok(data.into()) } else { Err(Refusal::Corrupt) }
}

/// Reads the first `length` bytes. Calls `unreadable` if the disk fails, even if the page cache still has them.
fn read_start(
    store: &dyn BlockStore,
    block: BlockRef,
    length: u32,
    unreadable: impl FnOnce(),
) -> Result<Bytes, Refusal> {
    let mut data = vec![0; length as usize];
    // A large block is unlikely to be read again, so it need not fill the cache.
    let past_cache = data.len() >= LARGE_TRANSFER;
    let read = match past_cache {
        true => store.read_from_disk(block, &mut data),
        false => store.read(block, 0, &mut data),
    };
    match read.map_err(to_refusal) {
        Err(Refusal::Disk) => {
            unreadable();
            let is_cached = past_cache && store.read(block, 0, &mut data).is_ok();
            is_cached.then(|| data.into()).ok_or(Refusal::Disk)
        }
        read => read.map(|()| data.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use torus_blockstore::SimDisk;

    use super::*;
    use crate::testing::{block, store_on};

    #[test]
    fn a_large_copy_that_the_disk_fails_to_read_comes_from_the_cache() {
        let disk = SimDisk::new(1, 4 << 20);
        let (store, data) = (store_on(&disk, 512 << 10).0, vec![1; LARGE_TRANSFER]);
        store.put(block(1), &data).unwrap();
        store.sync().unwrap();
        disk.fail_read(1);
        let mut is_reported = false;
        let (_, fetched) = fetch(&store, block(1), || is_reported = true).unwrap().unwrap();
        assert!(fetched == data && is_reported);
    }

    #[test]
    fn a_lost_sector_damages_a_copy_and_a_passing_error_does_not() {
        let disk = SimDisk::new(1, 1 << 20);
        let open = || store_on(&disk, 4096).0;
        let store = open();
        store.append(block(1), 0, &[1; 1024]).unwrap();
        store.put(block(2), &[2; 1024]).unwrap();
        store.sync().unwrap();
        drop(store);
        let store = open();
        disk.fail_read(1);
        assert_eq!(fetch(&store, block(1), || {}), Err(Refusal::Disk));
        disk.lose_sector(Path::new("/data/block/data-current.blk"), 512);
        let (state, data) = fetch(&store, block(1), || {}).unwrap().unwrap();
        assert_eq!((state, data[511], data[512]), (BlockState::Open { length: 4096 }, 1, 0));
        disk.lose_sector(
            Path::new("/data/block/data-current.blk"),
            store.place_of(block(2)).unwrap(),
        );
        let mut is_reported = false;
        let (state, data) = fetch(&store, block(2), || is_reported = true).unwrap().unwrap();
        assert_eq!(
            (Some(state), data[511], data[512], is_reported),
            (store.state(block(2)), 0, 2, true)
        );
        disk.fail_reads(true);
        assert_eq!(fetch(&store, block(1), || {}), Err(Refusal::Disk));
    }
}
