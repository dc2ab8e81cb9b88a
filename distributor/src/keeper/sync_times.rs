//! How long the syncs of a disk take. Pure.

use std::collections::VecDeque;
use std::time::Duration;

/// A period ends with each [check of the disk](crate::disk), so these span at least 20 s.
const PERIODS: usize = 5;

#[derive(Debug, Default)]
pub(super) struct SyncTimes {
    /// Older syncs count less.
    pub(super) mean_micros: u64,
    /// The sum and the number of the syncs since the last check.
    current: (u64, u64),
    /// The mean of each of the last periods.
    periods: VecDeque<u64>,
}

impl SyncTimes {
    pub(super) fn record(&mut self, took: Duration) {
        self.add(took, 1);
    }

    pub(super) fn record_check(&mut self, took: Duration) {
        // An idle disk has no other syncs, so a single long one would stay in the mean for minutes.
        self.add(took, 8);
        let (sum, count) = std::mem::take(&mut self.current);
        self.periods.push_front(sum / count);
        self.periods.truncate(PERIODS);
    }

    /// The mean of the best period, which no hiccup raises. Zero until there are enough periods.
    pub(super) fn sustained_micros(&self) -> u64 {
        let best = self.periods.iter().copied().min();
        best.filter(|_| self.periods.len() == PERIODS).unwrap_or_default()
    }

    /// One that is shorter than the mean weighs so many `sixteenths`.
    fn add(&mut self, took: Duration, sixteenths: u64) {
        let took = u64::from(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        let mean = &mut self.mean_micros;
        let weight = if took < *mean { sixteenths } else { 1 };
        *mean = if *mean == 0 { took } else { (*mean * (16 - weight) + took * weight) / 16 };
        self.current = (self.current.0 + took, self.current.1 + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each period has the milliseconds of its syncs, of which the last is the check.
    fn after(periods: &[&[u64]]) -> SyncTimes {
        let mut times = SyncTimes::default();
        for (check, syncs) in periods.iter().filter_map(|period| period.split_last()) {
            syncs.iter().for_each(|ms| times.record(Duration::from_millis(*ms)));
            times.record_check(Duration::from_millis(*check));
        }
        times
    }

    #[test]
    fn an_idle_disk_soon_forgets_one_long_sync() {
        assert_eq!(after(&[&[320, 0], &[0], &[0], &[0], &[0]]).mean_micros, 10_000);
    }

    #[test]
    fn only_lasting_slowness_is_sustained() {
        let sustained = |periods: &[&[u64]]| after(periods).sustained_micros() / 1000;
        assert_eq!(sustained(&[&[40], &[40]]), 0);
        assert_eq!(sustained(&[&[3], &[900], &[900, 900], &[900], &[900]]), 3);
        assert_eq!(sustained(&[&[3], &[90], &[90, 90, 0], &[90], &[90], &[90]]), 60);
    }
}
