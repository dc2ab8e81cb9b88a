//! Reads the history of a volume: makes a volume as it was at some second, and counts what was written when. Neither
//! needs the key. The [writer](crate::writer) keeps the log that both read.

mod replay;
mod segment;

use futures::future::BoxFuture;
use torus_blockstore::Epoch;
use torus_metadata::{Snapshot, Span, SpanLog, Volume};

pub use self::replay::replay;
use self::segment::Segment;
use crate::cluster::Cluster;
use crate::{Error, Options, Services};

/// Bytes that clients have written to a volume, and that they have trimmed or zeroed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub written: u64,
    pub trimmed: u64,
}

/// The traffic from each of these ascending seconds to the next, up to the last point of the history. Where the log
/// was given up, all traffic between two points counts for the second of the later one.
///
/// # Errors
/// A block of the log cannot be read.
pub fn traffic<'a>(
    services: &'a Services,
    volume: &'a Volume,
    seconds: &'a [u64],
    options: &'a Options,
) -> BoxFuture<'a, Result<Vec<Traffic>, Error>> {
    Box::pin(async move {
        let cluster = Cluster::new(services, volume, Epoch(0), options, None);
        let _followed = cluster.follow().await?;
        let mut totals = Vec::new();
        for seconds in seconds.chunk_by(|a, b| volume.span_at(*a) == volume.span_at(*b)) {
            if let Some(Span { base, log: SpanLog::Until(end) }) = volume.span_at(seconds[0]) {
                let mut segment = Segment::open(&cluster, base, end).await?;
                for second in seconds {
                    totals.push(segment.traffic_before(*second).await?);
                }
                continue;
            }
            let before = |second: &u64| {
                let last = volume.points().rfind(|it| it.clock().second < *second);
                last.or(volume.points().next()).map(Traffic::until).unwrap_or_default()
            };
            totals.extend(seconds.iter().map(before));
        }
        let between = |pair: &[Traffic]| Traffic {
            written: pair[1].written.saturating_sub(pair[0].written),
            trimmed: pair[1].trimmed.saturating_sub(pair[0].trimmed),
        };
        Ok(totals.windows(2).map(between).collect())
    })
}

impl Traffic {
    fn until(point: &Snapshot) -> Self {
        Self { written: point.clock().written, trimmed: point.clock().trimmed }
    }
}
