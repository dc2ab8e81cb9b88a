//! Counts what was written to a volume when, from the totals in the clock records of its log.

use std::ops::RangeInclusive;

use futures::future::BoxFuture;
use torus_blockstore::Epoch;
use torus_metadata::{Span, SpanLog, Volume};

use super::segment::{Segment, Traffic};
use crate::cluster::Cluster;
use crate::{Error, Options, Services};

/// The traffic of a volume over time.
#[derive(Clone, Debug)]
pub struct Timeline {
    /// From each of the chosen seconds to the next. Writes after the last point are missing.
    pub steps: Vec<Traffic>,
    /// What no step has, because the log of these seconds was given up. Oldest first.
    pub gaps: Vec<(RangeInclusive<u64>, Traffic)>,
}

/// `seconds` must ascend.
///
/// # Errors
/// A block of the log cannot be read.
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
        // Writes with a time that was far ahead count for the second in which it was corrected.
        let (mut gaps, mut last) = (Vec::new(), u64::MAX);
        for Span { base, log, end } in volume.spans().into_iter().rev() {
            let Some(clock) = end.and_then(|it| it.clock) else { continue };
            let [from, to] = [base.clock(), clock].map(Traffic::until);
            last = last.min(clock.second);
            let first = last.min(base.clock().second);
            match log {
                SpanLog::Until(end) => {
                    let [before, through] =
                        [first, last].map(|own| seconds.partition_point(|it| *it <= own));
                    let mut totals = vec![from; before];
                    if before < through {
                        let mut segment = Segment::open(&cluster, base, end).await?;
                        for second in &seconds[before..through] {
                            totals.push(segment.traffic_before(*second).await?);
                        }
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
        let gaps = gaps.into_iter().rev().filter(|(_, it)| *it != Traffic::default()).collect();
        Ok(Timeline { steps, gaps })
    })
}
