//! Measures how much of the time clients wait for this peer. Rebuilds yield only to clients that wait a lot, because
//! they are busy or because the rebuild has slowed them down. Moves of cold data yield unless clients are nearly idle.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The waiting time that is charged for each request, in addition to its wait for the disk.
const REQUEST_MICROS: u64 = 100;
/// Clients may wait for a fifth of the time, and for this long in addition, before they count as held up.
const SHARE: u32 = 5;
const BURST: Duration = Duration::from_millis(40);
/// Clients count as active if they wait for more than a fiftieth of the time.
const ACTIVE_SHARE: u32 = 50;

#[derive(Debug, Default)]
pub(crate) struct ClientLoad {
    /// The total waiting time of clients since the start.
    waited_micros: AtomicU64,
    held_up: Mutex<Seen>,
    active: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    at: Option<Instant>,
    waited_micros: u64,
    /// By how much the waits exceed their share.
    excess: Duration,
    hold_ups: u64,
}

impl ClientLoad {
    pub(crate) fn add_requests(&self, count: u64) {
        self.waited_micros.fetch_add(count * REQUEST_MICROS, Ordering::Relaxed);
    }

    pub(crate) fn add_wait(&self, wait: Duration) {
        let micros = u64::try_from(wait.as_micros()).unwrap_or(0);
        self.waited_micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// A number that grows with each call while clients are held up.
    pub(crate) fn hold_ups(&self) -> u64 {
        self.look(&mut self.held_up.lock(), SHARE)
    }

    /// A number that grows with each call while clients are active.
    pub(crate) fn activity(&self) -> u64 {
        self.look(&mut self.active.lock(), ACTIVE_SHARE)
    }

    fn look(&self, seen: &mut Seen, share: u32) -> u64 {
        let total = self.waited_micros.load(Ordering::Relaxed);
        let now = Instant::now();
        let waited = Duration::from_micros(
            total.wrapping_sub(std::mem::replace(&mut seen.waited_micros, total)),
        );
        let allowed = seen.at.replace(now).map_or(waited, |last| (now - last) / share);
        seen.excess = (seen.excess + waited).saturating_sub(allowed).min(2 * BURST);
        seen.hold_ups += u64::from(seen.excess > BURST);
        seen.hold_ups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_are_held_up_if_they_are_busy_or_slow() {
        // Every 100 ms, this many requests wait this long.
        let is_held_up = async |requests: u32, wait_ms: u64| {
            let load = ClientLoad::default();
            for _ in 0..20 {
                load.hold_ups();
                load.add_requests(requests.into());
                load.add_wait(Duration::from_millis(wait_ms) * requests);
                tokio::time::advance(Duration::from_millis(100)).await;
            }
            load.hold_ups() > 0
        };
        assert!(!is_held_up(1, 10).await && !is_held_up(100, 0).await);
        assert!(is_held_up(1, 30).await && is_held_up(50, 1).await && is_held_up(1000, 0).await);
    }
}
