//! A pass over all local blocks: compares them with the other peers, then repairs, moves and drops
//! copies.
//!
//! The first round only counts the copies. If some must be made or dropped, more rounds follow: the
//! blocks with the fewest copies come first, and drops last. Each round skips the blocks that the
//! [survey](crate::service::survey) knows to be right. The first also [compares](super::comparison) digests before it asks
//! about single blocks, unless an operator has requested the pass.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt;
use futures::stream::{self, StreamExt};
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;
use torus_base::Run;
use torus_blockstore::{BlockRef, BlockState, PeerId, Seal};
use torus_metadata_core::FeatureLevel;

use super::comparison::{Agreement, Comparison};
use super::context::Context;
use super::plan::{BlockPlan, LocalCopy, RemoteCopy, Step, plan_block};
use super::push::{Urgency, move_one};
use super::redundancy::Copies;
use super::repair::settle;
use super::tally::{Finding, Outcome, Round, Tally};
use super::targets::{Finder, Local, Targets};
use super::windows::other_placements;
use crate::Placer;
use crate::parts::Parts;
use crate::service::forecast::Prospect;
use crate::service::spans::SPAN;

/// The largest number of copies that are sent at the same time.
pub(super) const MAX_PUSHES: usize = 4;
/// The limit for copies of cold data. Those that arrive during a sync of a slow disk share the next sync.
const MAX_COLD_PUSHES: usize = 16;
/// The most blocks that are compared at once. Their targets take about 10 MB.
const MAX_COMPARED: usize = 64 * SPAN;

pub(super) struct Pass<'a> {
    pub(super) context: &'a Context,
    run: &'a Run<'a>,
    pub(super) ring: Arc<Placer>,
    finder: Finder,
    tally: Tally<'a>,
    /// The peers on other hosts.
    elsewhere: BTreeSet<PeerId>,
    /// The peers that were up when the count began.
    counted: Vec<PeerId>,
    /// The peers that are asked for digests.
    compared: BTreeSet<PeerId>,
}

/// A sealed local block, with what to do and the copies that exist.
struct Planned {
    sealed: SealedBlock,
    plan: BlockPlan,
    finding: Finding,
    /// Whether the block is moving to the cold class, and has all its copies meanwhile.
    is_cooling: bool,
}

/// A sealed local block, with the peers that should store it.
pub(super) struct SealedBlock {
    pub(super) block: BlockRef,
    pub(super) seal: Seal,
    pub(super) targets: Targets,
}

impl<'a> Pass<'a> {
    /// Checks the local blocks and does what is possible now. Some blocks still count as unchecked afterwards: the caller
    /// knows whether the result is outdated.
    pub(super) async fn run(context: &'a Context, run: &'a Run<'a>) -> Outcome {
        let Some(ring) = context.rings.current().filter(|_| context.view.read().all.is_some())
        else {
            return Outcome { is_interrupted: true, ..Outcome::default() };
        };
        let is_up = |peer: &PeerId| context.peers.is_up(*peer);
        let mut pass = Pass {
            context,
            run,
            elsewhere: context.elsewhere(ring.ring()),
            ring,
            finder: Finder::new(context.this_peer),
            tally: Tally::new(&context.service),
            counted: context.others().into_iter().filter(is_up).collect(),
            compared: context.others().into_iter().filter(|_| !run.is_requested()).collect(),
        };
        pass.all_rounds().await;
        pass.tally.finish()
    }

    async fn all_rounds(&mut self) {
        self.check_blocks().await;
        self.compared.clear();
        for round in self.tally.end_count(self.is_current()) {
            if !self.is_current() {
                return self.tally.interrupt();
            }
            self.tally.begin_round(round);
            self.check_blocks().await;
        }
    }

