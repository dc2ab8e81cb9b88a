//! Counts what a pass finds and does, for copies and for pieces, and shows that in the status of the peer.
//!
//! `torusctl wait --healthy` relies on these counts, so nothing else changes them.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use torus_blockstore::BlockRef;

use super::plan::LocalCopy;
use super::redundancy::Copies;
use crate::service::StoreService;
use crate::service::forecast::{Count, Prospect};

/// The result of a pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    /// Number of copies that must be tried again: moves that failed or that wait for another peer.
    pub(super) to_retry: u64,
    /// Number of copies that cannot be handled before their volume changes: misplaced ones that are
    /// not sealed or in an open window, and copies of unknown volumes.
    pub(super) blocked: u64,
    /// Whether a copy in the right place is unsettled, and no peer knows its seal. That is the end
    /// of a log after a power failure, and cannot be moved. The next writer seals or deletes it.
    pub(super) has_unsettled: bool,
    /// Whether an open window uses another placement than the current ring, so that its new blocks
    /// will have to be moved.
    pub(super) has_other_placements: bool,
    /// Whether a peer that answers lacked its copy. Only the next pass can confirm that it has one now: the peer that
    /// was to send it may have dropped its own instead, because the block was deleted.
    pub(super) found_gaps: bool,
    /// How long the first round took.
    pub(super) counting: Duration,
    /// Whether a copy was moved, settled or dropped.
    pub(super) made_progress: bool,
    /// Whether the ring changed during the pass, a peer failed during its moves, or the metadata service did not answer.
    pub(super) is_interrupted: bool,
}

impl Outcome {
    pub(super) fn is_unfinished(&self) -> bool {
        self.to_retry > 0 || self.is_interrupted
    }

    /// Whether another pass is needed after a volume changes.
    pub(super) fn waits_for_volumes(&self) -> bool {
        self.blocked > 0 || self.has_unsettled || self.has_other_placements
    }
}

/// The rounds of a pass over the blocks, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Round {
    /// Count copies, and settle unsettled ones.
    Count,
    /// Make the missing copies of blocks with at most this [margin](Copies::margin).
    Copy(usize),
    /// Drop misplaced copies.
    Drop,
}

/// What a planner has found out about a local copy or piece.
#[derive(Clone, Debug)]
pub(super) struct Finding {
    pub(super) name: BlockRef,
    pub(super) copies: Copies,
    /// Bytes in each of the parts that the block lacks.
    pub(super) size: u32,
    /// Whether nothing is to be done for the block until it, its places or the peers that are up change.
    pub(super) is_right: bool,
    /// For a block that is right. `None`: it needs another look when the peers change.
    pub(super) prospect: Option<Prospect>,
    /// See [`Outcome::found_gaps`].
    pub(super) has_gaps: bool,
    /// Whether the next pass may find work for the block, although this one has none.
    pub(super) is_pending: bool,
    /// Number of moves that make the missing parts.
    pub(super) moves: usize,
    pub(super) local: LocalCopy,
}

impl Finding {
    /// A block for which this peer has nothing to do.
    pub(super) fn idle(name: BlockRef, copies: Copies, size: u32) -> Self {
        Self {
            name,
            copies,
            size,
            is_right: false,
            prospect: None,
            has_gaps: false,
            is_pending: false,
            moves: 0,
            local: LocalCopy::Keep,
        }
    }
}

/// The counts of one pass.
pub(super) struct Tally<'a> {
    service: &'a StoreService,
    outcome: Outcome,
    round: Round,
    /// The rounds that must follow the first, and the number of copies to make or drop in them.
    rounds: BTreeSet<Round>,
    to_move: u64,
    count: Count,
    began: Instant,
    bytes_before: u64,
}

impl<'a> Tally<'a> {
    pub(super) fn new(service: &'a StoreService) -> Self {
        Self {
            service,
            outcome: Outcome::default(),
            round: Round::Count,
            rounds: BTreeSet::new(),
            to_move: 0,
            count: Count::default(),
            began: Instant::now(),
            bytes_before: service.progress().bytes_moved,
        }
    }

    pub(super) fn round(&self) -> Round {
        self.round
    }

    /// The time at which the pass leaves the remaining cold data to the next pass. Moving it can
    /// take days, and must not hold up other work.
    pub(super) fn cooling_ends(&self) -> Instant {
        self.began + (self.outcome.counting * 20).max(Duration::from_secs(60))
    }

