//! A pass over all local blocks: compares them with the other peers, then repairs, moves and drops
//! copies.
//!
//! The first round only counts the copies. If some must be made or dropped, more rounds follow: the
//! blocks with the fewest copies come first, and drops last. They look only at the blocks that the first round has
//! found wrong, unless these are many. So does a pass that repeats one while the store is unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{self, StreamExt};
use tokio::time::Instant;
use torus_base::Run;
use torus_blockstore::{BlockRef, BlockState, PeerId, Seal};

use super::context::Context;
use super::plan::{BlockPlan, LocalCopy, RemoteCopy, Step, plan_block};
use super::push::{Urgency, move_one};
use super::redundancy::{Copies, Redundancy};
use super::repair::settle;
use super::targets::{Finder, Local, Targets};
use super::windows::other_placements;
use crate::Placer;

/// Number of blocks that are checked together.
const BATCH: usize = 512;

/// The largest number of copies that are sent at the same time.
pub(super) const MAX_PUSHES: usize = 4;

/// The most blocks that are remembered as wrong.
const MAX_WRONG: usize = 1 << 16;

/// What the first round of a pass has found.
pub(super) struct Survey {
    /// The blocks that are not sealed on exactly the right peers.
    wrong: Vec<BlockRef>,
    /// The copies of the others.
    pub(super) others: Redundancy,
}

/// The result of a pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    /// Number of copies that must be tried again: moves that failed or that wait for another peer.
    pub(super) to_retry: u64,
    /// Number of copies that cannot be handled before their volume changes: misplaced ones that are
    /// not sealed or in an open window, and copies of unknown volumes.
    pub(super) blocked: u64,
    /// Whether a copy in the right place is unsettled, and no peer knows its seal. That is the end of a log after a power
    /// failure, and has nowhere to move. The next writer seals or deletes it.
    pub(super) has_unsettled: bool,
    /// Whether an open window uses another placement than the current ring, so that its new blocks
    /// will have to be moved.
    pub(super) has_other_placements: bool,
    /// Whether a peer that answers lacked its copy. Only the next pass shows that it has one: another peer
    /// that was to make it may have dropped its own instead, because the block was deleted.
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

pub(super) struct Pass<'a> {
    pub(super) context: &'a Context,
    run: &'a Run<'a>,
    pub(super) ring: Arc<Placer>,
    pub(super) outcome: Outcome,
    finder: Finder,
    pub(super) round: Round,
    /// The rounds that must follow the first, and the number of copies to make or drop in them.
    pub(super) rounds: BTreeSet<Round>,
    pub(super) to_move: u64,
    /// `None` if too many blocks are wrong.
    pub(super) survey: Option<Survey>,
    pub(super) redundancy: Redundancy,
    on_one_host: u64,
    /// The peers on other hosts.
    elsewhere: BTreeSet<PeerId>,
    /// The peers that were up when the count began.
    counted: Vec<PeerId>,
    began: Instant,
    bytes_before: u64,
}

/// What a pass does in one round over the blocks. In this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Round {
    /// Count copies, and settle unsettled ones.
    Count,
    /// Make the missing copies of blocks with at most this [margin](Copies::margin).
    Copy(usize),
    /// Drop misplaced copies.
    Drop,
}

/// A sealed local block, with what to do and the copies that exist.
struct Planned {
    sealed: SealedBlock,
    plan: BlockPlan,
    copies: Copies,
    /// Whether it is on its way to the cold class, and has all its copies meanwhile.
    is_cooling: bool,
}

/// A sealed local block, with the peers that should store it.
pub(super) struct SealedBlock {
    pub(super) block: BlockRef,
    pub(super) seal: Seal,
    pub(super) targets: Targets,
}

