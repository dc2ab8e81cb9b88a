//! Tells whether a copy of a block has all records that were flushed to it. Pure.
//!
//! The records of a copy may end with an unreadable one for two reasons. A power cut has torn a write that no flush has
//! covered: then the log ends there. Or flushed data has rotted: then another copy has more. The peer's
//! [synced length](torus_blockstore::BlockStore::synced_length) tells them apart, as nothing before it can be torn.
//!
//! A power cut may leave the synced length one sync behind. That sync and the interrupted one can leave the same
//! sectors on the disk, so only the kind of flaw tells there. A tear leaves whole sectors as they were before. A
//! record with a single wrong byte has probably rotted, and stays in doubt. Wider rot of that one sync is taken for a tear.

use torus_blockstore::{BlockRef, BlockState, Epoch, Seal};

use super::{BlockCopy, record_at, whole_records};
use crate::planted::{InjectedBug, is_planted};
use crate::record::{UNIT, has_one_wrong_byte, resembles_record};

/// Whether these copies prove that nothing was flushed to a block but the first `length` bytes, which are valid
/// records in some copy. `None` stands for a peer that never had one.
///
/// One copy that shows the end is enough. So are two that are not certainly damaged, as at most one of them has rotted.
pub(super) fn is_end_known(
    block: BlockRef,
    epoch: Epoch,
    copies: &[Option<&BlockCopy>],
    length: u32,
) -> bool {
    let undamaged = copies.iter().filter(|copy| !copy.is_some_and(|it| is_damaged(block, it)));
    undamaged.count() >= 2
        || copies.iter().any(|copy| copy.is_none_or(|it| shows_end(block, epoch, it, length)))
        || is_planted(InjectedBug::LogEnd)
}

/// Whether a copy is certainly damaged, and not just torn.
pub(super) fn is_damaged(block: BlockRef, copy: &BlockCopy) -> bool {
    match copy.state {
        BlockState::Sealed(seal) => seal != Seal::of(&copy.bytes),
        BlockState::Open { .. } => whole_records(block, &copy.bytes).is_none(),
        BlockState::Unsettled => copy.synced.is_some_and(|it| end_of_records(block, copy, 0) < it),
    }
}

/// Whether all that was flushed after the first `length` bytes is readable in this copy. Records may follow there that
/// do not continue the log. No flush has covered them, because it would also have covered what is missing before.
fn shows_end(block: BlockRef, epoch: Epoch, copy: &BlockCopy, length: u32) -> bool {
    let end = end_of_records(block, copy, length);
    // If this copy has a flaw before `length`, its later records may still continue the log.
    if end > length && end_of_records(block, copy, 0) < length {
        return false;
    }
    let rest = |offset: u32| copy.bytes.get(offset as usize..).unwrap_or_default();
    match (copy.state, copy.synced) {
        (BlockState::Open { .. } | BlockState::Sealed(_), _) => copy.bytes.len() == end as usize,
        // The peer has lost its copy.
        (BlockState::Unsettled, _) if copy.bytes.is_empty() => false,
        (BlockState::Unsettled, Some(synced)) => {
            synced <= end && !has_one_wrong_byte(rest(end), block, epoch, end)
        }
        // Any record may have been flushed. The rest of the slot may have data of blocks that used it before.
        (BlockState::Unsettled, None) => (end..)
            .step_by(UNIT as usize)
            .take_while(|offset| !rest(*offset).is_empty())
            .all(|offset| !resembles_record(rest(offset), block, epoch, offset)),
    }
}

/// The end of the valid records that follow `offset`.
fn end_of_records(block: BlockRef, copy: &BlockCopy, mut offset: u32) -> u32 {
    while let Some(header) = record_at(block, offset, &copy.bytes) {
        offset += header.record_length();
    }
    offset
}
