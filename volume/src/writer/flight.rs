//! How many bytes a writer may have in flight to the peers, apart from flushes. Pure.
//!
//! They should keep the peers busy, and not be more, because the flushes of all volumes wait behind them in the connections. So
//! the limit grows while appends take hardly longer than the quickest one, as on a long link, and shrinks when they queue up.
//! TCP Vegas works like that (Brakmo and Peterson, 1995).

use std::time::Duration;

/// How long an append may wait in a queue, besides a quarter of the quickest time.
const QUEUEING: Duration = Duration::from_millis(3);

#[derive(Debug)]
pub(super) struct Flight {
    limit: usize,
    least: usize,
    most: usize,
    quickest: Duration,
}

impl Flight {
    pub(super) fn new(least: usize, most: usize) -> Self {
        Self { limit: least, least, most: most.max(least), quickest: Duration::MAX }
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// An append of `bytes` was acknowledged without a sync, while `in_flight` were on their way.
    pub(super) fn acknowledged(&mut self, bytes: usize, took: Duration, in_flight: usize) {
        self.quickest = self.quickest.min(took);
        if took > self.quickest * 5 / 4 + QUEUEING {
            self.limit = self.limit.saturating_sub(bytes / 4).max(self.least);
        } else if 2 * in_flight >= self.limit {
            self.limit = self.most.min(self.limit + bytes);
        }
    }

    /// Begins anew, as the path may have changed. The quickest time can only be found while the queue is short.
    pub(super) fn restart(&mut self) {
        *self = Self::new(self.least, self.most);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit in MiB of a writer that always uses it.
    fn settled(round_trip_ms: u64, mib_per_second: u64) -> usize {
        let mut flight = Flight::new(1 << 20, 8 << 20);
        for _ in 0..1000 {
            let sending = Duration::from_micros(flight.limit() as u64 / mib_per_second);
            let took = sending.max(Duration::from_millis(round_trip_ms));
            flight.acknowledged(512 << 10, took, flight.limit());
        }
        flight.limit() >> 20
    }

    #[test]
    fn the_limit_grows_on_a_long_link_but_not_on_a_slow_one() {
        assert_eq!(settled(2, 3000), 8);
        assert_eq!(settled(40, 200), 8);
        assert_eq!(settled(2, 40), 1);
    }
}
