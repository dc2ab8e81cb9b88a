//! The part of a pass for blocks that are in pieces, or should be. [`plan`] decides what to do.
//!
//! A steward releases parts on all peers, by the rules of [`drop`](super::drop): no open window needs them, every place has just
//! verified its part on disk, and they and the releasing peer use the same version of the ring. It does so every few blocks, so
//! that coding frees space on a cluster that is nearly full.

pub(super) mod make;
mod plan;

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt;
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use tokio::time::Instant;
use torus_blockstore::{BlockRef, PeerId};
use torus_metadata::Queries;

use self::plan::{Job, Plan, Site, Sites, plan};
use super::pass::{MAX_PUSHES, Pass, Round};
use super::plan::RemoteCopy;
use super::push::paced;
use super::redundancy::Copies;
use super::targets::{Goal, Local};
use crate::parts::{Part, Parts};
use crate::{Request, Usage};

/// A job, with how its block was counted.
struct Task {
    job: Job,
    copies: Copies,
    /// Bytes in each of the parts to make.
    size: u32,
}

impl Pass<'_> {
    /// Handles the local parts that have a goal, and takes those out of `wrong` whose blocks are as they should be. Returns the
    /// copies to which the usual rules apply.
    pub(super) async fn check_coded(
        &mut self,
        mut local: Vec<Local>,
        wrong: &mut BTreeSet<BlockRef>,
    ) -> Vec<Local> {
        let can_be_coded =
            |goal: &Goal| goal.is_whole && goal.places.iter().all(|(_, peer)| self.is_up(*peer));
        let is_coded = |it: &mut Local| {
            it.goal.as_ref().is_some_and(|goal| it.name.piece().is_some() || can_be_coded(goal))
        };
        let mut coded: Vec<Local> = local.extract_if(.., is_coded).collect();
        if coded.is_empty() {
            return local;
        }
        for (name, copies) in self.take_complete(&mut coded).await {
            self.count_block(&copies, 0);
            self.survey.iter_mut().for_each(|survey| survey.others.add(&copies, 0));
            wrong.remove(&name);
        }
        let (block_size, mut tasks) =
            (self.context.keeper.store().geometry().block_size, Vec::new());
        for (part, plan) in self.plan_coded(coded).await {
            let piece_size =
                part.goal.as_ref().and_then(|goal| Some(goal.code?.piece_size(block_size)));
            let size = piece_size.or(part.state.seal().map(|seal| seal.length)).unwrap_or(0);
            match plan {
                Plan::AsCopy => local.push(part),
                Plan::Wait { copies, is_pending } => {
                    self.count_block(&copies, size);
                    if copies.is_counted && copies.live == 0 {
                        self.redundancy.unreadable_volume = Some(part.name.volume);
                    }
                    self.outcome.to_retry += u64::from(is_pending);
                }
                Plan::Work(copies, job) => {
                    self.count_block(&copies, size);
                    tasks.extend(self.schedule(Task { job, copies, size }));
                }
            }
        }
        for tasks in tasks.chunks(self.verified_at_once()) {
            if self.is_current() {
                self.work(tasks).await;
            }
        }
        local
    }

    fn is_up(&self, peer: PeerId) -> bool {
        peer == self.context.this_peer || self.context.peers.is_up(peer)
    }

    /// Takes out the pieces that are in place, as are all others of their blocks. Nearly all are, and only those places are asked.
    async fn take_complete(&self, coded: &mut Vec<Local>) -> Vec<(BlockRef, Copies)> {
        let this_peer = self.context.this_peer;
        let mut questions: BTreeMap<PeerId, Vec<BlockRef>> = BTreeMap::new();
        for goal in coded.iter().filter_map(|local| local.goal_with_place(this_peer)) {
            for (name, peer) in goal.places.iter().filter(|(_, peer)| *peer != this_peer) {
                questions.entry(*peer).or_default().push(*name);
            }
        }
        let states = self.context.ask_states(questions).await;
        let count = |local: &Local| {
            let (goal, sealed) =
                (local.goal_with_place(this_peer)?, RemoteCopy::Sealed(local.state.seal()?));
            let is_there = |(name, peer): &(BlockRef, PeerId)| {
                *peer == this_peer
                    || states.get(name).and_then(|states| states.get(peer)) == Some(&sealed)
            };
            let piece = local.name.piece().filter(|_| goal.places.iter().all(is_there))?;
            Some((local.name, Copies::of_complete(piece.code(), piece.index() == 0)))
        };
        let mut complete = Vec::new();
        coded.retain(|local| count(local).map(|counted| complete.push(counted)).is_none());
        complete
    }

    /// Plans by what all peers have. They answer at different moments, so a part that moves can be missed. So a block counts
    /// as degraded only after a second look.
    async fn plan_coded(&mut self, coded: Vec<Local>) -> Vec<(Local, Plan)> {
        let mut planned = self.look(coded).await;
        let seems_degraded = |(_, plan): &mut (Local, Plan)| match plan {
            Plan::Wait { copies, .. } | Plan::Work(copies, _) => {
                self.round == Round::Count && copies.is_counted && copies.live < copies.wanted
            }
            Plan::AsCopy => false,
        };
        let again = planned.extract_if(.., seems_degraded).map(|(local, _)| local).collect();
        planned.extend(self.look(again).await);
        planned
    }

    async fn look(&mut self, coded: Vec<Local>) -> Vec<(Local, Plan)> {
        let sites = self.sites();
        let asked: Vec<PeerId> =
            sites.iter().filter(|(_, site)| site.is_up).map(|(peer, _)| *peer).collect();
        let blocks: BTreeSet<BlockRef> = coded.iter().map(|local| local.name.whole()).collect();
        let found = Parts::ask(&*self.context.peers, &asked, &Vec::from_iter(blocks)).await;
        let (mut planned, mut deleted) = (Vec::new(), Vec::new());
        for local in coded {
            let own =
                Part { name: local.name, peer: self.context.this_peer, seal: local.state.seal() };
            match found.get(&own.name.whole()).zip(local.goal.as_ref()) {
                Some((parts, _)) if parts.is_deleted && !parts.is_readable() => {
                    deleted.push(own.name)
                }
                Some((parts, goal)) if parts.found.contains(&own) => {
                    let plan = plan(own, goal, parts, &sites);
                    // A peer that is up but slow must be asked again.
                    self.outcome.found_gaps |= !parts.silent.is_empty();
                    planned.push((local, plan));
                }
                _ => self.outcome.to_retry += 1,
            }
        }
        self.drop_deleted(deleted).await;
        planned
    }

    fn sites(&self) -> Sites {
        let peers = self.context.view.read().peers.clone().unwrap_or_default();
        let sites = peers.values().filter(|peer| peer.stores_blocks()).map(|peer| {
            let is_refusing = self
                .context
                .refusing
                .lock()
                .get(&peer.id)
                .is_some_and(|until| Instant::now() < *until);
            let usage =
                if is_refusing { Some(Usage::NO_SPACE) } else { self.context.peers.usage(peer.id) };
            let is_away = self.ring.is_away(peer.id);
            (
                peer.id,
                Site { host: peer.host().to_owned(), is_up: self.is_up(peer.id), is_away, usage },
            )
        });
        sites.collect()
    }

    /// Returns a task that belongs to this round.
    fn schedule(&mut self, task: Task) -> Option<Task> {
        let round =
            if task.job.make.is_empty() { Round::Drop } else { Round::Copy(task.copies.margin()) };
        self.outcome.found_gaps = true;
        if self.round == Round::Count {
            self.to_move += 1;
            self.rounds.insert(round);
        }
        self.outcome.to_retry += u64::from(round > self.round);
        (round <= self.round).then_some(task)
    }

    async fn work(&mut self, tasks: &[Task]) {
        let (context, mut running) = (self.context, Vec::new());
        for task @ Task { job, size, .. } in tasks {
            let bytes = job.make.len() as u64 * u64::from(*size);
            let cooling_ends = self.cooling_ends();
            let is_made = async move {
                job.make.is_empty()
                    || (job.urgency.is_due(cooling_ends)
                        && paced(context, bytes, job.urgency, job.make_parts(context)).await)
            };
            running.push(is_made.map(move |is_made| is_made.then_some(task)).boxed());
        }
        let made: Vec<_> = stream::iter(running).buffer_unordered(MAX_PUSHES).collect().await;
        let made: Vec<&Task> = made.into_iter().flatten().collect();
        let done = made.len() - self.release(&made).await;
        for Task { job, copies, size } in made {
            context.keeper.progress().redundancy.gain_parts(copies, job.make.len(), *size);
        }
        self.outcome.made_progress |= done > 0;
        self.outcome.to_retry += (tasks.len() - done) as u64;
        self.to_move = self.to_move.saturating_sub(done as u64);
        self.show_progress();
    }

    /// Releases the surplus of the blocks whose places verify their parts. Returns for how many blocks that has failed.
    async fn release(&self, tasks: &[&Task]) -> usize {
        let jobs: Vec<&Job> =
            tasks.iter().map(|task| &task.job).filter(|job| !job.release.is_empty()).collect();
        let count = jobs.len();
        let mut jobs = self.outside_of_windows(jobs).await;
        let places =
            jobs.iter().flat_map(|job| &job.needed).map(|part| (part.name, part.peer)).collect();
        let confirmed = self.confirm(places).await;
        jobs.retain(|job| {
            job.needed.iter().all(|part| confirmed.get(&(part.name, part.peer)) == Some(&job.seal))
        });

        let mut surplus: BTreeMap<PeerId, Vec<BlockRef>> = BTreeMap::new();
        for part in jobs.iter().flat_map(|job| &job.release) {
            surplus.entry(part.peer).or_default().push(part.name);
        }
        let answers = surplus.into_iter().map(|(peer, names)| {
            let answer = self
                .context
                .peers
                .request(peer, Request::Release { ring: self.ring.version(), names });
            answer.map(move |answer| answer.is_err().then_some(peer))
        });
        let failed: Vec<PeerId> = join_all(answers).await.into_iter().flatten().collect();
        jobs.retain(|job| job.release.iter().all(|part| !failed.contains(&part.peer)));
        count - jobs.len()
    }

    /// The jobs that release no copy which a recovery may look for. The view cannot tell: if it has missed the end of a restore,
    /// the new log looks cold too.
    async fn outside_of_windows<'j>(&self, mut jobs: Vec<&'j Job>) -> Vec<&'j Job> {
        let with_copies: Vec<_> =
            jobs.extract_if(.., |job| job.release.iter().any(Part::is_copy)).collect();
        if with_copies.is_empty() {
            return jobs;
        }
        let Ok(volumes) = self.context.metadata.volumes().await else { return jobs };
        for job in with_copies {
            let mut is_needed = false;
            for part in &job.release {
                is_needed |= self.is_in_open_window(&volumes, &part.name, part.peer).await;
            }
            jobs.extend((!is_needed).then_some(job));
        }
        jobs
    }
}
