//! Replays the log onto a volume that starts as a point, until it equals its source at a later second.
//!
//! The log is read backwards from that second, so only the last version of each page is stored. A replay is idempotent,
//! so a peer that takes over simply starts from the beginning.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use rangemap::RangeSet;
use tokio::time::timeout;
use torus_blockstore::{Epoch, PoolError};
use torus_metadata_core::{
    Command, Queries, Refusal, Replay, Snapshot, Transaction, Volume, VolumeEdit,
};

use super::segment::Segment;
use crate::cluster::Cluster;
use crate::record::{ExtentKind, Header, PAGE, StoredPage};
use crate::{Builder, Error, OpenError, Options, Services};

/// The name of the worker that carries out replays.
pub const REPLAY_WORKER: &str = "replays";
/// Bytes of log that are read ahead.
const READ_AHEAD: u32 = 4 << 20;
/// Blocks whose first record is read ahead.
const STARTS_AHEAD: usize = 32;
/// Pages that are put in order before they are stored.
const SORTED_PAGES: usize = 8192;
/// Requests to peers wait without end. A step gives up after this time, so that the peer can say why.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Carries out the [`Replay`] of a volume, and commits its result. Returns the reason if it has failed permanently.
///
/// # Errors
/// Only transient errors, after which another attempt may succeed.
pub fn replay<'a>(
    services: &'a Services,
    volume: &'a Volume,
    options: &'a Options,
) -> BoxFuture<'a, Result<Option<String>, OpenError>> {
    Box::pin(async move {
        let order = volume.replay().ok_or(Error::Refused(Refusal::Conflict))?;
        let volumes = vec![(volume.id, VolumeEdit::Fence(volume.epoch))];
        services.meta.execute(Command::Transact(Transaction { volumes, records: vec![] })).await?;
        let epoch = Epoch(volume.epoch.0 + 1);
        let built = match build(services, (volume, epoch), order, options).await {
            // If the history was shortened meanwhile, its deleted blocks look lost. Then that is the error to report.
            Err(error) => find_log(services, order).await.and(Err(error)),
            built => built,
        };
        let result = match built {
            Ok(size) => Ok(size),
            Err(OpenError::Recover(error)) if is_hopeless(&error) => Err(torus_base::chain(&error)),
            Err(error) => return Err(error),
        };
        let failure = result.clone().err();
        let now = (options.wall_clock)() / 1000;
        services.meta.execute(Command::EndReplay { volume: volume.id, epoch, result, now }).await?;
        Ok(failure)
    })
}

fn is_hopeless(error: &Error) -> bool {
    match error {
        Error::Read { source, .. } => {
            matches!(source, PoolError::NoSuchBlock { .. } | PoolError::Damaged { .. })
        }
        Error::Map(error) => error.is_loss(),
        Error::HistoryGap | Error::HistoryGone | Error::Damaged { .. } | Error::NoSpace => true,
        _ => false,
    }
}

/// The source, and the two points, if it still has the log between them.
async fn find_log(
    services: &Services,
    order: Replay,
) -> Result<(Volume, [Snapshot; 2]), OpenError> {
    let (_, source) = services.meta.volume_by_id(order.source).await?.ok_or(Error::HistoryGone)?;
    let [base, end] =
        [order.base, order.end].map(|id| source.snapshots.iter().find(|it| it.id == id).cloned());
    let base = base.filter(|it| source.kept_log().is_some_and(|from| from <= it.head.position));
    Ok((source, base.zip(end).ok_or(Error::HistoryGone)?.into()))
}

