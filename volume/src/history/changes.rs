//! Finds what a volume as of a second has beside the point before it. The log is read backwards from that second, so only
//! the last version of each page is found.

use std::ops::Range;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use rangemap::RangeSet;
use tokio::time::Instant;
use torus_blockstore::{BlockRef, Epoch, Seal};
use torus_metadata_core::{Moment, Snapshot, Volume};

use super::segment::{Records, Segment};
use crate::cluster::Cluster;
use crate::extent::{Location, StoredRun};
use crate::map::Map;
use crate::record::Header;
use crate::retry::in_time;
use crate::{Error, OpenError, Options, Services};

/// Bytes of log in one [`Batch`].
const BATCH_BYTES: u32 = 32 << 20;
/// Blocks that are read at the same time.
const READS: usize = 32;
/// Requests to peers wait without end. A step gives up after this time, so that the caller can say why.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Changes<'a> {
    segment: Segment<'a>,
    /// The blocks that are still to come. The records of the last one may have been read already.
    left: usize,
    last: Option<Records>,
    blocks_per_batch: usize,
    seen: RangeSet<u64>,
    /// What the volume had at its last write before the second, in bytes.
    pub(super) size: u64,
}

/// The changes in some blocks. No page and no block is in two batches.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) written: Vec<(BlockRef, Seal, Vec<StoredRun>)>,
    zeroed: Vec<Range<u64>>,
}

/// The size that a volume had at a moment of its history, in bytes.
///
/// # Errors
/// [`Error::HistoryGone`] if `volume` lacks the moment, and others if its log cannot be read.
pub fn size_at<'a>(
    services: &'a Services,
    volume: &'a Volume,
    moment: Moment,
    options: &'a Options,
) -> BoxFuture<'a, Result<u64, OpenError>> {
    Box::pin(async move {
        let cluster = Cluster::new(services, volume, Epoch(0), options, None);
        let _followed = cluster.follow().await?;
        let points = volume.points_of(moment).ok_or(Error::HistoryGone)?;
        Ok(Changes::open(&cluster, points, moment.second)
            .await
            .map_err(OpenError::of_history)?
            .size)
    })
}

pub(super) async fn step<T>(step: impl Future<Output = Result<T, Error>>) -> Result<T, OpenError> {
    in_time(Instant::now() + STEP_TIMEOUT, step).await
}

impl<'a> Changes<'a> {
    pub(super) async fn open(
        cluster: &'a Cluster,
        [base, end]: [&Snapshot; 2],
        second: u64,
    ) -> Result<Self, OpenError> {
        let segment = step(Segment::open(cluster, &base.head, &end.head)).await?;
        let (left, is_next_lost) = blocks_before(&segment, second).await?;
        let mut last = match left.checked_sub(1) {
            Some(at) => step(segment.records(at)).await?,
            None => Records { headers: Vec::new(), is_whole: true },
        };
        let stamp = |header: &Header| Some(header.clock.as_ref()?.stamp);
        let later =
            last.headers.iter().position(|it| stamp(it).is_some_and(|it| it.second >= second));
        if !segment.is_whole || (later.is_none() && (is_next_lost || !last.is_whole)) {
            return Err(Error::HistoryGap.into());
        }
        last.headers.truncate(later.unwrap_or(usize::MAX));
        let size = last.headers.iter().rev().find_map(stamp).map_or(base.size, |it| it.size);
        let blocks_per_batch = BATCH_BYTES.div_ceil(cluster.identity.block_size) as usize;
        let last = Some(Records { is_whole: true, ..last });
        Ok(Self { segment, left, last, blocks_per_batch, seen: RangeSet::new(), size })
    }

    pub(super) async fn next(&mut self) -> Result<Option<Batch>, OpenError> {
        let blocks = self.left.saturating_sub(self.blocks_per_batch)..self.left;
        if blocks.is_empty() {
            return Ok(None);
        }
        self.left = blocks.start;
        let (segment, last) = (&self.segment, self.last.take());
        let unread = blocks.clone().rev().skip(last.iter().len());
        let read: Vec<_> =
            step(stream::iter(unread).map(|at| segment.records(at)).buffered(READS).try_collect())
                .await?;
        let mut batch = Batch::default();
        for (records, at) in last.into_iter().chain(read).zip(blocks.rev()) {
            if !records.is_whole {
                return Err(Error::HistoryGap.into());
            }
            let mut runs = Vec::new();
            let extents = Vec::from_iter(records.headers.iter().flat_map(Header::runs));
            for (pages, run) in extents.into_iter().rev().filter(|(pages, _)| !pages.is_empty()) {
                let part = |run: StoredRun, it: Range<u64>| {
                    run.part((it.start - run.page) as u32, (it.end - it.start) as u32)
                };
                match run {
                    Some(run) => runs.extend(self.seen.gaps(&pages).map(|new| part(run, new))),
                    None => batch.zeroed.extend(self.seen.gaps(&pages)),
                }
                self.seen.insert(pages);
            }
            let (block, seal) = segment.blocks[at];
            batch.written.extend((!runs.is_empty()).then_some((block, seal, runs)));
        }
        Ok(Some(batch))
    }
}

/// How many blocks there are up to the last one that begins before this second, and whether the time of the next one is
/// lost. A bisection could miss it: the time goes back within a segment if a writer has corrected it, and has then failed to
/// take its point.
async fn blocks_before(segment: &Segment<'_>, second: u64) -> Result<(usize, bool), OpenError> {
    let (mut count, mut is_next_lost) = (segment.blocks.len(), false);
    let mut starts = stream::iter((0..count).rev()).map(|at| segment.start(at)).buffered(READS);
    while let Some(start) = step(starts.try_next()).await?
        && start.is_none_or(|it| it.stamp.second >= second)
    {
        (count, is_next_lost) = (count - 1, start.is_none());
    }
    Ok((count, is_next_lost))
}

impl Batch {
    /// Makes a map name the blocks of the log. The last part of its table must be loaded.
    pub(super) fn apply(self, map: &mut Map) {
        for (block, seal, runs) in self.written {
            let number = map.table.add_any(block);
            for StoredRun { page, count, position, .. } in runs {
                map.set(page, count, Some(Location { block: number, position }));
            }
            map.table.sealed(number, seal);
        }
        self.zeroed.into_iter().for_each(|it| map.set(it.start, (it.end - it.start) as u32, None));
    }
}
