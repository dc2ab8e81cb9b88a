//! Decides whether a connection is busy: the server has much work, and most of it does not wait for the reply to
//! one request of this connection. Pure.

use std::time::Duration;

use tokio::time::Instant;

/// The time between two decisions.
const PERIOD: Duration = Duration::from_millis(50);
/// With less [`work`] in a millisecond, one thread has time to spare.
const MUCH: u128 = 4;
/// From this many other requests on, a client does not just wait.
const DEEP: usize = 3;

/// What a request costs, in small requests.
pub(super) fn work(bytes: u64) -> u64 {
    1 + bytes / (8 << 10)
}

/// The requests of a connection since the last decision.
#[derive(Debug)]
pub(super) struct Load {
    began: Instant,
    /// The work of the server until then.
    before: u64,
    /// The work of small requests that had few others beside them.
    lonely: u64,
    is_busy: bool,
}

impl Load {
    pub(super) fn new(began: Instant, before: u64) -> Self {
        Self { began, before, lonely: 0, is_busy: false }
    }

    /// Counts a request, whose work is part of `all`. Returns whether the connection is busy.
    pub(super) fn count(&mut self, own: u64, in_flight: usize, all: u64, now: Instant) -> bool {
        if in_flight < DEEP && own < work(256 << 10) {
            self.lonely += own;
        }
        let (elapsed, done) = (now - self.began, all - self.before);
        if elapsed >= PERIOD {
            // A connection that has moved answers sooner, so it has less in flight. That must not bring it back.
            let tenths = if self.is_busy { 9 } else { 6 };
            let is_much = u128::from(done) >= MUCH * elapsed.as_millis();
            *self = Self {
                is_busy: is_much && self.lonely * 10 <= done * tenths,
                ..Self::new(now, all)
            };
        }
        self.is_busy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a connection is busy after each second: with requests of this size, rate and depth, on this many connections.
    fn check(seconds: &[(u64, u32, usize, u64)]) -> Vec<bool> {
        let (mut now, mut all) = (Instant::now(), 0);
        let mut load = Load::new(now, all);
        let second = |&(kib, rate, depth, connections): &(u64, u32, usize, u64)| {
            for _ in 0..rate {
                now += Duration::from_secs(1) / rate;
                all += work(kib << 10) * connections;
                load.count(work(kib << 10), depth - 1, all, now);
            }
            load.is_busy
        };
        seconds.iter().map(second).collect()
    }

    #[test]
    fn a_client_that_waits_for_each_reply_stays_or_returns() {
        let (single, deep) = ((4, 20_000, 1, 1), (4, 20_000, 32, 1));
        assert_eq!(check(&[single, deep, single]), [false, true, false]);
    }

    #[test]
    fn many_connections_and_large_requests_move_unless_there_is_little_work() {
        assert_eq!(check(&[(4, 1000, 1, 16), (4, 100, 32, 16)]), [true, false]);
        assert_eq!(check(&[(1024, 200, 1, 1), (1024, 5, 8, 1)]), [true, false]);
    }
}
