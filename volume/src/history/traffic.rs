//! Counts what was written to a volume when, from the totals in the clock records of its log.

use std::ops::RangeInclusive;

use futures::future::BoxFuture;
use torus_blockstore::Epoch;
use torus_metadata_core::{Clock, Known, Snapshot, Span, SpanLog, Volume};

use super::segment::{Segment, Traffic};
use crate::cluster::Cluster;
use crate::{Error, Options, Services};

/// The traffic of a volume over time.
#[derive(Clone, Debug, minicbor::Encode, minicbor::Decode)]
pub struct Timeline {
    /// The traffic between each two consecutive requested seconds. Writes after the last point are missing.
    #[n(0)]
    pub steps: Vec<Traffic>,
    /// The traffic that is in no step, because the log of these seconds was dropped. Oldest first.
    #[n(1)]
    pub gaps: Vec<(RangeInclusive<u64>, Traffic)>,
}

/// The traffic of a volume between each two of `seconds`, which must be in ascending order.
///
/// # Errors
/// [`Error::HistoryGone`] if `volume` is out of date: a part of its history has expired, was thinned out or was
/// shortened before it was read. [`Error::Refused`] if it was purged. Others if a block of the log cannot be read.
pub fn traffic<'a>(
    services: &'a Services,
    volume: &'a Volume,
    seconds: &'a [u64],
    options: &'a Options,
) -> BoxFuture<'a, Result<Timeline, Error>> {
    Box::pin(async move {
        let cluster = Cluster::new(services, volume, Epoch(0), options, None);
        let _followed = cluster.follow().await?;
        let mut steps = vec![Traffic::default(); seconds.len().saturating_sub(1)];
        let mut gaps = Vec::new();
        // The oldest spans are read first, as they expire first.
        for (Span { base, log, .. }, clock, last) in ended_spans(volume) {
            let [from, to] = [base.clock(), clock].map(Traffic::until);
            let first = last.min(base.clock().second);
            match log {
                SpanLog::Until(end) => {
                    let [before, through] =
                        [first, last].map(|own| seconds.partition_point(|it| *it <= own));
                    let mut totals = vec![from; before];
                    if before < through {
                        totals.extend(read(&cluster, base, end, &seconds[before..through]).await?);
                    }
                    totals.resize(seconds.len(), to);
                    for (step, pair) in steps.iter_mut().zip(totals.windows(2)) {
                        step.add(pair[1].since(pair[0]));
                    }
                }
                SpanLog::GivenUp => gaps.push((first..=last, to.since(from))),
                SpanLog::EmptyUntil(_) | SpanLog::Open => {}
            }
        }
        gaps.retain(|(_, it)| *it != Traffic::default());
        Ok(Timeline { steps, gaps })
    })
}

/// Each span with the clock at its end, and its last second. Writes with a time that was far ahead count for the second
/// in which it was corrected.
fn ended_spans(volume: &Volume) -> impl Iterator<Item = (Span<'_>, Clock, u64)> {
    let mut last = u64::MAX;
    let newest_first = volume.spans().into_iter().rev().filter_map(|span| {
        let clock = span.end?.clock?;
        last = last.min(clock.second);
        Some((span, clock, last))
    });
    Vec::from_iter(newest_first).into_iter().rev()
}

/// The totals of the log up to each of these seconds. The segment is not pinned, so this stops when the history drops
/// it. Otherwise its blocks would seem to be lost.
async fn read(
    cluster: &Cluster,
    base: &Snapshot,
    end: &Snapshot,
    seconds: &[u64],
) -> Result<Vec<Traffic>, Error> {
    let totals = async {
        let mut segment = Segment::open(cluster, &base.head, &end.head).await?;
        let mut totals = Vec::new();
        for second in seconds {
            totals.push(segment.traffic_before(*second).await?);
        }
        Ok(totals)
    };
    let is_this = |span: &Span<'_>| {
        span.base.id == base.id && matches!(span.log, SpanLog::Until(it) if it.id == end.id)
    };
    let is_gone = |known: &Known| {
        known.volume(cluster.identity.volume, |it| it.spans().iter().any(is_this)) != Some(true)
    };
    let totals = tokio::select! {
        biased;
        totals = totals => totals,
        () = cluster.view.wait_for(|known| is_gone(known).then_some(())) => return Err(Error::HistoryGone),
    };
    // The view may be behind. It also keeps the last state of a purged volume, so only a query finds that it has gone.
    cluster.follow().await?;
    if is_gone(&cluster.view.read()) { Err(Error::HistoryGone) } else { totals }
}
