//! How fast clients fill a store. Pure.
//!
//! Blocks that rebalancing brings or takes do not count: a new peer would seem to fill within hours.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use torus_blockstore::BlockRef;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// The shortest time that a rate is computed for, and the shortest between two samples.
const MIN_SPAN: Duration = Duration::from_secs(60);

/// The used blocks of a store during the last day, or since its daemon was started.
#[derive(Debug, Default)]
pub(super) struct Growth {
    /// Without `moved`. The oldest comes first.
    samples: VecDeque<(Instant, i64)>,
    /// Blocks that rebalancing has brought, less those that it has taken.
    pub(super) moved: i64,
    /// The same for the parts of coded blocks, in quarters of a block.
    moved_quarters: i64,
}

impl Growth {
    pub(super) fn record(&mut self, used_blocks: u64, now: Instant) {
        if self.samples.back().is_none_or(|(at, _)| now - *at >= MIN_SPAN) {
            self.samples.push_back((now, self.own(used_blocks)));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now - *at >= DAY) {
            self.samples.pop_front();
        }
    }

    /// Blocks for each day.
    pub(super) fn per_day(&self, used_blocks: u64, now: Instant) -> Option<i64> {
        let (since, before) = self.samples.front().filter(|(at, _)| now - *at >= MIN_SPAN)?;
        let blocks = (self.own(used_blocks) - before).saturating_mul(DAY.as_secs().cast_signed());
        Some(blocks / (now - *since).as_secs().cast_signed())
    }

    fn own(&self, used_blocks: u64) -> i64 {
        used_blocks.cast_signed() - self.moved - self.moved_quarters / 4
    }

    /// Notes that `count` parts like this one have come, or have gone if it is negative.
    pub(super) fn move_parts(&mut self, name: BlockRef, count: i64) {
        self.moved_quarters +=
            count * name.piece().map_or(4, |piece| piece.code().piece_size(4).into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_that_of_the_last_day_without_moved_blocks() {
        let (start, mut growth) = (Instant::now(), Growth::default());
        let hour = |hours: u32| start + DAY / 24 * hours;
        growth.record(100, start);
        assert_eq!(growth.per_day(101, start + MIN_SPAN / 2), None);
        assert_eq!(growth.per_day(110, hour(1)), Some(240));
        growth.moved = 500;
        assert_eq!(growth.per_day(610, hour(1)), Some(240));
        (1..=30).for_each(|hours| growth.record(610, hour(hours)));
        assert_eq!(growth.per_day(610, hour(30)), Some(0));
        assert_eq!(growth.per_day(600, hour(30)), Some(-10));
    }
}
