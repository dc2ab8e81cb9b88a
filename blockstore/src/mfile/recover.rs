//! Finds the blocks of a store when it is opened.
//!
//! A block can be in two slots if a crash interrupted a `put`, or a delete that an append followed,
//! before the old slot was cleared. The operation was not acknowledged, so both copies are valid
//! results. The best copy is kept, and among equal ones the one in the lower slot. From best to
//! worst:
//!
//! 1. sealed, with the right checksum
//! 2. unsettled
//! 3. sealed, with a wrong checksum
//! 4. unverified: its seal entry is damaged

use std::collections::BTreeSet;

use tracing::warn;

use super::files::Files;
use super::index::{Index, Recovered};
use super::intent;
use super::intent_log::IntentLog;
use super::piece_table::{PieceTable, ReadAhead};
use super::slot::{Found, SealEntry, SlotIndex, classify};
use super::tables::clear_directory;
use super::{PAGE, cells};
use crate::disk::DiskFile;
use crate::field::array;
use crate::{BlockRef, BlockState, DataFile, Error, Geometry, PeerIdentity};

/// The content of the marker file. Only its existence matters, but cleaners delete empty files.
const LOST_NAMES: &[u8] = b"Some blocks of this store may have lost their names. Keep this file.\n";

/// The result of reading the tables.
pub(super) struct Content {
    pub(super) index: Index,
    /// Whether the name of some block is lost or may be wrong.
    pub(super) may_hide_blocks: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    SealedValid,
    Unsettled,
    SealedCorrupt,
    Unverified,
}

/// Whether the intent log has ever had a damaged entry.
pub(super) fn has_lost_names(identity: &PeerIdentity) -> Result<bool, Error> {
    let exists = identity.has(DataFile::LostNames)? || identity.has(DataFile::SpareLostNames)?;
    if exists {
        identity.remember(DataFile::LostNames, LOST_NAMES.to_vec());
        identity.remember(DataFile::SpareLostNames, LOST_NAMES.to_vec());
    }
    Ok(exists)
}

/// Stores the entries of the intent log in the tables, and returns the empty log.
pub(super) fn replay_log(
    identity: &PeerIdentity,
    files: &Files,
    pieces: &PieceTable,
) -> Result<IntentLog, Error> {
    let data = &*files.data;
    let path = &*files.data_path;
    let geometry = files.geometry;
    let (log, intents) = IntentLog::open(data, path, geometry)?;
    if intents.contains(&None) {
        warn!("an entry of the intent log is damaged, so a block may have lost its name");
        identity.replace(DataFile::LostNames, LOST_NAMES.to_vec())?;
    }
    let changes =
        intent::replay(&intents, |slot, seal| match checksum(data, geometry, slot, seal.length) {
            Ok(crc) if crc == seal.crc => intent::Content::Intact,
            Ok(_) => intent::Content::Torn,
            Err(_) => intent::Content::Unreadable,
        });
    // The directories of newly shared slots can be cleared, because the log has all entries of their cells.
    for (slot, size) in changes.shared_slots() {
        clear_directory((data, path, geometry.block_size), pieces, slot, size)?;
    }
    data.sync().map_err(Error::io("sync", path))?;
    files.tables.store(pieces, &changes)?;
    log.restart(data)?;
    Ok(log)
}

/// Reads the tables straight into the index, so a start takes no more memory than a running store. Frees the slots of
/// redundant copies.
pub(super) fn recover(files: &Files, pieces: &PieceTable) -> Result<Content, Error> {
    let Geometry { block_size, capacity_blocks } = files.geometry;
    let mut index = Index::new(files.geometry);
    let mut nameless = Vec::new();
    let mut freed = Vec::new();
    let mut shared = BTreeSet::new();
    let mut add = |slot: SlotIndex, found| {
        let synced = if let Found::Open(_, synced) = found { synced } else { None };
        let (block, state, is_doubtful) = match found {
            Found::Free => return,
            Found::InvalidRef => {
                warn!(
                    slot = slot.0,
                    "the name of a block is damaged; its slot is not used any more"
                );
                return nameless.push(slot);
            }
            Found::Unverified(block) => {
                warn!(slot = slot.0, %block, "the seal entry of a block is damaged");
                (block, BlockState::Unsettled, true)
            }
            Found::Piece(entry) => {
                index.set_piece_crc(slot, entry.crc);
                (entry.name, BlockState::Sealed(entry.seal), false)
            }
            Found::Open(block, _) => (block, BlockState::Unsettled, false),
            Found::Sealed(block, seal) => (block, BlockState::Sealed(seal), false),
        };
        let mut best = Recovered { block, slot, state, is_doubtful, synced };
        if let Some(mut other) = index.take_restored(block) {
            if (rank(files, &index, &other), other.slot) < (rank(files, &index, &best), best.slot) {
                std::mem::swap(&mut best, &mut other);
            }
            freed.push(other.slot);
        }
        index.restore(&best);
    };
    let mut ahead = ReadAhead::default();
    let mut failure = None;
    files.tables.for_each(capacity_blocks, |slot, name, entry| {
        let found = classify(slot, name, entry, block_size);
        let is_unknown = matches!(found, Found::InvalidRef | Found::Unverified(_));
        let is_marked = |size: &u32| {
            is_unknown && (cells::mark(*size).0 == *name || cells::mark(*size).1 == *entry)
        };
        let cells = match cells::piece_sizes(block_size).into_iter().find(is_marked) {
            Some(size) => read_pieces(pieces, slot.cells(size, block_size), &mut ahead)
                .map_err(|error| failure = Some(error))
                .ok(),
            None => cells::sizes(block_size)
                .find(is_marked)
                .and_then(|size| read_cells(files, slot, size)),
        };
        match cells {
            Some(cells) => {
                shared.insert(slot);
                cells.into_iter().for_each(|(cell, found)| add(cell, found));
            }
            None if failure.is_some() => {}
            None => add(slot, found),
        }
    })?;
    failure.map_or(Ok(()), Err)?;
    // Lost pieces do not count, because no recovery depends on a piece.
    let mut may_hide_blocks = nameless.iter().any(|slot| !slot.is_for_piece(block_size));
    for entry in index.reserve_restored(&nameless, |slot| _ = shared.remove(&slot.whole())) {
        may_hide_blocks |= entry.is_doubtful;
        evict(files, entry.slot)?;
    }
    let cleared = freed.into_iter().chain(shared).map(|slot| (slot, SealEntry::Clear));
    files.tables.store_seals(pieces, cleared)?;
    Ok(Content { index, may_hide_blocks })
}