impl<'a> Pass<'a> {
    /// Checks all local blocks and does what is possible now. With the `survey` of the last pass, it checks only
    /// what was wrong then. Leaves its own there. Some blocks still count as unchecked afterwards: the caller
    /// knows whether the result is outdated.
    pub(super) async fn run(
        context: &'a Context,
        run: &'a Run<'a>,
        survey: &mut Option<Survey>,
    ) -> Outcome {
        let Some(ring) = context.rings.current().filter(|_| context.view.read().all.is_some())
        else {
            return Outcome { is_interrupted: true, ..Outcome::default() };
        };
        let bytes_before = context.keeper.progress().bytes_moved;
        let (outcome, began) = (Outcome::default(), Instant::now());
        let (only, others) = survey.take().map(|last| (last.wrong, last.others)).unzip();
        let others = others.unwrap_or_default();
        let mut pass = Pass {
            context,
            run,
            elsewhere: context.elsewhere(ring.ring()),
            ring,
            outcome,
            finder: Finder::new(context.this_peer),
            round: Round::Count,
            rounds: BTreeSet::new(),
            to_move: 0,
            survey: Some(Survey { wrong: Vec::new(), others }),
            redundancy: others,
            on_one_host: 0,
            counted: context
                .others()
                .into_iter()
                .filter(|peer| context.peers.is_up(*peer))
                .collect(),
            began,
            bytes_before,
        };
        *survey = pass.all_rounds(only.as_deref()).await;
        let mut progress = context.keeper.progress();
        progress.bytes_per_second = 0;
        progress.blocks_to_move = pass.outcome.to_retry + pass.outcome.blocked;
        pass.outcome
    }

    async fn all_rounds(&mut self, only: Option<&[BlockRef]>) -> Option<Survey> {
        self.check_blocks(only).await;
        self.outcome.counting = self.began.elapsed();
        let survey = self.survey.take();
        if self.is_current() && !self.outcome.is_interrupted {
            let mut progress = self.context.keeper.progress();
            (progress.redundancy, progress.blocks_on_one_host) =
                (self.redundancy, self.on_one_host);
        }
        for round in std::mem::take(&mut self.rounds) {
            if !self.is_current() {
                self.outcome.is_interrupted = true;
                return None;
            }
            // What is left is counted again.
            (self.round, self.outcome.to_retry, self.outcome.blocked) = (round, 0, 0);
            self.check_blocks(survey.as_ref().map(|survey| &*survey.wrong)).await;
        }
        survey
    }

    async fn check_blocks(&mut self, only: Option<&[BlockRef]>) {
        let store = Arc::clone(self.context.keeper.store());
        let is_placed_otherwise =
            |all: &_| other_placements(all, self.ring.version()).next().is_some();
        self.outcome.has_other_placements =
            self.context.view.read().all.iter().any(is_placed_otherwise);
        let mut unchecked = only.map_or(store.stored_blocks(), |blocks| blocks.len() as u64);
        let with_state = |block: &BlockRef| Some((*block, store.state(*block)?));
        let mut only = only.map(<[_]>::iter);
        let mut after = None;
        loop {
            let batch = match &mut only {
                Some(blocks) => blocks.filter_map(with_state).take(BATCH).collect(),
                None => store.list(after, BATCH),
            };
            let Some(&(last, _)) = batch.last() else { return };
            self.context.keeper.progress().unchecked_blocks = unchecked;
            after = Some(last);
            unchecked = unchecked.saturating_sub(batch.len() as u64);
            self.batch(batch).await;
            if !self.is_current() {
                self.outcome.is_interrupted = true;
                return;
            }
        }
    }

    /// Whether the ring has not changed since the start of the pass, and no operator has paused it. Moves also end when a peer
    /// fails: they can take days, and the copies must be counted again.
    pub(super) fn is_current(&self) -> bool {
        let current = self.context.rings.current().map(|ring| ring.version());
        let is_up = |peer: &PeerId| self.context.peers.is_up(*peer);
        current == Some(self.ring.version())
            && !self.run.must_stop()
            && (self.round == Round::Count || self.counted.iter().all(is_up))
    }

    /// When the pass leaves the remaining cold data to the next one. That can take days, and must not hold up other work.
    pub(super) fn cooling_ends(&self) -> Instant {
        self.began + (self.outcome.counting * 20).max(Duration::from_secs(60))
    }

