//! Reads the log that a crashed writer left, block by block.
//!
//! Pure: takes copies of blocks and returns records. The log is a chain: each block's first record
//! names the previous block and its length. A flush is acknowledged only when all peers of the
//! block have it on disk. So any one intact copy of each block has everything that was flushed, and
//! the longest run of valid records among the copies is a prefix of what was written.
//!
//! A copy may also be damaged, and then its records seem to end too early. [`ending`] tells which
//! copies prove that the log ends where their records end.

use std::cmp::Reverse;

use bytes::Bytes;
use torus_blockstore::{BlockIndex, BlockKind, BlockRef, BlockState, Epoch, INodeIndex, Placement};
use torus_metadata_core::{Volume, Window};

use crate::record::{Header, decode_header};

mod driver;
mod ending;
mod fetch;
mod given_up;
mod needs;
mod pace;
mod preload;

pub(crate) use driver::{Recovered, Tail, recover};
pub use needs::{LogNeeds, awaited_for_end, log_needs};
pub(crate) use preload::Preload;

/// The previous block that the first record of the next block must name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Previous {
    /// None: the next block is the generation's first.
    Start,
    /// This block, with this length.
    Block(BlockIndex, u32),
    /// Unknown, as the checkpoint at the start of the chain does not say.
    Unknown,
}

/// The end of the chain of records that were found so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Chain {
    pub(crate) previous: Previous,
    /// Sequence number of the last record. `None` if unknown; then any next number is accepted.
    pub(crate) sequence: Option<u64>,
}

/// A peer's copy of a block.
#[derive(Clone, Debug)]
pub(crate) struct BlockCopy {
    pub(crate) state: BlockState,
    pub(crate) bytes: Bytes,
    /// How much of an unsettled copy was synced, if its peer knows that.
    pub(crate) synced: Option<u32>,
}

/// The valid records at the start of a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Records {
    pub(crate) headers: Vec<Header>,
    /// Their size in bytes.
    pub(crate) length: u32,
    /// Whether a copy was sealed at this length.
    pub(crate) sealed: bool,
}

impl Chain {
    /// The chain at the block where the log continues after a checkpoint.
    pub(crate) fn at(block: BlockIndex) -> Self {
        match block {
            BlockIndex(0) => Self { previous: Previous::Start, sequence: Some(0) },
            _ => Self { previous: Previous::Unknown, sequence: None },
        }
    }

    fn accepts(&self, previous: Option<(BlockIndex, u32)>) -> bool {
        match self.previous {
            Previous::Start => previous.is_none(),
            Previous::Block(block, length) => previous == Some((block, length)),
            Previous::Unknown => previous.is_some(),
        }
    }

    /// The chain after `records` of block `index`.
    pub(crate) fn after(&self, index: BlockIndex, records: &Records) -> Self {
        match records.headers.last() {
            Some(last) => Self {
                previous: Previous::Block(index, records.length),
                sequence: Some(last.place.sequence),
            },
            None => *self,
        }
    }
}

/// The copy of `block` that starts with the longest run of valid records; sealed copies are
/// preferred. Only `limit` bytes count, if a committed window says that the block ends there.
pub(crate) fn best_copy<'a, Key>(
    block: BlockRef,
    epoch: Epoch,
    chain: Chain,
    limit: u32,
    copies: impl Iterator<Item = (Key, &'a BlockCopy)>,
) -> Option<(Key, Records)> {
    copies
        .map(|(which, copy)| (which, records_of(block, epoch, chain, limit, copy)))
        .filter(|(_, records)| !records.headers.is_empty())
        .min_by_key(|(_, records)| Reverse((records.sealed, records.length)))
}

fn records_of(
    block: BlockRef,
    epoch: Epoch,
    chain: Chain,
    limit: u32,
    copy: &BlockCopy,
) -> Records {
    let mut records = Records { headers: Vec::new(), length: 0, sealed: false };
    let (bytes, sealed) = match copy.state {
        BlockState::Sealed(seal) => match copy.bytes.get(..seal.length as usize) {
            Some(bytes) if crc32fast::hash(bytes) == seal.crc => (bytes, true),
            // The copy is damaged, but its intact records may still be the best available.
            _ => (&copy.bytes[..], false),
        },
        BlockState::Open { .. } | BlockState::Unsettled => (&copy.bytes[..], false),
    };
    let bytes = &bytes[..bytes.len().min(limit as usize)];
    let mut sequence = chain.sequence;
    while let Some(header) = record_at(block, records.length, bytes) {
        let follows = header.place.epoch == epoch
            && sequence.is_none_or(|last| header.place.sequence == last + 1)
            && (records.length > 0 || chain.accepts(header.place.previous));
        if !follows {
            break;
        }
        sequence = Some(header.place.sequence);
        records.length += header.record_length();
        records.headers.push(header);
    }
    records.sealed = sealed && records.length as usize == bytes.len();
    records
}

/// The records of a complete block; `None` if any of them is damaged.
pub(crate) fn whole_records(block: BlockRef, bytes: &[u8]) -> Option<Vec<Header>> {
    let mut headers = Vec::new();
    let mut offset = 0;
    while (offset as usize) < bytes.len() {
        let header = record_at(block, offset, bytes)?;
        offset += header.record_length();
        headers.push(header);
    }
    Some(headers)
}

/// The record at `offset`, if its header and all its pages are intact.
fn record_at(block: BlockRef, offset: u32, bytes: &[u8]) -> Option<Header> {
    let header = decode_header(bytes.get(offset as usize..)?, block, offset).ok()?;
    let start = (offset + header.length) as usize;
    let pages = bytes.get(start..(offset + header.record_length()) as usize)?;
    header.are_intact(0, pages).then_some(header)
}

/// A block that may have records of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogBlock {
    pub(crate) index: BlockIndex,
    /// Index of its window.
    pub(crate) window: usize,
    /// Whether its writer failed over to a later window. That window was committed only after this
    /// block had been sealed, possibly on other peers than its own. So the block must exist.
    pub(crate) failed_over: bool,
    /// The block's length according to that window.
    pub(crate) final_length: Option<u32>,
}

impl LogBlock {
    /// The block, and where its window has placed it.
    fn placed(&self, volume: &Volume) -> (BlockRef, Placement) {
        let window = &volume.windows[self.window];
        let kind = BlockKind::Data;
        let inode = window.inode;
        (BlockRef { volume: volume.id, kind, inode, index: self.index }, window.placement())
    }
}

/// The blocks of generation `inode` from `from` on that may have records, in order: those of all
/// windows, except the ones that a failover left unused.
pub(crate) fn log_blocks(windows: &[Window], inode: INodeIndex, from: BlockIndex) -> Vec<LogBlock> {
    let mut log_blocks: Vec<LogBlock> = Vec::new();
    for (number, window) in windows.iter().enumerate().filter(|(_, window)| window.inode == inode) {
        if let Some(after) = window.after.filter(|after| after.inode == inode) {
            log_blocks.retain(|block| block.index <= after.block);
            log_blocks.iter_mut().for_each(|block| block.failed_over = true);
            if let Some(last) = log_blocks.last_mut().filter(|last| last.index == after.block) {
                last.final_length = Some(after.offset);
            }
        }
        let indexes = window.first.0.max(from.0)..window.first.0 + window.count;
        log_blocks.extend(indexes.map(|index| LogBlock {
            index: BlockIndex(index),
            window: number,
            failed_over: false,
            final_length: None,
        }));
    }
    log_blocks
}

#[cfg(test)]
mod tests;
