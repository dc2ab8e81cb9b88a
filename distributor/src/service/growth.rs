//! How fast clients fill a store. Pure.
//!
//! Blocks that rebalancing adds or removes do not count: a new peer would seem to fill within hours. Nor does a single
//! burst, such as an import: a period is divided into three parts, and its rate is that of the slowest one.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;
use torus_blockstore::{BlockRef, VolumeId};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// How long samples are kept. One day shows steady growth; three also show the growth from a daily job.
const HISTORY: Duration = DAY.saturating_mul(3);
/// The shortest time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(300);

/// The used blocks of a store during the [`HISTORY`], or since its daemon was started.
#[derive(Debug, Default)]
pub(super) struct Growth {
    /// Samples of the used blocks, excluding moved ones, oldest first.
    samples: VecDeque<(Instant, i64)>,
    /// The blocks that rebalancing has added, minus those that it has removed.
    pub(super) moved: i64,
    /// Like `moved`, for the parts of coded blocks, in quarters of a block.
    moved_quarters: i64,
    /// The blocks that each writer has added lately. `None` stands for rebalancing.
    pub(super) recent: BTreeMap<Option<VolumeId>, u64>,
    recent_sum: u64,
}

impl Growth {
    pub(super) fn record(&mut self, used_blocks: u64, now: Instant) {
        if self.samples.back().is_none_or(|(at, _)| now - *at >= SAMPLE_INTERVAL) {
            self.samples.push_back((now, self.own(used_blocks)));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now - *at >= HISTORY) {
            self.samples.pop_front();
        }
    }

    /// Counts a new block. Older ones count half after each twentieth of the store.
    pub(super) fn count(&mut self, writer: Option<VolumeId>, capacity_blocks: u64) {
        *self.recent.entry(writer).or_default() += 1;
        self.recent_sum += 1;
        if self.recent_sum > capacity_blocks / 10 {
            self.recent.values_mut().for_each(|blocks| *blocks /= 2);
            self.recent.retain(|_, blocks| *blocks > 0);
            self.recent_sum = self.recent.values().sum();
        }
    }

    /// The growth in blocks per day. `None` during the first day.
    pub(super) fn per_day(&self, used_blocks: u64, now: Instant) -> Option<i64> {
        let sustained = |period| self.sustained(period, self.own(used_blocks), now);
        sustained(DAY).max(sustained(HISTORY))
    }

    /// The rate of the slowest third of the `period` before `now`, if the samples cover it.
    fn sustained(&self, period: Duration, blocks: i64, now: Instant) -> Option<i64> {
        let mut end = now;
        let mut at_end = blocks;
        let mut slowest = i64::MAX;
        for part in 1..=3 {
            let older = self.samples.partition_point(|(at, _)| now - *at >= period / 3 * part);
            let (start, at_start) = self.samples[older.checked_sub(1)?];
            let scaled = (at_end - at_start).saturating_mul(DAY.as_secs().cast_signed());
            slowest = slowest.min(scaled.checked_div((end - start).as_secs().cast_signed())?);
            end = start;
            at_end = at_start;
        }
        Some(slowest)
    }

    fn own(&self, used_blocks: u64) -> i64 {
        used_blocks.cast_signed() - self.moved - self.moved_quarters / 4
    }

    /// Records that rebalancing has added `count` parts of the size of `name`, or removed them if it is negative.
    pub(super) fn move_parts(&mut self, name: BlockRef, count: i64) {
        self.moved_quarters +=
            count * name.piece().map_or(4, |piece| piece.code().piece_size(4).into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rate after so many hours. `used` gives the blocks of clients at each hour, and rebalancing brings more.
    fn rate(hours: u32, used: fn(u64) -> u64) -> Option<i64> {
        let (start, mut growth) = (Instant::now(), Growth::default());
        let mut rate = None;
        for hour in 0..=hours {
            growth.moved += 500;
            let blocks = used(hour.into()) + growth.moved.cast_unsigned();
            let now = start + DAY / 24 * hour;
            growth.record(blocks, now);
            rate = growth.per_day(blocks, now);
        }
        rate
    }

    #[test]
    fn steady_growth_shows_after_a_day() {
        assert_eq!(rate(23, |hour| 10 * hour), None);
        assert_eq!(rate(24, |hour| 10 * hour), Some(240));
        assert_eq!(rate(124, |hour| 10 * hour.saturating_sub(100)), Some(240));
        assert_eq!(rate(100, |hour| 1000 - hour), Some(-24));
    }

    #[test]
    fn a_daily_job_is_growth_and_an_import_is_not() {
        assert_eq!(rate(80, |hour| hour / 24 * 100), Some(100));
        for hours in 24..120 {
            assert_eq!(rate(hours, |hour| hour + 1000 * hour.clamp(20, 26)), Some(24), "{hours}");
        }
    }
}
