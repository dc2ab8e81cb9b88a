//! Verifies all stored copies again and again, slowly. So damage is found while other copies are
//! intact, also in data that nobody reads.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use torus_base::{Run, Worker, WorkerError};
use torus_blockstore::{BlockRef, BlockState, ScrubPosition};
use torus_metadata_core::{Scrub, now_ms};

use super::context::Context;
use crate::StoreService;

/// The time in which every copy is verified once.
const PERIOD: Duration = Duration::from_secs(14 * 24 * 3600);
/// The longest pause between two blocks, also of a nearly empty store. The position is saved this often.
const MAX_PAUSE: Duration = Duration::from_secs(600);
/// How far the scrub may fall behind and still catch up. It does not hurry after a longer delay.
const BACKLOG_MAX: Duration = Duration::from_secs(1);
/// Number of blocks that are listed together.
const PAGE: usize = 512;

/// The worker that verifies one block at a time and has damaged ones repaired. It resumes after a restart.
pub(super) struct Scrubber {
    context: Context,
    /// Determines the very first block: peers that started at the same one would verify all copies of a block at the same time.
    seed: u64,
    /// When the position was last read or saved. The store service's counters have it from then on.
    saved_at: Option<Instant>,
    /// When the last block was due. Pauses count from then, so the time of a read does not make a round longer.
    last_due: Instant,
}

impl Scrubber {
    pub(super) fn new(context: Context, seed: u64) -> Self {
        Self { context, seed, saved_at: None, last_due: Instant::now() }
    }

    async fn load_position(&mut self) {
        if self.saved_at.is_none() {
            let saved = self.context.run_blocking(|service| service.store().saved_scrub()).await;
            let position = saved.flatten().unwrap_or_else(|| {
                let start = nth_block(&self.context, self.seed);
                ScrubPosition { start, last: start, ..ScrubPosition::default() }
            });
            self.context.service.counters().scrub = position;
            self.saved_at = Some(Instant::now());
        }
    }

    /// Verifies the next copy. Returns whether it is damaged.
    async fn verify_next(&self) -> bool {
        let context = &self.context;
        let service = &self.context.service;
        let mut position = service.counters().scrub;
        let next = service.store().list(position.last, 1).pop();
        let before = std::mem::replace(&mut position.last, next.map(|(block, _)| block));
        position.verified += 1;
        if reaches(before, position.last, position.start) {
            position.verified = 0;
            position.ended_ms = Some(now_ms());
        }
        let mut is_damaged = false;
        if let Some((block, BlockState::Sealed(_))) = next
            && context.run_blocking(move |service| service.is_good(block)).await == Some(false)
        {
            tracing::warn!(%block, "the scrub found a damaged copy");
            service.suspect(block);
            is_damaged = true;
        }
        service.counters().scrub = position;
        is_damaged
    }

    /// Verifies every block once, as fast as the clients allow. Returns how many copies are damaged.
    async fn verify_all(&self, run: &Run<'_>) -> u64 {
        let Context { service, pacer, .. } = &self.context;
        {
            let position = &mut service.counters().scrub;
            position.start = position.last;
            position.verified = 0;
        }
        let mut damaged = 0;
        while !run.must_stop() {
            let verify = pacer.run(|| service.client_load.hold_ups(), self.verify_next());
            damaged += u64::from(verify.await);
            if service.counters().scrub.verified == 0 {
                break;
            }
        }
        damaged
    }
}

impl Worker for Scrubber {
    fn name(&self) -> &'static str {
        "scrub"
    }

    async fn wait(&mut self) {
        self.load_position().await;
        let due = self.last_due + pause(self.context.service.store().stored_blocks());
        sleep_until(due).await;
        self.last_due = if due.elapsed() > BACKLOG_MAX { Instant::now() } else { due };
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        self.load_position().await;
        let mut damaged = 0;
        if run.is_requested() {
            damaged = self.verify_all(run).await;
        } else {
            self.verify_next().await;
        }
        if run.is_requested() || self.saved_at.is_some_and(|at| at.elapsed() >= MAX_PAUSE) {
            let position = self.context.service.counters().scrub;
            let save = move |service: &StoreService| service.store().save_scrub(&position);
            self.context.run_blocking(save).await.transpose()?;
            self.saved_at = Some(Instant::now());
        }
        match damaged {
            0 => Ok(()),
            _ => Err(WorkerError::Postponed(format!(
                "it has found damaged copies ({damaged}); 'torusctl scrub' waits for their repair"
            ))),
        }
    }
}

pub(crate) fn scrub_progress(service: &StoreService) -> Scrub {
    let blocks = service.store().stored_blocks();
    let counters = *service.counters();
    let left_ms =
        pause(blocks).as_millis() * u128::from(blocks.saturating_sub(counters.scrub.verified) + 1);
    Scrub { left_ms: left_ms.try_into().ok(), ended_ms: counters.scrub.ended_ms }
}

/// Whether the step from `from` to `to` reaches or passes `start`. `None` is after the last block and before the first.
fn reaches<T: Ord>(from: Option<T>, to: Option<T>, start: Option<T>) -> bool {
    if to.is_none() { start.is_none() || from < start } else { from < start && start <= to }
}

fn pause(stored_blocks: u64) -> Duration {
    let seconds = PERIOD.as_secs_f64() / stored_blocks.max(1) as f64;
    Duration::from_secs_f64(seconds).min(MAX_PAUSE)
}

/// The block before the one at which the scrub begins.
fn nth_block(context: &Context, seed: u64) -> Option<BlockRef> {
    let store = context.service.store();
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
