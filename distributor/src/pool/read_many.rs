//! Reads ranges of many blocks with a few requests to each peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, timeout};
use torus_blockstore::{BlockRef, ByteRange, PeerId};

use super::Shared;
use super::coded::Stripe;
use crate::hedge::HEDGE_DELAY;
use crate::outliers::Doubt;
use crate::{PeerError, Refusal, Request, Response};

/// The most ranges per request. The disk gets all at once, and a hard disk reads this many within [`HEDGE_DELAY`].
const RANGES_MAX: usize = 64;

/// How long the source of a block is remembered. A stale one only makes the caller fall back to single reads.
const REMEMBERED_FOR: Duration = Duration::from_millis(100);

/// Caches where recently read blocks are: their pieces, or the nearest copy. Scans of aged volumes revisit them often.
#[derive(Default)]
pub(super) struct Sources {
    blocks: BTreeMap<BlockRef, (Option<Stripe>, Option<PeerId>)>,
    until: Option<Instant>,
}

/// Ranges for one peer, each with its position in the result.
#[derive(Default)]
struct Batch {
    ranges: Vec<(BlockRef, ByteRange)>,
    positions: Vec<usize>,
    bytes: u32,
}

pub(super) fn read_many(
    shared: &Arc<Shared>,
    ranges: &[(BlockRef, ByteRange)],
) -> BoxFuture<'static, Vec<Option<Bytes>>> {
    let mut open = BTreeMap::<PeerId, Batch>::new();
    let mut full = Vec::new();
    // Take the cache out of its mutex, so that other threads need not wait.
    let mut sources = std::mem::take(&mut *shared.sources.lock());
    let now = Instant::now();
    if sources.until < Some(now) {
        sources = Sources { until: Some(now + REMEMBERED_FOR), ..Sources::default() };
    }
    let is_fit = |peer: &PeerId| {
        let outliers = shared.outliers.lock();
        ![Doubt::Outdated, Doubt::Late].into_iter().any(|it| outliers.is_doubted(*peer, it, now))
    };
    for (position, &(block, range)) in ranges.iter().enumerate() {
        let (stripe, peer) =
            sources.blocks.entry(block).or_insert_with(|| match shared.expected_stripe(block) {
                None => (None, shared.good_places(&block).first().copied().filter(is_fit)),
                stripe => (stripe, None),
            });
        let located = match stripe {
            Some(stripe) => stripe.locate(range, shared.block_size),
            None => peer.map(|peer| (peer, block, range)),
        };
        let Some((peer, block, range)) = located else { continue };
        let batch = open.entry(peer).or_default();
        if batch.ranges.len() == RANGES_MAX || batch.bytes + range.length > shared.block_size {
            full.push((peer, std::mem::take(batch)));
        }
        batch.ranges.push((block, range));
        batch.positions.push(position);
        batch.bytes += range.length;
    }
    *shared.sources.lock() = sources;
    let answers = full.into_iter().chain(open).map(|(peer, batch)| {
        let answer = shared.ask(peer, Request::ReadMany(batch.ranges.clone()));
        async move { (peer, batch, timeout(HEDGE_DELAY, answer).await) }
    });
    let answers = join_all(answers);
    let mut found = vec![None; ranges.len()];
    let shared = Arc::clone(shared);
    async move {
        for (peer, batch, answer) in answers.await {
            if matches!(answer, Ok(Err(PeerError::Refused(Refusal::Invalid)))) {
                exclude(&shared, peer, Doubt::Outdated);
            } else if let Ok(Ok(Response::Data(mut data))) = answer
                && data.len() == batch.bytes as usize
            {
                for (position, (_, range)) in batch.positions.into_iter().zip(batch.ranges) {
                    found[position] = Some(data.split_to(range.length as usize));
                }
            }
        }
        found
    }
    .boxed()
}

/// Keeps these reads away from a peer for as long as the doubt lasts.
pub(super) fn exclude(shared: &Shared, peer: PeerId, doubt: Doubt) {
    shared.outliers.lock().doubt(peer, doubt, Instant::now());
    shared.sources.lock().until = None;
}
