//! Verifies all stored copies again and again, slowly. So damage is found while other copies are
//! intact, also in data that nobody reads.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use torus_blockstore::{BlockRef, BlockState, ScrubPosition};
use torus_metadata::{Scrub, now_ms};

use super::context::Context;
use crate::Keeper;

/// The time in which every copy is verified once.
const PERIOD: Duration = Duration::from_secs(14 * 24 * 3600);
/// The longest pause between two blocks, also of a nearly empty store. The position is saved this often.
const MAX_PAUSE: Duration = Duration::from_secs(600);
/// Number of blocks that are listed together.
const PAGE: usize = 512;

/// Verifies a block at a time, and lets damaged ones be repaired. It goes on where it was before a restart. `seed`
/// determines the very first block: peers that started at the same one would verify all copies of a block at the same time.
pub(super) async fn scrub(context: Context, seed: u64) {
    let saved = context.run_blocking(|keeper| keeper.store().saved_scrub()).await.flatten();
    let mut position = saved.unwrap_or_else(|| {
        let start = nth_block(&context, seed);
        ScrubPosition { start, last: start, ..ScrubPosition::default() }
    });
    let (store, mut saved_at) = (context.keeper.store(), Instant::now());
    loop {
        context.keeper.counters().scrub = position;
        sleep(pause(store.stored_blocks())).await;
        let next = store.list(position.last, 1).pop();
        let before = std::mem::replace(&mut position.last, next.map(|(block, _)| block));
        position.verified += 1;
        if reaches(before, position.last, position.start) {
            (position.verified, position.ended_ms) = (0, Some(now_ms()));
        }
        if let Some((block, BlockState::Sealed(_))) = next
            && context.run_blocking(move |keeper| keeper.is_good(block)).await == Some(false)
        {
            tracing::warn!(%block, "the scrub found a damaged copy");
            context.keeper.suspect(block);
        }
        if saved_at.elapsed() >= MAX_PAUSE {
            saved_at = Instant::now();
            let saved = context.run_blocking(move |keeper| keeper.store().save_scrub(&position));
            if let Some(Err(error)) = saved.await {
                tracing::warn!(%error, "cannot record how far the scrub is; a restart will repeat a part of it");
            }
        }
    }
}

pub(crate) fn scrub_progress(keeper: &Keeper) -> Scrub {
    let (blocks, counters) = (keeper.store().stored_blocks(), *keeper.counters());
    let left_ms =
        pause(blocks).as_millis() * u128::from(blocks.saturating_sub(counters.scrub.verified) + 1);
    Scrub { left_ms: left_ms.try_into().ok(), ended_ms: counters.scrub.ended_ms }
}

/// Whether a step comes to `start` or passes it. `None` is after the last block and before the first.
fn reaches<T: Ord>(from: Option<T>, to: Option<T>, start: Option<T>) -> bool {
    if to.is_none() { start.is_none() || from < start } else { from < start && start <= to }
}

fn pause(stored_blocks: u64) -> Duration {
    let seconds = PERIOD.as_secs_f64() / stored_blocks.max(1) as f64;
    Duration::from_secs_f64(seconds).min(MAX_PAUSE)
}

/// The block before the one at which the scrub begins.
fn nth_block(context: &Context, seed: u64) -> Option<BlockRef> {
    let store = context.keeper.store();
    let mut left = seed.checked_rem(store.stored_blocks())?;
    let mut last = None;
    while left > 0 {
        let count = usize::try_from(left).unwrap_or(PAGE).min(PAGE);
        last = Some(store.list(last, count).pop()?.0);
        left -= count as u64;
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_million_blocks_take_two_weeks() {
        assert_eq!(pause(1_000_000), Duration::from_millis(1209) + Duration::from_micros(600));
        assert_eq!([0, 1, 2000].map(pause), [MAX_PAUSE; 3]);
    }

    #[test]
    fn a_round_ends_once_wherever_it_began() {
        let steps = [None, Some(2), Some(4), None];
        for start in (1..=5).map(Some).chain([None]) {
            assert_eq!(
                steps.windows(2).filter(|it| reaches(it[0], it[1], start)).count(),
                1,
                "{start:?}"
            );
        }
    }
}
