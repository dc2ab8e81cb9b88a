//! Hedged requests: collects answers from several sources, without waiting long for a slow one.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;
use torus_blockstore::PeerId;

use crate::PeerError;

/// The time without a reply after which another peer is tried too.
pub(crate) const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// On average, one in this many reads may ask a second peer early, as in Dean and Barroso, "The Tail at Scale" (2013).
const READS_PER_HEDGE: u32 = 20;
/// The largest burst of early hedges.
const HEDGES_MAX: u32 = 64;

/// The delay after which a read that should take `expected` asks a second peer, if the [`Budget`] allows it.
pub(crate) fn early_delay(expected: Duration) -> Duration {
    (4 * expected).clamp(Duration::from_millis(10), HEDGE_DELAY)
}

/// Limits early hedges, so that they do not add to an overload. Holds a debt that hedges raise and reads reduce.
#[derive(Debug, Default)]
pub(crate) struct Budget(AtomicU32);

impl Budget {
    pub(crate) fn count_read(&self) {
        _ = self.0.try_update(Relaxed, Relaxed, |debt| debt.checked_sub(1));
    }

    pub(crate) fn take_hedge(&self) -> bool {
        let add =
            |debt| Some(debt + READS_PER_HEDGE).filter(|it| *it <= HEDGES_MAX * READS_PER_HEDGE);
        self.0.try_update(Relaxed, Relaxed, add).is_ok()
    }
}

/// Data could not be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Miss {
    /// A peer that may have the data, but did not answer.
    pub(crate) silent: Option<PeerId>,
}

impl Miss {
    pub(crate) fn of(peer: PeerId, error: &PeerError) -> Self {
        Self { silent: error.is_silence().then_some(peer) }
    }
}

/// The first `needed` successful results. Runs that many attempts at once, and one more after each hedge delay.
pub(crate) async fn gather<T, F: Future<Output = Result<T, Miss>>>(
    needed: usize,
    attempts: Vec<F>,
) -> Result<Vec<T>, Miss> {
    let mut attempts = attempts.into_iter();
    let mut running: FuturesUnordered<F> = attempts.by_ref().take(needed).collect();
    let mut found = Vec::new();
    let mut silent = None;
    while found.len() < needed {
        tokio::select! {
            biased;
            result = running.next() => match result.ok_or(Miss { silent })? {
                Ok(value) => found.push(value),
                Err(miss) => {
                    silent = silent.or(miss.silent);
                    running.extend(attempts.next());
                }
            },
            () = sleep(HEDGE_DELAY), if attempts.len() > 0 => running.extend(attempts.next()),
        }
    }
    Ok(found)
}

/// The result of the first attempt that succeeds.
pub(crate) async fn first<T, F: Future<Output = Result<T, Miss>>>(
    attempts: Vec<F>,
) -> Result<T, Miss> {
    gather(1, attempts).await?.pop().ok_or_else(Miss::default)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_burst_one_read_in_twenty_is_hedged() {
        let budget = Budget::default();
        assert_eq!((0..100).filter(|_| budget.take_hedge()).count(), 64);
        let reads = (0..1000).inspect(|_| budget.count_read());
        assert_eq!(reads.filter(|_| budget.take_hedge()).count(), 50);
    }
}
