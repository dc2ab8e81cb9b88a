//! Prepares uncached reads: finds or prefetches all their ranges at once, and the rest of a block that is read sequentially.

use std::collections::VecDeque;
use std::ops::Range;

use torus_blockstore::{BlockRef, ByteRange, Extent, LARGE_TRANSFER};

use super::{StoreService, content};
use crate::Request;

/// The approximate number of sequential readers that are tracked.
const READERS: usize = 32;

/// Where the last uncached reads have ended.
#[derive(Default)]
pub(super) struct ReadEnds(VecDeque<(BlockRef, u32)>);

impl ReadEnds {
    /// Notes a read, once even if it is asked about again. Returns whether it continues another.
    fn continues(&mut self, block: BlockRef, range: &Range<u32>) -> bool {
        let does_continue = self.0.contains(&(block, range.start));
        if !self.0.contains(&(block, range.end)) {
            self.0.truncate(READERS - 1);
            self.0.push_front((block, range.end));
        }
        does_continue
    }
}

fn bounds(range: &ByteRange) -> Range<u32> {
    range.offset..range.offset.saturating_add(range.length)
}

impl StoreService {
    /// Where the ranges of a read are on the disk. `None` for other requests, and for reads that will fail.
    pub(crate) fn extents(&self, request: &Request) -> Option<Vec<Extent>> {
        let store = &*self.store;
        match request {
            Request::Read { block, ranges } => {
                content::total(store, ranges.iter()).ok()?;
                ranges.iter().map(|range| store.extent(*block, *range)).collect()
            }
            Request::ReadMany(ranges) => {
                content::total(store, ranges.iter().map(|(_, range)| range)).ok()?;
                ranges.iter().map(|(block, range)| store.extent(*block, *range)).collect()
            }
            _ => None,
        }
    }

    /// Notes a read. Returns whether it is a small one that continues another, so that the page cache should read ahead.
    pub(crate) fn wants_read_ahead(&self, request: &Request) -> bool {
        let Request::Read { block, ranges } = request else { return false };
        let Some(last) = ranges.last().map(bounds) else { return false };
        self.read_ends.lock().continues(*block, &last) && last.len() < LARGE_TRANSFER
    }

    /// Prefetches for a read of one block. The last range has the pages, and those before it the header.
    pub(super) fn prefetch(&self, block: BlockRef, ranges: &[ByteRange]) {
        let Some(last) = ranges.last().map(bounds) else { return };
        self.prefetch_many(&Vec::from_iter(ranges.iter().map(|range| (block, *range))));
        if self.read_ends.lock().continues(block, &last) {
            self.store.prefetch(block, last.end..u32::MAX);
        }
    }

    pub(super) fn prefetch_many(&self, ranges: &[(BlockRef, ByteRange)]) {
        if content::total(&*self.store, ranges.iter().map(|(_, range)| range)).is_ok() {
            ranges.iter().for_each(|(block, range)| self.store.prefetch(*block, bounds(range)));
        }
    }
}
