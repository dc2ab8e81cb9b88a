//! How long the syncs or the reads of a disk take. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// What ends sooner is a hiccup.
const LASTING: Duration = Duration::from_secs(20);
/// Any sound disk writes this fast: 25 MB/s. So a sync of much data shows a busy disk, and not a slow one.
const BYTES_PER_MICRO: u64 = 25;

/// A period ends with each [check of the disk](crate::disk).
#[derive(Debug, Default)]
pub(super) struct DiskTimes {
    /// Older operations count less.
    pub(super) mean_micros: u64,
    /// The sum and the number of the times in this period.
    current: (u64, u64),
    /// The end and the mean of the last periods, oldest first.
    periods: VecDeque<(Instant, u64)>,
    check_began: Option<Instant>,
}

impl DiskTimes {
    pub(super) fn record(&mut self, took: Duration) {
        self.add(took, 1);
    }

    pub(super) fn begin_check(&mut self, now: Instant) {
        self.check_began = Some(now);
    }

    /// The disk has written so many `bytes` in this period.
    pub(super) fn end_check(&mut self, bytes: u64, now: Instant) {
        let Some(began) = self.check_began.take() else { return };
        // An idle disk has no other operations, so a single long one would stay in the mean for minutes.
        self.add(now - began, 8);
        let (sum, count) = std::mem::take(&mut self.current);
        self.periods.push_back((now, sum.saturating_sub(bytes / BYTES_PER_MICRO) / count));
        while self.periods.get(1).is_some_and(|(end, _)| *end + LASTING <= now) {
            self.periods.pop_front();
        }
    }

    /// The mean of the best recent period, or the age of a check that hangs. Zero until there are enough periods.
    pub(super) fn sustained_micros(&self, now: Instant) -> u64 {
        let is_old = |time: &Instant| *time + LASTING <= now;
        let hanging = self.check_began.filter(is_old).map(|began| micros(now - began));
        let are_enough = self.periods.front().is_some_and(|(end, _)| is_old(end));
        let best = self.periods.iter().map(|(_, mean)| (*mean).max(1)).min().filter(|_| are_enough);
        hanging.or(best).unwrap_or_default()
    }

    /// One that is shorter than the mean weighs so many `sixteenths`.
    fn add(&mut self, took: Duration, sixteenths: u64) {
        let (took, mean) = (micros(took), &mut self.mean_micros);
        let weight = if took < *mean { sixteenths } else { 1 };
        *mean = if *mean == 0 { took } else { (*mean * (16 - weight) + took * weight) / 16 };
        self.current = (self.current.0 + took, self.current.1 + 1);
    }
}

fn micros(time: Duration) -> u64 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each period writes `bytes`, and has the milliseconds of its syncs, of which the last is the check.
    fn after(periods: &[&[u64]], bytes: u64) -> (DiskTimes, Instant) {
        let (mut times, mut now) = (DiskTimes::default(), Instant::now());
        for (check, syncs) in periods.iter().filter_map(|period| period.split_last()) {
            syncs.iter().for_each(|ms| times.record(Duration::from_millis(*ms)));
            times.begin_check(now + Duration::from_secs(5));
            now += Duration::from_millis(5000 + check);
            times.end_check(bytes, now);
        }
        (times, now)
    }

    fn sustained_ms(periods: &[&[u64]], bytes: u64) -> u64 {
        let (times, now) = after(periods, bytes);
        times.sustained_micros(now) / 1000
    }

    #[test]
    fn an_idle_disk_soon_forgets_one_long_sync() {
        assert_eq!(after(&[&[320, 0], &[0], &[0], &[0], &[0]], 0).0.mean_micros, 10_000);
    }

    #[test]
    fn only_lasting_slowness_is_sustained() {
        assert_eq!(sustained_ms(&[&[40], &[40]], 0), 0);
        assert_eq!(sustained_ms(&[&[3], &[900], &[900, 900], &[900], &[900]], 0), 3);
        assert_eq!(sustained_ms(&[&[3], &[90], &[90, 90, 0], &[90], &[90], &[90]], 0), 60);
        assert_eq!(sustained_ms(&[&[3], &[15_000], &[15_000]], 0), 15_000);
    }

    #[test]
    fn a_disk_that_writes_much_is_not_slow() {
        assert_eq!(sustained_ms(&[&[400; 10][..]; 6], 200 << 20), 0);
    }

    #[test]
    fn a_check_that_hangs_counts() {
        let (mut times, now) = after(&[&[3]], 0);
        times.begin_check(now);
        assert_eq!(times.sustained_micros(now + LASTING), 20_000_000);
    }
}
