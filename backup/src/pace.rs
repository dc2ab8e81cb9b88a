//! Slows copies down: to the rate that a user has set, and while clients flush.

use std::cell::Cell;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

/// How long clients count as active after a flush.
const ACTIVE: Duration = Duration::from_millis(500);
/// How long to rest after a step while they are, as a multiple of the time that it took.
const REST: u32 = 8;
/// A step that has waited for a dead peer has cost nothing meanwhile.
const REST_MAX: Duration = Duration::from_secs(1);
/// How often a second a sender looks for a new rate.
const RATE_STEPS: u64 = 4;

/// A limit that can change at any time.
#[derive(Default)]
pub(crate) struct Rate {
    /// 0 is no limit.
    pub(crate) bytes_per_second: Cell<u64>,
    turn: Mutex<()>,
}

impl Rate {
    /// Waits for as long as these bytes take, after those that came before.
    pub(crate) async fn admit(&self, mut bytes: u64, is_needed: impl Fn() -> bool) {
        let _turn = self.turn.lock().await;
        while let (1.., rate @ 1..) = (bytes, self.bytes_per_second.get())
            && is_needed()
        {
            let part = bytes.min(rate.div_ceil(RATE_STEPS));
            sleep(Duration::from_micros(part * 1_000_000 / rate)).await;
            bytes -= part;
        }
    }
}

/// Leaves the disks and the processors of a peer to its clients.
#[derive(Default)]
pub(crate) struct Pacer {
    syncs: Cell<u64>,
    active_until: Cell<Option<Instant>>,
    /// When the next step may begin.
    turn: Mutex<Option<Instant>>,
}

impl Pacer {
    /// Takes the number of syncs that the peer has made so far.
    pub(crate) fn observe(&self, syncs: u64) {
        if self.syncs.replace(syncs) != syncs {
            self.active_until.set(Some(Instant::now() + ACTIVE));
        }
    }

    pub(crate) async fn run<T>(&self, step: impl Future<Output = T>) -> T {
        let mut turn = self.turn.lock().await;
        if self.active_until.get() < Some(Instant::now()) {
            drop(turn);
            return step.await;
        }
        sleep_until(turn.unwrap_or_else(Instant::now)).await;
        let (began, mut step) = (Instant::now(), std::pin::pin!(step));
        // A step that hangs must not keep the turn from other jobs.
        let quick = tokio::time::timeout(REST_MAX, &mut step).await;
        *turn = Some(Instant::now() + REST_MAX.min(began.elapsed() * REST));
        drop(turn);
        match quick {
            Ok(result) => result,
            Err(_) => step.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_senders_share_a_rate() {
        let (rate, began) = (Rate::default(), Instant::now());
        rate.admit(1 << 30, || true).await;
        rate.bytes_per_second.set(1000);
        join_all([1500, 2500].map(|bytes| rate.admit(bytes, || true))).await;
        assert_eq!(began.elapsed(), Duration::from_secs(4));
    }

    #[tokio::test(start_paused = true)]
    async fn steps_rest_only_while_clients_flush() {
        let (pacer, step) = (Pacer::default(), Duration::from_millis(10));
        for (syncs, steps) in [(0, 1), (1, 2 + REST)] {
            pacer.observe(syncs);
            let began = Instant::now();
            join_all([(); 2].map(|()| pacer.run(async { sleep(step).await }))).await;
            assert_eq!(began.elapsed(), step * steps);
        }
    }
}
