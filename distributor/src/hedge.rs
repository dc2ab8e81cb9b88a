//! Gets some answers from several sources, without waiting long for a slow one.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;
use torus_blockstore::PeerId;

use crate::PeerError;

/// The time without a reply after which another peer is tried too.
pub(crate) const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// Data could not be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Miss {
    /// A peer that may have helped, and did not answer.
    pub(crate) silent: Option<PeerId>,
}

impl Miss {
    pub(crate) fn of(peer: PeerId, error: &PeerError) -> Self {
        Self { silent: error.is_silence().then_some(peer) }
    }
}

/// The results of the first `needed` attempts that succeed. So many run at once, and one more after each delay.
pub(crate) async fn gather<T, F: Future<Output = Result<T, Miss>>>(
    needed: usize,
    attempts: Vec<F>,
) -> Result<Vec<T>, Miss> {
    let mut attempts = attempts.into_iter();
    let mut running: FuturesUnordered<F> = attempts.by_ref().take(needed).collect();
    let (mut found, mut silent) = (Vec::new(), None);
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