    async fn check_blocks(&mut self) {
        let service = &self.context.service;
        let store = &**service.store();
        let is_placed_otherwise =
            |all: &_| other_placements(all, self.ring.version()).next().is_some();
        let has_other_placements = self.context.view.read().all.iter().any(is_placed_otherwise);
        self.tally.set_other_placements(has_other_placements);
        let mut left = store.stored_blocks();
        let mut next = service.survey.lock().next(store, None);
        while next.is_some() {
            let (mut spans, mut names, unchecked) = (Vec::new(), Vec::new(), left);
            // A digest covers all blocks of a range, so no known ones may lie between the names.
            let mut can_compare = false;
            while let Some(span) = next.take_if(|it| {
                let limit = match (can_compare, it.value.is_all_doubtful()) {
                    (true, true) => MAX_COMPARED,
                    // Longer runs are not given up for a few more names.
                    (true, false) => SPAN / 2,
                    (false, _) => SPAN,
                };
                names.is_empty() || names.len() + it.value.doubtful.len() <= limit
            }) {
                consume_budget().await;
                left = left.saturating_sub(span.value.blocks);
                self.tally.add_known(&span.value.count);
                can_compare = (can_compare || names.is_empty())
                    && span.value.is_all_doubtful()
                    && !self.compared.is_empty();
                names.extend(span.value.doubtful);
                spans.push(span.last);
                next = service.survey.lock().next(store, Some(span.last));
            }
            if names.is_empty() {
                return;
            }
            service.progress().unchecked_blocks = unchecked.max(names.len() as u64);
            let checked = self.check_names(&names, can_compare).await;
            service.survey.lock().trim(&spans);
            if checked.is_none() {
                return self.tally.interrupt();
            }
        }
    }

    /// Checks some blocks, in batches between which the requests of clients get their turn. `None` if the pass must end.
    async fn check_names(&mut self, names: &[BlockRef], can_compare: bool) -> Option<()> {
        let (mut batches, mut comparison) = (Vec::new(), Comparison::default());
        for names in names.chunks(SPAN) {
            let batch = self.locate(names).await?;
            if can_compare {
                comparison.extend(&batch);
                yield_now().await;
            }
            batches.push(batch);
        }
        let agreement = comparison.run(self.context, self.ring.version(), &mut self.compared).await;
        for batch in batches {
            self.batch(batch, &agreement).await;
            if can_compare {
                yield_now().await;
            }
            self.is_current().then_some(())?;
        }
        Some(())
    }

    /// Whether the ring has not changed since the start of the pass, and no operator has paused it. Moves also end when a peer
    /// fails: they can take days, and the copies must be counted again.
    fn is_current(&self) -> bool {
        let current = self.context.rings.current().map(|ring| ring.version());
        let is_up = |peer: &PeerId| self.context.peers.is_up(*peer);
        current == Some(self.ring.version())
            && !self.run.must_stop()
            && (self.round() == Round::Count || self.counted.iter().all(is_up))
    }

    pub(super) fn round(&self) -> Round {
        self.tally.round()
    }

    /// Finds the states and [targets](Self::with_targets) of blocks, and drops those of deleted volumes.
    async fn locate(&mut self, names: &[BlockRef]) -> Option<Vec<Local>> {
        let context = self.context;
        let (deleted, present): (_, Vec<_>) =
            names.iter().partition(|name| context.is_deleted(name.volume));
        self.drop_deleted(deleted).await;
        let with_state = |name| Some((name, context.service.store().state(name)?));
        self.with_targets(present.into_iter().filter_map(with_state).collect())
    }

