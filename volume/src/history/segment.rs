//! The log between two points of a history. The table of the later one lists its blocks, and each of those begins with
//! its time.

use std::collections::BTreeMap;

use tokio::time::sleep;
use torus_blockstore::{BlockRef, ByteRange, PoolError, Seal};
use torus_metadata_core::{Clock, Head};

use crate::Error;
use crate::cluster::Cluster;
use crate::record::{ClockRecord, Header, PAGE, UNIT, claimed_length, decode_header};
use crate::retry::RETRY_DELAY;

/// After a record of this length, it is quicker to ask for the next header than to read the rest of the block.
const LONG_RECORD: u32 = 64 << 10;

/// Bytes that clients have written to a volume, and that they have trimmed or zeroed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
pub struct Traffic {
    #[n(0)]
    pub written: u64,
    #[n(1)]
    pub trimmed: u64,
}

impl Traffic {
    pub(super) fn until(Clock { written, trimmed, .. }: Clock) -> Self {
        Self { written, trimmed }
    }

    pub(super) fn since(self, earlier: Self) -> Self {
        Self {
            written: self.written.saturating_sub(earlier.written),
            trimmed: self.trimmed.saturating_sub(earlier.trimmed),
        }
    }

    pub(super) fn add(&mut self, more: Self) {
        self.written = self.written.saturating_add(more.written);
        self.trimmed = self.trimmed.saturating_add(more.trimmed);
    }
}

/// The records of a block, up to the first one whose header is lost.
#[derive(Default)]
pub(super) struct Records {
    pub(super) headers: Vec<Header>,
    pub(super) is_whole: bool,
}

pub(super) struct Segment<'a> {
    cluster: &'a Cluster,
    /// The clock after the last block.
    end: Clock,
    /// In log order.
    pub(super) blocks: Vec<(BlockRef, Seal)>,
    /// Release 0.3 took repaired blocks out of the tables.
    pub(super) is_whole: bool,
    /// The first clock record of each block that was read, by the block's index in `blocks`.
    starts: BTreeMap<usize, Option<ClockRecord>>,
    /// The index and the clock records of the block that was last searched.
    searched: Option<(usize, Vec<ClockRecord>)>,
}

impl<'a> Segment<'a> {
    pub(super) async fn open(cluster: &'a Cluster, base: &Head, end: &Head) -> Result<Self, Error> {
        let [from, to] = [base, end].map(|it| it.clock.unwrap_or_default());
        let count = to.blocks.saturating_sub(from.blocks);
        let inodes = cluster.inodes();
        let blocks = match count {
            0 => Vec::new(),
            _ => cluster.until_loaded(|| inodes.log_between(base, end)).await?,
        };
        let is_whole = blocks.len() as u64 == count;
        Ok(Self { cluster, end: to, blocks, is_whole, starts: BTreeMap::new(), searched: None })
    }

    /// How many blocks begin before this second, unless the time goes back among them.
    async fn bisect(&mut self, second: u64) -> Result<usize, Error> {
        let mut low = 0;
        let mut high = self.blocks.len();
        while low < high {
            let middle = low.midpoint(high);
            if self.next_start(middle).await?.is_some_and(|it| it.stamp.second < second) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    /// The totals of the log up to this second. Writes whose time is lost count for the last time before them.
    pub(super) async fn traffic_before(&mut self, second: u64) -> Result<Traffic, Error> {
        let count = self.bisect(second).await?;
        let mut next = None;
        if let Some(last) = count.checked_sub(1) {
            if self.searched.as_ref().is_none_or(|(at, _)| *at != last) {
                let headers = self.records(last).await?.headers;
                let clocks = headers.into_iter().filter_map(|it| it.clock).map(|it| *it);
                self.searched = Some((last, clocks.collect()));
            }
            let mut clocks = self.searched.iter().flat_map(|(_, clocks)| clocks);
            next = clocks.find(|it| it.stamp.second >= second).copied();
        }
        if next.is_none() {
            next = self.next_start(count).await?;
        }
        let traffic = |it: ClockRecord| Traffic { written: it.written, trimmed: it.trimmed };
        Ok(next.map_or(Traffic::until(self.end), traffic))
    }

    /// The first record of this block, or of the next one that has it.
    async fn next_start(&mut self, from: usize) -> Result<Option<ClockRecord>, Error> {
        for at in from..self.blocks.len() {
            if !self.starts.contains_key(&at) {
                self.starts.insert(at, self.start(at).await?);
            }
            if let Some(start) = self.starts[&at] {
                return Ok(Some(start));
            }
        }
        Ok(None)
    }

    /// The first record of a block. `None` if it is lost.
    pub(super) async fn start(&self, at: usize) -> Result<Option<ClockRecord>, Error> {
        let first = self.scan(self.blocks[at].0, UNIT).await?.headers.pop();
        Ok(first.and_then(|it| it.clock).map(|it| *it))
    }

    pub(super) async fn records(&self, at: usize) -> Result<Records, Error> {
        let (block, seal) = self.blocks[at];
        self.scan(block, seal.length).await
    }

    /// Reads the headers before `end`, each from any copy that has it. The pages are not checked.
    async fn scan(&self, block: BlockRef, end: u32) -> Result<Records, Error> {
        let (mut headers, mut avoid) = (Vec::<Header>::new(), Vec::new());
        let (mut offset, mut needed, mut reads_ahead) = (0, UNIT, true);
        let mut misses = 0..self.cluster.map_misses;
        while offset < end {
            let is_sparse = headers.last().is_none_or(|it| it.record_length() >= LONG_RECORD);
            let ahead = if !reads_ahead {
                0
            } else if is_sparse {
                PAGE
            } else {
                end
            };
            let length = needed.max(ahead).min(end - offset);
            let (peer, bytes) = match self
                .cluster
                .pool
                .read(block, vec![ByteRange { offset, length }], avoid.clone())
                .await
            {
                Ok(found) => found,
                // The sector that the disk has lost may be in a page.
                Err(PoolError::Damaged { .. }) if length > needed => {
                    reads_ahead = false;
                    continue;
                }
                // It may be moving between two peers.
                Err(PoolError::NoSuchBlock { .. } | PoolError::Damaged { .. })
                    if avoid.is_empty() && misses.next().is_some() =>
                {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(PoolError::NoSuchBlock { .. } | PoolError::Damaged { .. }) => break,
                Err(source) => return Err(Error::Read { block, source }),
            };
            let start = offset;
            let rest = |offset: u32| bytes.get((offset - start) as usize..).unwrap_or_default();
            while let Ok(header) = decode_header(rest(offset), block, offset) {
                offset += header.record_length();
                headers.push(header);
            }
            needed = claimed_length(rest(offset)).min(end.saturating_sub(offset));
            if offset > start {
                avoid.clear();
            } else if needed <= length {
                tracing::warn!(%peer, %block, "a copy fails its checksum");
                self.cluster.pool.report_corrupt(peer, block);
                avoid.push(peer);
            }
        }
        Ok(Records { headers, is_whole: offset >= end })
    }
}