    async fn batch(&mut self, batch: Vec<(BlockRef, BlockState)>) {
        let mut wrong: BTreeSet<BlockRef> = batch.iter().map(|(block, _)| *block).collect();
        let is_deleted = |id| self.context.view.read().all.iter().any(|all| all.is_deleted(id));
        let (deleted, present): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|(block, _)| is_deleted(block.volume));
        self.drop_deleted(deleted.into_iter().map(|(block, _)| block).collect()).await;
        let mut sealed = Vec::new();
        let mut unsettled = Vec::new();
        let Some(present) = self.with_targets(present) else {
            self.outcome.is_interrupted = true;
            return;
        };
        for Local { name: block, state, targets, .. } in self.check_coded(present, &mut wrong).await
        {
            match state {
                BlockState::Sealed(seal) => sealed.push(SealedBlock { block, seal, targets }),
                BlockState::Open { .. } if targets.peers.contains(&self.context.this_peer) => {}
                // A writer that has lost a peer may complete the block elsewhere. Other peers settle only the copies of targets.
                BlockState::Open { .. } | BlockState::Unsettled => {
                    unsettled.push((block, targets.peers));
                }
            }
        }
        self.settle_local(unsettled).await;
        let mut replies = self.ask_targets(&sealed).await;
        self.ask_others(&sealed, &mut replies).await;
        let plan = |sealed: SealedBlock| {
            let replies = replies.remove(&sealed.block).unwrap_or_default();
            self.plan(sealed, &replies)
        };
        let planned: Vec<Planned> = sealed.into_iter().map(plan).collect();
        if let Some(survey) = &mut self.survey {
            for Planned { sealed, plan, copies, .. } in &planned {
                if copies.missing == 0 && !copies.is_on_one_host && plan.local == LocalCopy::Keep {
                    survey.others.add(copies, sealed.seal.length);
                    wrong.remove(&sealed.block);
                }
            }
            survey.wrong.extend(wrong);
        }
        self.survey.take_if(|survey| survey.wrong.len() > MAX_WRONG);
        self.execute(planned).await;
    }

    /// Adds the targets to those of the blocks whose volumes are known. `None` if the view has another ring, or is being
    /// listed again: then its volumes may have settings that do not belong to the ring of this pass.
    fn with_targets(&mut self, blocks: Vec<(BlockRef, BlockState)>) -> Option<Vec<Local>> {
        let mut full = self.ring.ring().present();
        full.retain(|peer| self.context.peers.usage(*peer).is_some_and(|it| it.is_nearly_full()));
        let known = self.context.view.read();
        let ring = known.revision().and(known.ring.as_ref())?;
        let all = known.all.as_ref().filter(|_| ring.version == self.ring.version())?;
        let count = blocks.len();
        let has_room = |peer| !full.contains(&peer);
        let block_size = self.context.keeper.store().geometry().block_size;
        let find = |(name, state): (BlockRef, _)| {
            let volume = all.volumes.get(&name.volume)?;
            let targets = self.finder.find(&self.ring, volume, &name.whole(), has_room);
            Some(Local::new(&self.ring, volume, (name, state), targets, block_size))
        };
        let found: Vec<_> = blocks.into_iter().filter_map(find).collect();
        self.outcome.blocked += (count - found.len()) as u64;
        Some(found)
    }

    fn plan(&mut self, sealed: SealedBlock, replies: &BTreeMap<PeerId, RemoteCopy>) -> Planned {
        let (this_peer, SealedBlock { seal, targets, .. }) = (self.context.this_peer, &sealed);
        // Daemons before level 9 take no turns, and there is no cold data while they run.
        let turn = targets.cold.as_ref().map_or(0, |_| seal.crc as usize);
        let mut plan = plan_block(this_peer, *seal, &targets.peers, replies, turn);
        let lacks =
            |peer| matches!(replies.get(peer), Some(RemoteCopy::Missing | RemoteCopy::Unsealed));
        self.outcome.found_gaps |= targets.peers.iter().any(lacks);
        // A peer that is away has returned just now. It will get its blocks back.
        if targets.is_kept || self.ring.is_away(this_peer) {
            plan.local = LocalCopy::Keep;
        }
        let copies = Copies::of(this_peer, *seal, &targets.peers, replies, &self.elsewhere);
        let has_copy =
            |peer| peer == this_peer || replies.get(&peer) == Some(&RemoteCopy::Sealed(*seal));
        let members = &self.ring.ring().members;
        let is_warm = |cold| members.iter().any(|it| !it.suits(cold) && has_copy(it.peer));
        let is_cooling = copies.live >= copies.wanted && targets.cold.as_ref().is_some_and(is_warm);
        Planned { sealed, plan, copies, is_cooling }
    }

    pub(super) async fn drop_deleted(&mut self, blocks: Vec<BlockRef>) {
        if blocks.is_empty() {
            return;
        }
        let dropped = self.context.run_blocking(move |keeper| {
            blocks.into_iter().try_for_each(|block| keeper.drop_deleted(block).map(drop))?;
            keeper.sync()
        });
        if dropped.await != Some(Ok(())) {
            self.outcome.to_retry += 1;
        }
    }

    /// Settles unsealed local copies whose seal another peer knows.
    async fn settle_local(&mut self, unsettled: Vec<(BlockRef, Vec<PeerId>)>) {
        if unsettled.is_empty() {
            return;
        }
        let blocks: Vec<BlockRef> = unsettled.iter().map(|&(block, _)| block).collect();
        let peers = self.context.others();
        let questions = peers.into_iter().map(|peer| (peer, blocks.clone()));
        let copies = self.context.ask_states(questions.collect()).await;
        for (block, targets) in unsettled {
            let nothing = BTreeMap::new();
            let copies = copies.get(&block).unwrap_or(&nothing);
            if settle(self.context, block, copies).await {
                self.outcome.made_progress = true;
                // The copy is sealed now. The next pass handles it.
                self.outcome.to_retry += u64::from(!targets.contains(&self.context.this_peer));
                continue;
            }
            let can_retry = copies.iter().any(|(peer, copy)| match copy {
                RemoteCopy::Sealed(_) => true,
                RemoteCopy::Unknown => self.context.peers.is_up(*peer),
                RemoteCopy::Missing | RemoteCopy::Unsealed => false,
            });
            if can_retry {
                self.outcome.to_retry += 1;
            } else if targets.contains(&self.context.this_peer) {
                self.outcome.has_unsettled = true;
            } else {
                self.outcome.blocked += 1;
            }
        }
    }

    /// Asks the other peers that should store the blocks for their states.
    async fn ask_targets(
        &mut self,
        sealed: &[SealedBlock],
    ) -> BTreeMap<BlockRef, BTreeMap<PeerId, RemoteCopy>> {
        let mut questions: BTreeMap<PeerId, Vec<BlockRef>> = BTreeMap::new();
        for sealed in sealed {
            for peer in sealed.targets.peers.iter().filter(|&&peer| peer != self.context.this_peer)
            {
                questions.entry(*peer).or_default().push(sealed.block);
            }
        }
        let asked: Vec<PeerId> = questions.keys().copied().collect();
        let copies = self.context.ask_states(questions).await;
        // The return of a peer that is down starts a new pass. One that is up but slow must be
        // asked again.
        let silent: BTreeSet<PeerId> = copies
            .values()
            .flatten()
            .filter_map(|(peer, copy)| (*copy == RemoteCopy::Unknown).then_some(*peer))
            .collect();
        let is_slow = |peer: &&PeerId| silent.contains(peer) && self.context.peers.is_up(**peer);
        self.outcome.to_retry += asked.iter().filter(is_slow).count() as u64;
        copies
    }

    /// Asks the peers that should not have the incomplete blocks whether they have them. Their copies
    /// count until they are dropped.
    async fn ask_others(
        &self,
        sealed: &[SealedBlock],
        replies: &mut BTreeMap<BlockRef, BTreeMap<PeerId, RemoteCopy>>,
    ) {
        let this_peer = self.context.this_peer;
        let others = self.context.others();
        let others = others.into_iter().filter(|&peer| self.context.peers.is_up(peer));
        let others: Vec<PeerId> = others.collect();
        let mut questions: BTreeMap<PeerId, Vec<BlockRef>> = BTreeMap::new();
        for SealedBlock { block, seal, targets } in sealed {
            let targets = &targets.peers;
            let nothing = BTreeMap::new();
            let known = replies.get(block).unwrap_or(&nothing);
            let copies = Copies::of(this_peer, *seal, targets, known, &self.elsewhere);
            if copies.is_counted && (copies.missing > 0 || !targets.contains(&this_peer)) {
                for peer in others.iter().filter(|peer| !targets.contains(peer)) {
                    questions.entry(*peer).or_default().push(*block);
                }
            }
        }
        for (block, more) in self.context.ask_states(questions).await {
            replies.entry(block).or_default().extend(more);
        }
    }

    async fn execute(&mut self, planned: Vec<Planned>) {
        for Planned { sealed, plan, .. } in &planned {
            for peer in &plan.conflicts {
                let block = sealed.block;
                tracing::warn!(%block, %peer, "another peer has different content for the block");
            }
        }
        match self.round {
            Round::Count => self.count(&planned),
            Round::Copy(most) => self.copy(planned, most).await,
            Round::Drop => self.drop_local(planned).await,
        }
        self.show_progress();
    }

    /// Counts a block whose missing parts have `length` bytes each. Only the count of the first round is used.
    pub(super) fn count_block(&mut self, copies: &Copies, length: u32) {
        self.redundancy.add(copies, length);
        self.on_one_host += u64::from(copies.is_counted && copies.is_on_one_host);
    }

    /// Counts the copies, and decides which rounds must follow.
    fn count(&mut self, planned: &[Planned]) {
        for Planned { sealed, plan, copies, .. } in planned {
            self.count_block(copies, sealed.seal.length);
            self.to_move += plan.steps.len() as u64;
            if !plan.steps.is_empty() {
                self.rounds.insert(Round::Copy(copies.margin()));
            }
            match plan.local {
                LocalCopy::Keep => {}
                LocalCopy::Drop => {
                    self.to_move += 1;
                    self.rounds.insert(Round::Drop);
                }
                LocalCopy::Wait => {
                    self.to_move += 1;
                    self.outcome.to_retry += 1;
                }
            }
        }
    }

    /// Pushes and settles copies on other peers, several at a time.
    async fn copy(&mut self, planned: Vec<Planned>, most: usize) {
        let is_healing = self.ring.has_absentees();
        let is_tight = self.context.keeper.usage().is_nearly_full();
        let cooling_ends = self.cooling_ends();
        let mut moves = Vec::new();
        let mut blocks = Vec::new();
        for (at, Planned { sealed, plan, copies, is_cooling }) in planned.into_iter().enumerate() {
            self.outcome.to_retry += u64::from(plan.local != LocalCopy::Keep);
            if copies.margin() > most {
                self.outcome.to_retry += plan.steps.len() as u64;
            } else {
                for step in plan.steps {
                    let urgency = match copies.margin() {
                        _ if is_cooling && is_tight => Urgency::CanWait,
                        _ if is_cooling => Urgency::Cooling,
                        2.. if is_healing => Urgency::CanWait,
                        ..2 if copies.wanted > 1 => Urgency::LastCopy,
                        _ => Urgency::Normal,
                    };
                    let (context, block, seal) = (self.context.clone(), sealed.block, sealed.seal);
                    let moved = async move {
                        (
                            at,
                            step,
                            urgency.is_due(cooling_ends)
                                && move_one(context, block, seal, step, urgency).await,
                        )
                    };
                    moves.push(moved.boxed());
                }
            }
            blocks.push((sealed.seal.length, copies));
        }
        let mut moves = stream::iter(moves).buffer_unordered(MAX_PUSHES);
        while let Some((at, Step::Push(peer) | Step::Settle(peer), has_succeeded)) =
            moves.next().await
        {
            if has_succeeded {
                self.to_move = self.to_move.saturating_sub(1);
                self.outcome.made_progress = true;
                let (length, copies) = &mut blocks[at];
                let mut progress = self.context.keeper.progress();
                progress.redundancy.gain(copies, *length);
                if self.elsewhere.contains(&peer) && std::mem::take(&mut copies.is_on_one_host) {
                    let counted = u64::from(copies.is_counted);
                    progress.blocks_on_one_host =
                        progress.blocks_on_one_host.saturating_sub(counted);
                }
            } else {
                self.outcome.to_retry += 1;
            }
            self.show_progress();
            if !self.is_current() {
                return;
            }
        }
    }

    /// Drops the local copies that the other peers do not need any more.
    async fn drop_local(&mut self, planned: Vec<Planned>) {
        let mut misplaced = Vec::new();
        for Planned { sealed, plan, .. } in planned {
            self.outcome.to_retry += plan.steps.len() as u64;
            match plan.local {
                LocalCopy::Keep => {}
                LocalCopy::Drop if plan.steps.is_empty() => misplaced.push(sealed),
                LocalCopy::Drop | LocalCopy::Wait => self.outcome.to_retry += 1,
            }
        }
        self.to_move = self.to_move.saturating_sub(misplaced.len() as u64);
        self.drop_misplaced(misplaced).await;
    }

    pub(super) fn show_progress(&self) {
        let mut progress = self.context.keeper.progress();
        progress.blocks_to_move = self.to_move;
        let moved = progress.bytes_moved - self.bytes_before;
        let millis = self.began.elapsed().max(Duration::from_millis(1)).as_millis();
        let rate = u64::try_from(u128::from(moved) * 1000 / millis);
        progress.bytes_per_second = rate.unwrap_or(u64::MAX);
    }
}