    /// Adds blocks that an earlier pass has counted.
    pub(super) fn add_known(&mut self, count: &Count) {
        if self.round == Round::Count {
            self.count.add(count);
        }
    }

    /// Adds a finding. In the first round, this counts the block and decides which rounds must follow.
    pub(super) fn add(&mut self, finding: &Finding) {
        let Finding { name, ref copies, size, moves, local, .. } = *finding;
        self.outcome.found_gaps |= finding.has_gaps;
        self.retry(usize::from(finding.is_pending || local == LocalCopy::Wait));
        if self.round != Round::Count {
            return;
        }
        let mut count = copies.count(size);
        if copies.is_counted && copies.live == 0 {
            count.redundancy.unreadable_volume = Some(name.volume);
        }
        self.count.add(&count);
        if finding.is_right {
            self.service.survey.lock().confirm(name, &count, finding.prospect.as_ref());
        }
        self.to_move += moves as u64 + u64::from(local != LocalCopy::Keep);
        self.rounds.extend((moves > 0).then_some(Round::Copy(copies.margin())));
        self.rounds.extend((local == LocalCopy::Drop).then_some(Round::Drop));
    }

    /// Ends the first round, and shows its count if that is complete. Returns the other rounds.
    pub(super) fn end_count(&mut self, is_current: bool) -> BTreeSet<Round> {
        self.outcome.counting = self.began.elapsed();
        self.outcome.is_interrupted |= !is_current;
        if !self.outcome.is_interrupted {
            let mut progress = self.service.progress();
            progress.redundancy = self.count.redundancy;
            progress.blocks_on_one_host = self.count.on_one_host;
        }
        std::mem::take(&mut self.rounds)
    }

    /// Begins a round. The remaining work is counted again in each round.
    pub(super) fn begin_round(&mut self, round: Round) {
        self.round = round;
        self.outcome.to_retry = 0;
        self.outcome.blocked = 0;
    }

    pub(super) fn finish(self) -> Outcome {
        let mut progress = self.service.progress();
        progress.bytes_per_second = 0;
        progress.blocks_to_move = self.outcome.to_retry + self.outcome.blocked;
        self.outcome
    }

    /// See [`Outcome::to_retry`].
    pub(super) fn retry(&mut self, count: usize) {
        self.outcome.to_retry += count as u64;
    }

    /// See [`Outcome::blocked`].
    pub(super) fn block(&mut self, count: usize) {
        self.outcome.blocked += count as u64;
    }

    pub(super) fn interrupt(&mut self) {
        self.outcome.is_interrupted = true;
    }

    /// Records that a peer that is up has not answered, and must be asked again.
    pub(super) fn miss_answer(&mut self) {
        self.outcome.found_gaps = true;
    }

    pub(super) fn leave_unsettled(&mut self) {
        self.outcome.has_unsettled = true;
    }

    pub(super) fn set_other_placements(&mut self, has_any: bool) {
        self.outcome.has_other_placements = has_any;
    }

    pub(super) fn settled(&mut self) {
        self.outcome.made_progress = true;
    }

    /// Records that `count` of the moves and drops that the first round has found are done.
    pub(super) fn moved(&mut self, count: usize) {
        self.to_move = self.to_move.saturating_sub(count as u64);
        self.outcome.made_progress |= count > 0;
    }

    /// Records that a block has gained a copy of `size` bytes, on another host if `is_elsewhere`.
    pub(super) fn gain_copy(&self, copies: &mut Copies, size: u32, is_elsewhere: bool) {
        let mut progress = self.service.progress();
        progress.redundancy.gain(copies, size);
        if is_elsewhere && std::mem::take(&mut copies.is_on_one_host) {
            let counted = u64::from(copies.is_counted);
            progress.blocks_on_one_host = progress.blocks_on_one_host.saturating_sub(counted);
        }
    }

    /// Records that a block has gained `count` parts of `size` bytes.
    pub(super) fn gain_parts(&self, copies: &Copies, count: usize, size: u32) {
        self.service.progress().redundancy.gain_parts(copies, count, size);
    }

    pub(super) fn show_progress(&self) {
        let mut progress = self.service.progress();
        progress.blocks_to_move = self.to_move;
        let moved = progress.bytes_moved - self.bytes_before;
        let millis = self.began.elapsed().max(Duration::from_millis(1)).as_millis();
        let rate = u64::try_from(u128::from(moved) * 1000 / millis);
        progress.bytes_per_second = rate.unwrap_or(u64::MAX);
    }
}