/// Builds the volume. Returns the size that the source had at the requested second.
async fn build(
    services: &Services,
    (volume, epoch): (&Volume, Epoch),
    order: Replay,
    options: &Options,
) -> Result<u64, OpenError> {
    let (source, [base, end]) = find_log(services, order).await?;
    let mut builder = in_time(Builder::open(services, volume.id, epoch, options)).await?;
    let cluster = Cluster::new(services, &source, Epoch(0), options, None);
    let segment = in_time(Segment::open(&cluster, &base, &end)).await?;
    let count = blocks_before(&segment, order.second).await?;
    let ahead = READ_AHEAD.div_ceil(cluster.identity.block_size) as usize;
    let mut blocks = stream::iter((0..count).rev()).map(|at| segment.read(at)).buffered(ahead);
    let mut newest = Newest::default();
    let mut block = in_time(blocks.try_next()).await?;
    // Only the newest block has writes that are left out.
    let size = block.as_mut().and_then(|(headers, _)| cut_at(headers, order.second));
    while let Some((headers, bytes)) = block {
        for header in headers.iter().rev() {
            newest.add(header, &bytes).ok_or(Error::Damaged { block: header.place.block })?;
        }
        if newest.pages.len() + newest.zeroed.len() >= SORTED_PAGES {
            in_time(newest.store(&mut builder)).await?;
        }
        block = in_time(blocks.try_next()).await?;
    }
    in_time(newest.store(&mut builder)).await?;
    in_time(builder.commit()).await?;
    Ok(size.unwrap_or(base.size))
}

/// Drops the records from this second on. Returns the size that the volume had at the last one that stays.
fn cut_at(headers: &mut Vec<Header>, second: u64) -> Option<u64> {
    let stamp = |header: &Header| Some(header.clock.as_ref()?.stamp);
    let is_earlier = |header: &&Header| stamp(header).is_none_or(|it| it.second < second);
    headers.truncate(headers.iter().take_while(is_earlier).count());
    headers.iter().rev().find_map(stamp).map(|it| it.size)
}

/// How many blocks there are up to the last one that begins before this second. A bisection could miss it: the time goes
/// back within a segment if a writer has corrected it, and has then failed to take its point.
async fn blocks_before(segment: &Segment<'_>, second: u64) -> Result<usize, OpenError> {
    let mut count = segment.len();
    let mut starts =
        stream::iter((0..count).rev()).map(|at| segment.start(at)).buffered(STARTS_AHEAD);
    while in_time(starts.try_next()).await?.is_some_and(|it| it.stamp.second >= second) {
        count -= 1;
    }
    Ok(count)
}

async fn in_time<T, E: Into<OpenError>>(
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, OpenError> {
    timeout(STEP_TIMEOUT, step).await.map_err(|_| OpenError::TimedOut)?.map_err(Into::into)
}

/// Collects the last version of each page from records that are added newest first.
#[derive(Default)]
struct Newest {
    seen: RangeSet<u64>,
    /// The pages and the zeroed ranges that are not stored yet.
    pages: Vec<StoredPage>,
    zeroed: Vec<Range<u64>>,
}

impl Newest {
    /// `None` if the record cannot be decompressed.
    fn add(&mut self, header: &Header, block: &Bytes) -> Option<()> {
        // The number of the first page of the extent in the record.
        let mut first = header.page_crcs.len();
        for extent in header.extents.iter().rev().filter(|it| it.count > 0) {
            let range = extent.page..extent.page.checked_add(extent.count.into())?;
            let new = self.seen.gaps(&range);
            if extent.kind == ExtentKind::Zero {
                self.zeroed.extend(new);
            } else {
                first -= extent.count as usize;
                for number in new.flatten() {
                    let index = first + (number - extent.page) as usize;
                    let pages = match header.frame {
                        Some(_) => &header.decompressed()?[..],
                        None => &block[(header.place.offset + header.length) as usize..],
                    };
                    // A slice would keep the whole block in memory.
                    let data = Bytes::copy_from_slice(pages.chunks(PAGE as usize).nth(index)?);
                    self.pages.push(StoredPage { number, data, envelope: header.envelope(index) });
                }
            }
            self.seen.insert(range);
        }
        Some(())
    }

    async fn store(&mut self, builder: &mut Builder) -> Result<(), Error> {
        self.zeroed.drain(..).for_each(|pages| builder.zero(pages));
        self.pages.sort_unstable_by_key(|page| page.number);
        builder.write(std::mem::take(&mut self.pages)).await?;
        if builder.is_map_full() { builder.commit().await } else { Ok(()) }
    }
}
