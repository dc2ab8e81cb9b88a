//! How long the syncs or the reads of a disk take. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// A disk counts as slow only if the slowness lasts this long.
const LASTING: Duration = Duration::from_secs(20);
/// The write rate that any healthy disk reaches: 25 MB/s. A sync of much data shows a busy disk, not a slow one.
const BYTES_PER_MICRO: u64 = 25;
/// How many periods (or all, if fewer) must be slower than their writes explain. A single stall can span two.
const SLOW_PERIODS: usize = 3;

/// The latencies of one kind of disk operation, in periods. A period ends with each [check](crate::disk).
#[derive(Debug, Default)]
pub(super) struct DiskTimes {
    /// The moving average of the latency.
    pub(super) mean_micros: u64,
    /// The sum and the number of the times in this period.
    current: (u64, u64),
    /// The most recent periods, oldest first.
    periods: VecDeque<Period>,
    check_began: Option<Instant>,
}

#[derive(Debug)]
struct Period {
    end: Instant,
    mean_micros: u64,
    /// The part of the mean that the writes of this period do not explain.
    unexplained_micros: u64,
}

impl DiskTimes {
    pub(super) fn record(&mut self, took: Duration) {
        self.add(took, 1);
    }

    pub(super) fn begin_check(&mut self, now: Instant) {
        self.check_began = Some(now);
    }

    /// Ends a check and its period, in which `bytes` were written.
    pub(super) fn end_check(&mut self, bytes: u64, now: Instant) {
        let Some(began) = self.check_began.take() else { return };
        // An idle disk has no other operations, so a single long one would stay in the mean for minutes.
        self.add(now - began, 8);
        let (sum, count) = std::mem::take(&mut self.current);
        let unexplained_micros = sum.saturating_sub(bytes / BYTES_PER_MICRO) / count;
        self.periods.push_back(Period { end: now, mean_micros: sum / count, unexplained_micros });
        while self.periods.get(1).is_some_and(|it| it.end + LASTING <= now) {
            self.periods.pop_front();
        }
    }

    /// The sustained latency of the last periods, or the age of a hanging check. Zero until there are enough periods.
    pub(super) fn sustained_micros(&self, now: Instant) -> u64 {
        let is_old = |time: &Instant| *time + LASTING <= now;
        let hanging = self.check_began.filter(is_old).map(|began| micros(now - began));
        let are_enough = self.periods.front().is_some_and(|it| is_old(&it.end));
        hanging.or(self.usual_micros().filter(|_| are_enough)).unwrap_or_default()
    }

    /// The latency that the periods prove. One fast period shows that the disk is not slow. A busy
    /// period proves nothing, so it is enough that a few are slower than their writes explain.
    fn usual_micros(&self) -> Option<u64> {
        let best = self.periods.iter().map(|it| it.mean_micros).min()?;
        let mut unexplained = Vec::from_iter(self.periods.iter().map(|it| it.unexplained_micros));
        unexplained.sort_unstable();
        Some(best.min(unexplained[unexplained.len().saturating_sub(SLOW_PERIODS)]).max(1))
    }

    /// Adds a latency to the moving average, with a weight of `sixteenths`/16 if it is below it, and of 1/16 otherwise.
    fn add(&mut self, took: Duration, sixteenths: u64) {
        let took = micros(took);
        let mean = &mut self.mean_micros;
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

    /// Each period has the milliseconds of its syncs, of which the last is the check.
    /// `mebibytes` says how much each period writes, and is cycled.
    fn after(periods: &[&[u64]], mebibytes: &[u64]) -> (DiskTimes, Instant) {
        let (mut times, mut now) = (DiskTimes::default(), Instant::now());
        for (period, mebibytes) in periods.iter().zip(mebibytes.iter().cycle()) {
            let (check, syncs) = period.split_last().unwrap();
            syncs.iter().for_each(|ms| times.record(Duration::from_millis(*ms)));
            times.begin_check(now + Duration::from_secs(5));
            now += Duration::from_millis(5000 + check);
            times.end_check(mebibytes << 20, now);
        }
        (times, now)
    }

    fn sustained_ms(periods: &[&[u64]], mebibytes: &[u64]) -> u64 {
        let (times, now) = after(periods, mebibytes);
        times.sustained_micros(now) / 1000
    }

    #[test]
    fn an_idle_disk_soon_forgets_one_long_sync() {
        assert_eq!(after(&[&[320, 0], &[0], &[0], &[0], &[0]], &[0]).0.mean_micros, 10_000);
    }

    #[test]
    fn only_lasting_slowness_is_sustained() {
        assert_eq!(sustained_ms(&[&[40], &[40]], &[0]), 0);
        assert_eq!(sustained_ms(&[&[3], &[900], &[900, 900], &[900], &[900]], &[0]), 3);
        assert_eq!(sustained_ms(&[&[3], &[90], &[90, 90, 0], &[90], &[90], &[90]], &[0]), 60);
        assert_eq!(sustained_ms(&[&[3], &[15_000], &[15_000]], &[0]), 15_000);
    }

    #[test]
    fn a_disk_that_writes_much_is_not_slow() {
        assert_eq!(sustained_ms(&[&[400; 10][..]; 6], &[200]), 0);
    }

    #[test]
    fn a_burst_of_writes_does_not_hide_a_slow_disk() {
        assert_eq!(sustained_ms(&[&[120][..]; 5], &[0, 0, 0, 0, 200]), 120);
        assert_eq!(sustained_ms(&[&[120][..]; 5], &[200, 200, 0, 0, 0]), 120);
        assert_eq!(sustained_ms(&[&[120], &[900], &[120], &[120], &[900]], &[0, 200, 0]), 120);
    }

    #[test]
    fn hiccups_of_a_busy_disk_do_not_make_it_slow() {
        assert_eq!(sustained_ms(&[&[400][..]; 5], &[200, 0, 0, 200, 200]), 0);
        assert_eq!(sustained_ms(&[&[5000], &[15_000]], &[200, 0]), 0);
        assert_eq!(sustained_ms(&[&[400], &[15_000], &[15_000, 400]], &[200, 20, 20]), 0);
    }

    #[test]
    fn a_check_that_hangs_counts() {
        let (mut times, now) = after(&[&[3]], &[0]);
        times.begin_check(now);
        assert_eq!(times.sustained_micros(now + LASTING), 20_000_000);
    }
}