/// Drops the cached pages of a slot, as they may differ from the disk.
fn evict(files: &Files, slot: SlotIndex) -> Result<(), Error> {
    let block_size = files.geometry.block_size;
    let start = slot.start(block_size);
    let evicted = files.data.evict(start..start + u64::from(block_size));
    evicted.map_err(Error::io("read", &files.data_path))
}

/// What the cells of pieces hold. Fails if their table is missing.
fn read_pieces(
    pieces: &PieceTable,
    cells: impl Iterator<Item = SlotIndex>,
    ahead: &mut ReadAhead,
) -> Result<Vec<(SlotIndex, Found)>, Error> {
    let found = |cell| match pieces.read_next(cell, ahead) {
        Ok(entry) => Ok((cell, entry.map_or(Found::Free, Found::Piece))),
        Err(Error::Io { .. }) => Ok((cell, Found::InvalidRef)),
        Err(error) => Err(error),
    };
    cells.map(found).collect()
}

/// What the cells of short blocks in a slot hold. `None` if its directory cannot be read.
fn read_cells(files: &Files, slot: SlotIndex, size: u32) -> Option<Vec<(SlotIndex, Found)>> {
    let block_size = files.geometry.block_size;
    let start = slot.start(block_size);
    let mut directory = [0; PAGE as usize];
    // As for the tables: a cached page may differ from the disk.
    let evicted = files.data.evict(start..start + u64::from(block_size));
    if let Err(error) = evicted.and_then(|()| files.data.read_from_disk(start, &mut directory)) {
        warn!(slot = slot.0, %error, "cannot read which blocks share a slot");
        return None;
    }
    let entries = directory.as_chunks::<{ cells::ENTRY_LEN }>().0.iter().skip(1);
    let found = slot.cells(size, block_size).zip(entries).map(|(cell, entry)| {
        match classify(cell, &array(entry, 0), &array(entry, BlockRef::LEN), size) {
            found @ (Found::Free | Found::Sealed(..)) => (cell, found),
            // An unsettled block could be read past the end of its cell.
            _ => (cell, Found::InvalidRef),
        }
    });
    Some(found.collect())
}

fn rank(files: &Files, index: &Index, copy: &Recovered) -> Rank {
    match index.content_seal(copy.slot, copy.state) {
        _ if copy.is_doubtful => Rank::Unverified,
        // A read error counts as a wrong checksum.
        Some(seal) => match checksum(&*files.data, files.geometry, copy.slot, seal.length) {
            Ok(crc) if crc == seal.crc => Rank::SealedValid,
            _ => Rank::SealedCorrupt,
        },
        None => Rank::Unsettled,
    }
}

/// CRC-32 of the first `length` bytes of a slot, as they are on the disk.
pub(super) fn checksum(
    data: &dyn DiskFile,
    geometry: Geometry,
    slot: SlotIndex,
    length: u32,
) -> std::io::Result<u32> {
    let mut buffer = vec![0; (length as usize).min(1 << 18)];
    let mut crc = crc32fast::Hasher::new();
    let start = slot.start(geometry.block_size);
    let mut done = 0;
    while done < length as usize {
        let part = buffer.len().min(length as usize - done);
        data.read_from_disk(start + done as u64, &mut buffer[..part])?;
        crc.update(&buffer[..part]);
        done += part;
    }
    Ok(crc.finalize())
}