    async fn batch(&mut self, present: Vec<Local>, agreement: &Agreement) {
        let mut sealed = Vec::new();
        let mut unsettled = Vec::new();
        for Local { name: block, state, targets, .. } in self.handle_coded(present).await {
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
        let mut replies = self.ask_targets(&sealed, agreement).await;
        self.drop_deleted(self.missed_deletions(&replies).await).await;
        self.ask_others(&sealed, agreement, &mut replies).await;
        // A slow peer delays the replies. Blocks that a writer has deleted meanwhile must not count as lacking copies.
        sealed.retain(|it| self.context.service.store().state(it.block).is_some());
        let plan = |sealed: SealedBlock| {
            let replies = replies.remove(&sealed.block).unwrap_or_default();
            self.plan(sealed, &replies)
        };
        let planned: Vec<Planned> = sealed.into_iter().map(plan).collect();
        planned.iter().for_each(|planned| self.tally.add(&planned.finding));
        self.execute(planned).await;
    }

    /// Handles the parts of blocks that are in pieces, or should be. Returns the other copies.
    async fn handle_coded(&mut self, local: Vec<Local>) -> Vec<Local> {
        let mut checked = self.check_coded(local).await;
        self.drop_deleted(checked.deleted).await;
        checked.findings.iter().for_each(|finding| self.tally.add(finding));
        if checked.lacks_answers {
            self.tally.miss_answer();
        }
        let later = checked.tasks.extract_if(.., |task| task.round() > self.round()).count();
        self.tally.retry(checked.changed + later);
        for tasks in checked.tasks.chunks(self.verified_at_once()) {
            if !self.is_current() {
                break;
            }
            let made = self.make_parts(tasks, self.tally.cooling_ends()).await;
            let done = made.len() - self.release(&made).await;
            for task in made {
                self.tally.gain_parts(&task.copies, task.parts(), task.size);
            }
            self.tally.moved(done);
            self.tally.retry(tasks.len() - done);
            self.tally.show_progress();
        }
        checked.copies
    }

    /// Adds the targets to those of the blocks whose volumes are known. `None` if the view has another ring, or is being
    /// listed again: then its volumes may have settings that do not belong to the ring of this pass.
    fn with_targets(&mut self, blocks: Vec<(BlockRef, BlockState)>) -> Option<Vec<Local>> {
        let mut full = self.ring.ring().present();
        let cooling = self.cooling();
        full.retain(|peer| !Urgency::CanWait.fits(self.context.peers.usage(*peer)));
        self.finder.nearly_full.clone_from(&full);
        full.retain(|peer| !cooling.fits(self.context.peers.usage(*peer)));
        let known = self.context.view.read();
        let ring = known.revision().and(known.ring.as_ref())?;
        let all = known.all.as_ref().filter(|_| ring.version == self.ring.version())?;
        let count = blocks.len();
        let has_room = |peer| !full.contains(&peer);
        let block_size = self.context.service.store().geometry().block_size;
        let find = |(name, state): (BlockRef, _)| {
            let volume = all.volumes.get(&name.volume)?;
            let targets = self.finder.find(&self.ring, volume, &name.whole(), has_room);
            Some(Local::new(&self.ring, volume, (name, state), targets, block_size))
        };
        let found: Vec<_> = blocks.into_iter().filter_map(find).collect();
        self.tally.block(count - found.len());
        Some(found)
    }

    fn plan(&self, sealed: SealedBlock, replies: &BTreeMap<PeerId, RemoteCopy>) -> Planned {
        let this_peer = self.context.this_peer;
        let SealedBlock { seal, targets, .. } = &sealed;
        // Daemons before level 9 do not take turns in pushing, and there is no cold data while they run.
        let turn = targets.cold.as_ref().map_or(0, |_| seal.crc as usize);
        let mut plan = plan_block(this_peer, *seal, &targets.peers, replies, turn);
        let lacks = |peer| {
            matches!(replies.get(peer), Some(RemoteCopy::Missing | RemoteCopy::Unsealed { .. }))
        };
        let has_gaps = targets.peers.iter().any(lacks);
        // A peer that is away has returned just now. It will get its blocks back.
        if targets.is_kept || self.ring.is_away(this_peer) {
            plan.local = LocalCopy::Keep;
        }
        let copies = Copies::of(this_peer, *seal, targets, replies, &self.elsewhere);
        let has_copy =
            |peer| peer == this_peer || replies.get(&peer) == Some(&RemoteCopy::Sealed(*seal));
        let members = &self.ring.ring().members;
        let is_warm = |cold| members.iter().any(|it| !it.suits(cold) && has_copy(it.peer));
        let is_cooling = copies.live >= copies.wanted && targets.cold.as_ref().is_some_and(is_warm);
        let is_down = |peer: &PeerId| {
            replies.get(peer) == Some(&RemoteCopy::Unknown) && !self.counted.contains(peer)
        };
        let has_substitute = copies.live + copies.missing > copies.wanted;
        let is_right = plan.local == LocalCopy::Keep
            && targets.peers.iter().all(|peer| has_copy(*peer) || is_down(peer));
        let prospect = (is_right && targets.is_plain && !has_substitute).then(|| {
            let hosts = self.ring.domains().hosts(&targets.peers);
            Prospect::of_copy(this_peer, seal.length, &targets.peers, hosts, &self.elsewhere)
        });
        let finding = Finding {
            is_right,
            prospect,
            has_gaps,
            moves: plan.steps.len(),
            local: plan.local,
            ..Finding::idle(sealed.block, copies, seal.length)
        };
        Planned { sealed, plan, finding, is_cooling }
    }

    async fn drop_deleted(&mut self, blocks: Vec<BlockRef>) {
        if self.context.drop_deleted(blocks).await.is_err() {
            self.tally.retry(1);
        }
    }

    /// The blocks that no other target has, and that some target remembers as deleted. A peer that is slow or was down
    /// has many of them. They would count as last copies, and be sent before all others.
    async fn missed_deletions(
        &self,
        replies: &BTreeMap<BlockRef, BTreeMap<PeerId, RemoteCopy>>,
    ) -> Vec<BlockRef> {
        if self.context.view.read().level < Some(FeatureLevel::CLASSES) {
            return Vec::new();
        }
        let lone =
            replies.iter().filter(|(_, it)| it.values().all(|it| *it == RemoteCopy::Missing));
        let asked: BTreeSet<_> = lone.clone().flat_map(|(_, it)| it.keys().copied()).collect();
        let blocks: Vec<_> = lone.map(|(block, _)| *block).collect();
        let found = Parts::ask(&*self.context.peers, &Vec::from_iter(asked), &blocks).await;
        found.into_iter().filter_map(|(block, parts)| parts.is_deleted.then_some(block)).collect()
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
                self.tally.settled();
                // The copy is sealed now. The next pass handles it.
                self.tally.retry(usize::from(!targets.contains(&self.context.this_peer)));
                continue;
            }
            let can_retry = copies.iter().any(|(peer, copy)| match copy {
                RemoteCopy::Sealed(_) => true,
                RemoteCopy::Unknown => self.context.peers.is_up(*peer),
                RemoteCopy::Missing | RemoteCopy::Unsealed { .. } => false,
            });
            if can_retry {
                self.tally.retry(1);
            } else if targets.contains(&self.context.this_peer) {
                self.tally.leave_unsettled();
            } else {
                self.tally.block(1);
            }
        }
    }

    /// Asks the other peers that should store the blocks for their states.
    async fn ask_targets(
        &mut self,
        sealed: &[SealedBlock],
        agreement: &Agreement,
    ) -> BTreeMap<BlockRef, BTreeMap<PeerId, RemoteCopy>> {
        let mut questions: BTreeMap<PeerId, Vec<BlockRef>> = BTreeMap::new();
        let mut known = Vec::new();
        for SealedBlock { block, seal, targets } in sealed {
            for &peer in targets.peers.iter().filter(|&&peer| peer != self.context.this_peer) {
                match agreement.covers(peer, *block) {
                    true => known.push((*block, peer, *seal)),
                    false => questions.entry(peer).or_default().push(*block),
                }
            }
        }
        let asked: Vec<PeerId> = questions.keys().copied().collect();
        let mut copies = self.context.ask_states(questions).await;
        for (block, peer, seal) in known {
            copies.entry(block).or_default().insert(peer, RemoteCopy::Sealed(seal));
        }
        // The return of a peer that is down starts a new pass. One that is up but slow must be
        // asked again.
        let silent: BTreeSet<PeerId> = copies
            .values()
            .flatten()
            .filter_map(|(peer, copy)| (*copy == RemoteCopy::Unknown).then_some(*peer))
            .collect();
        let is_slow = |peer: &&PeerId| silent.contains(peer) && self.context.peers.is_up(**peer);
        self.tally.retry(asked.iter().filter(is_slow).count());
        copies
    }

    /// Asks the peers that are not targets whether they have the incomplete blocks. Their copies
    /// count until they are dropped.
    async fn ask_others(
        &self,
        sealed: &[SealedBlock],
        agreement: &Agreement,
        replies: &mut BTreeMap<BlockRef, BTreeMap<PeerId, RemoteCopy>>,
    ) {
        let this_peer = self.context.this_peer;
        let others = self.context.others();
        let others = others.into_iter().filter(|&peer| self.context.peers.is_up(peer));
        let others: Vec<PeerId> = others.collect();
        let mut questions: BTreeMap<PeerId, Vec<BlockRef>> = BTreeMap::new();
        for SealedBlock { block, seal, targets } in sealed {
            let nothing = BTreeMap::new();
            let known = replies.get(block).unwrap_or(&nothing);
            let copies = Copies::of(this_peer, *seal, targets, known, &self.elsewhere);
            let is_target = targets.peers.contains(&this_peer);
            if copies.is_counted && (copies.missing > 0 || !is_target) {
                // The order of moves depends on this count, so it must be exact if a target that answers lacks its copy.
                let is_idle =
                    |copy: &_| matches!(copy, RemoteCopy::Sealed(_) | RemoteCopy::Unknown);
                let trusts_digests = is_target && known.values().all(is_idle);
                let has_none = |peer| trusts_digests && agreement.covers(peer, *block);
                for peer in
                    others.iter().filter(|it| !targets.peers.contains(it) && !has_none(**it))
                {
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
        match self.round() {
            Round::Count => {}
            Round::Copy(most) => self.copy(planned, most).await,
            Round::Drop => self.drop_local(planned).await,
        }
        self.tally.show_progress();
    }

    /// The urgency of moving cold data. A peer that is nearly full itself may fill up the cold class.
    fn cooling(&self) -> Urgency {
        if self.context.service.usage().is_nearly_full() {
            Urgency::Normal
        } else {
            Urgency::Cooling
        }
    }

    /// Pushes and settles copies on other peers, several at a time.
    async fn copy(&mut self, planned: Vec<Planned>, most: usize) {
        let is_healing = self.ring.has_absentees();
        let cooling = self.cooling();
        let cooling_ends = self.tally.cooling_ends();
        let is_cold = planned.iter().all(|it| it.is_cooling || it.plan.steps.is_empty());
        let mut moves = Vec::new();
        let mut blocks = Vec::new();
        for (at, Planned { sealed, plan, finding, is_cooling }) in planned.into_iter().enumerate() {
            let copies = finding.copies;
            self.tally.retry(usize::from(plan.local == LocalCopy::Drop));
            if copies.margin() > most {
                self.tally.retry(plan.steps.len());
            } else {
                for step in plan.steps {
                    let urgency = match copies.margin() {
                        _ if is_cooling => cooling,
                        2.. if is_healing => Urgency::CanWait,
                        ..2 if copies.wanted > 1 => Urgency::LastCopy,
                        _ => Urgency::Normal,
                    };
                    let context = self.context.clone();
                    let block = sealed.block;
                    let seal = sealed.seal;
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
        let mut moves = stream::iter(moves).buffer_unordered(if is_cold {
            MAX_COLD_PUSHES
        } else {
            MAX_PUSHES
        });
        while let Some((at, Step::Push(peer) | Step::Settle(peer), has_succeeded)) =
            moves.next().await
        {
            if has_succeeded {
                let (length, copies) = &mut blocks[at];
                self.tally.moved(1);
                self.tally.gain_copy(copies, *length, self.elsewhere.contains(&peer));
            } else {
                self.tally.retry(1);
            }
            self.tally.show_progress();
            if !self.is_current() {
                return;
            }
        }
    }

    /// Drops the local copies that the other peers do not need any more.
    async fn drop_local(&mut self, planned: Vec<Planned>) {
        let mut misplaced = Vec::new();
        for Planned { sealed, plan, .. } in planned {
            self.tally.retry(plan.steps.len());
            match plan.local {
                LocalCopy::Keep | LocalCopy::Wait => {}
                LocalCopy::Drop if plan.steps.is_empty() => misplaced.push(sealed),
                LocalCopy::Drop => self.tally.retry(1),
            }
        }
        let count = misplaced.len();
        let Some(drops) = self.drop_misplaced(misplaced).await else {
            self.tally.interrupt();
            return self.tally.retry(count);
        };
        self.tally.moved(drops.dropped);
        self.tally.block(drops.blocked);
        self.tally.retry(count - drops.dropped - drops.blocked);
    }
}
