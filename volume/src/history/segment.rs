//! The log between two points of a history. The table of the later one lists its blocks, and each of those begins with
//! its time.

use std::collections::BTreeMap;

use bytes::Bytes;
use torus_base::retry;
use torus_blockstore::{BlockRef, ByteRange, PoolError};
use torus_metadata_core::{Clock, Snapshot};

use crate::Error;
use crate::cluster::Cluster;
use crate::read::try_read_whole;
use crate::record::{ClockRecord, Header, UNIT, decode_header};
use crate::retry::{MAX_MISSES, RETRY_DELAY};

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

pub(super) struct Segment<'a> {
    cluster: &'a Cluster,
    end: &'a Snapshot,
    /// The blocks in log order, with their lengths.
    blocks: Vec<(BlockRef, u32)>,
    /// The first clock record of each block that was read, by the block's index in `blocks`.
    starts: BTreeMap<usize, ClockRecord>,
    /// The index and the clock records of the block that was last searched.
    searched: Option<(usize, Vec<ClockRecord>)>,
}

impl<'a> Segment<'a> {
    pub(super) async fn open(
        cluster: &'a Cluster,
        base: &Snapshot,
        end: &'a Snapshot,
    ) -> Result<Self, Error> {
        let count = end.clock().blocks.saturating_sub(base.clock().blocks);
        let inodes = cluster.inodes();
        let blocks = match count {
            0 => Vec::new(),
            _ => cluster.until_loaded(|| inodes.log_between(&base.head, &end.head)).await?,
        };
        // A repair takes a lost block out of the later tables.
        if blocks.len() as u64 != count {
            return Err(Error::HistoryGap);
        }
        Ok(Self { cluster, end, blocks, starts: BTreeMap::new(), searched: None })
    }

    pub(super) fn len(&self) -> usize {
        self.blocks.len()
    }

    /// How many blocks begin before this second, unless the time goes back among them.
    async fn bisect(&mut self, second: u64) -> Result<usize, Error> {
        let mut low = 0;
        let mut high = self.blocks.len();
        while low < high {
            let middle = low.midpoint(high);
            if self.cached_start(middle).await?.stamp.second < second {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    /// The totals of the log up to this second.
    pub(super) async fn traffic_before(&mut self, second: u64) -> Result<Traffic, Error> {
        let count = self.bisect(second).await?;
        let mut next = None;
        if let Some(last) = count.checked_sub(1) {
            if self.searched.as_ref().is_none_or(|(at, _)| *at != last) {
                let (headers, _) = self.read(last).await?;
                let clocks = headers.into_iter().filter_map(|it| it.clock).map(|it| *it);
                self.searched = Some((last, clocks.collect()));
            }
            let mut clocks = self.searched.iter().flat_map(|(_, clocks)| clocks);
            next = clocks.find(|it| it.stamp.second >= second).copied();
        }
        if next.is_none() && count < self.blocks.len() {
            next = Some(self.cached_start(count).await?);
        }
        let traffic = |it: ClockRecord| Traffic { written: it.written, trimmed: it.trimmed };
        Ok(next.map_or(Traffic::until(self.end.clock()), traffic))
    }

    /// Reads the records and the bytes of a block. Retries if no peer has it, as it may be moving between two peers.
    pub(super) async fn read(&self, at: usize) -> Result<(Vec<Header>, Bytes), Error> {
        let (block, length) = self.blocks[at];
        let mut misses = 0..MAX_MISSES;
        let may_repeat = |error: &PoolError| {
            matches!(error, PoolError::NoSuchBlock { .. } | PoolError::Damaged { .. })
                && misses.next().is_some()
        };
        let read = retry(RETRY_DELAY, || try_read_whole(self.cluster, block, length), may_repeat);
        read.await.map_err(|source| Error::Read { block, source })
    }

    async fn cached_start(&mut self, at: usize) -> Result<ClockRecord, Error> {
        if !self.starts.contains_key(&at) {
            self.starts.insert(at, self.start(at).await?);
        }
        Ok(self.starts[&at])
    }

    /// The first record of a block.
    pub(super) async fn start(&self, at: usize) -> Result<ClockRecord, Error> {
        let block = self.blocks[at].0;
        let range = ByteRange { offset: 0, length: UNIT };
        let first = self.cluster.pool.read(block, vec![range], Vec::new()).await;
        let header = match first.ok().and_then(|(_, bytes)| decode_header(&bytes, block, 0).ok()) {
            Some(header) => Some(header),
            // Reading the whole block tries all copies.
            None => self.read(at).await?.0.into_iter().next(),
        };
        Ok(*header.and_then(|it| it.clock).ok_or(Error::HistoryGap)?)
    }
}
