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

use self::plan::{PartPlan, Site, Sites, StewardJob, plan};
use super::pass::{MAX_PUSHES, Pass};
use super::plan::{LocalCopy, RemoteCopy};
use super::push::paced;
use super::redundancy::Copies;
use super::tally::{Finding, Round};
use super::targets::{Goal, Local};
use crate::Request;
use crate::parts::{Part, Parts};
use crate::service::forecast::Prospect;

/// The result of checking a batch of local parts.
#[derive(Default)]
pub(super) struct Checked {
    /// The copies to which the usual rules apply.
    pub(super) copies: Vec<Local>,
    /// One finding for each of the other parts, except the deleted and the changed ones.
    pub(super) findings: Vec<Finding>,
    pub(super) tasks: Vec<Task>,
    pub(super) deleted: Vec<BlockRef>,
    /// Number of parts that are no longer as they were listed.
    pub(super) changed: usize,
    /// Whether a peer that is up has not answered.
    pub(super) lacks_answers: bool,
}

/// A steward's job, with the copies that were counted for its block.
pub(super) struct Task {
    job: StewardJob,
    pub(super) copies: Copies,
    /// Bytes in each of the parts to make.
    pub(super) size: u32,
}

impl Task {
    /// Number of parts to make.
    pub(super) fn parts(&self) -> usize {
        self.job.make.len()
    }

    /// The first round in which the task is due.
    pub(super) fn round(&self) -> Round {
        if self.parts() == 0 { Round::Drop } else { Round::Copy(self.copies.margin()) }
    }
}

impl Pass<'_> {
    /// Plans for the local parts that have a goal.
    pub(super) async fn check_coded(&self, mut local: Vec<Local>) -> Checked {
        let can_be_coded =
            |goal: &Goal| goal.is_whole && goal.places.iter().all(|(_, peer)| self.is_up(*peer));
        let is_coded = |it: &mut Local| {
            it.goal.as_ref().is_some_and(|goal| it.name.piece().is_some() || can_be_coded(goal))
        };
        let mut coded: Vec<Local> = local.extract_if(.., is_coded).collect();
        let mut checked = Checked { copies: local, ..Checked::default() };
        if coded.is_empty() {
            return checked;
        }
        checked.findings = self.take_complete(&mut coded).await;
        for (part, plan) in self.plan_coded(coded, &mut checked).await {
            let size = self.size_of(&part);
            match plan {
                PartPlan::AsCopy => checked.copies.push(part),
                PartPlan::Right(copies) => checked.findings.push(self.right(&part, copies)),
                PartPlan::Wait { copies, is_pending } => {
                    let idle = Finding::idle(part.name, copies, size);
                    checked.findings.push(Finding { is_pending, ..idle });
                }
                PartPlan::Work(copies, job) => {
                    // A job counts as one move, including its release.
                    let (moves, local) = if job.make.is_empty() {
                        (0, LocalCopy::Drop)
                    } else {
                        (1, LocalCopy::Keep)
                    };
                    let idle = Finding::idle(part.name, copies, size);
                    checked.findings.push(Finding { has_gaps: true, moves, local, ..idle });
                    checked.tasks.push(Task { job, copies, size });
                }
            }
        }
        checked
    }

    /// The bytes in each part that its block should have.
    fn size_of(&self, part: &Local) -> u32 {
        let block_size = self.context.service.store().geometry().block_size;
        let piece_size =
            part.goal.as_ref().and_then(|goal| Some(goal.code?.piece_size(block_size)));
        piece_size.or(part.state.seal().map(|seal| seal.length)).unwrap_or(0)
    }

    /// The finding for a piece whose block has all pieces in their places, as far as those are up.
    fn right(&self, piece: &Local, copies: Copies) -> Finding {
        let size = self.size_of(piece);
        let prospect = piece.goal.as_ref().and_then(|goal| {
            let places = Vec::from_iter(goal.places.iter().map(|(_, peer)| *peer));
            let hosts = self.ring.domains().hosts(&places);
            Prospect::of_piece(
                self.context.this_peer,
                size,
                goal.code.zip(piece.state.seal())?,
                &places,
                hosts,
            )
        });
        Finding { is_right: true, prospect, ..Finding::idle(piece.name, copies, size) }
    }

    fn is_up(&self, peer: PeerId) -> bool {
        peer == self.context.this_peer || self.context.peers.is_up(peer)
    }

    /// Extracts the pieces of blocks with all pieces in place, which is nearly all. Asks only the expected peers.
    async fn take_complete(&self, coded: &mut Vec<Local>) -> Vec<Finding> {
        let this_peer = self.context.this_peer;
        let mut questions: BTreeMap<PeerId, Vec<BlockRef>> = BTreeMap::new();
        for goal in coded.iter().filter_map(|local| local.goal_with_place(this_peer)) {
            for (name, peer) in goal.places.iter().filter(|(_, peer)| *peer != this_peer) {
                questions.entry(*peer).or_default().push(*name);
            }
        }
        let states = self.context.ask_states(questions).await;
        let count = |local: &Local| {
            let goal = local.goal_with_place(this_peer)?;
            let sealed = RemoteCopy::Sealed(local.state.seal()?);
            let is_there = |(name, peer): &(BlockRef, PeerId)| {
                *peer == this_peer
                    || states.get(name).and_then(|states| states.get(peer)) == Some(&sealed)
            };
            let piece = local.name.piece().filter(|_| goal.places.iter().all(is_there))?;
            Some(self.right(local, Copies::of_complete(piece.code(), piece.index() == 0)))
        };
        let mut complete = Vec::new();
        coded.retain(|local| count(local).map(|counted| complete.push(counted)).is_none());
        complete
    }

    /// Plans from the parts that all peers report. They answer at different moments and can miss a
    /// part that moves, so a block counts as degraded only after a second query.
    async fn plan_coded(&self, coded: Vec<Local>, checked: &mut Checked) -> Vec<(Local, PartPlan)> {
        let mut planned = self.look(coded, checked).await;
        let seems_degraded = |(_, plan): &mut (Local, PartPlan)| match plan {
            PartPlan::Right(copies) | PartPlan::Wait { copies, .. } | PartPlan::Work(copies, _) => {
                self.round() == Round::Count && copies.is_counted && copies.live < copies.wanted
            }
            PartPlan::AsCopy => false,
        };
        let again = planned.extract_if(.., seems_degraded).map(|(local, _)| local).collect();
        planned.extend(self.look(again, checked).await);
        planned
    }

    async fn look(&self, coded: Vec<Local>, checked: &mut Checked) -> Vec<(Local, PartPlan)> {
        let sites = self.sites();
        let asked: Vec<PeerId> =
            sites.iter().filter(|(_, site)| site.is_up).map(|(peer, _)| *peer).collect();
        let blocks: BTreeSet<BlockRef> = coded.iter().map(|local| local.name.whole()).collect();
        let found = Parts::ask(&*self.context.peers, &asked, &Vec::from_iter(blocks)).await;
        let mut planned = Vec::new();
        for local in coded {
            let own =
                Part { name: local.name, peer: self.context.this_peer, seal: local.state.seal() };
            match found.get(&own.name.whole()).zip(local.goal.as_ref()) {
                Some((parts, _)) if parts.is_deleted && !parts.is_readable() => {
                    checked.deleted.push(own.name);
                }
                Some((parts, goal)) if parts.found.contains(&own) => {
                    let plan = plan(own, goal, parts, &sites);
                    checked.lacks_answers |= !parts.silent.is_empty();
                    planned.push((local, plan));
                }
                _ => checked.changed += 1,
            }
        }
        planned
    }

    fn sites(&self) -> Sites {
        let peers = self.context.view.read().peers.clone().unwrap_or_default();
        let sites = peers.values().filter(|peer| peer.stores_blocks()).map(|peer| {
            let usage = self.context.usage_for_pieces(peer.id);
            let is_away = self.ring.is_away(peer.id);
            (
                peer.id,
                Site { host: peer.host().to_owned(), is_up: self.is_up(peer.id), is_away, usage },
            )
        });
        sites.collect()
    }

    /// Makes the missing parts. Returns the tasks whose blocks have all their parts now.
    pub(super) async fn make_parts<'t>(
        &self,
        tasks: &'t [Task],
        cooling_ends: Instant,
    ) -> Vec<&'t Task> {
        let context = self.context;
        let mut running = Vec::new();
        for task @ Task { job, size, .. } in tasks {
            let bytes = job.make.len() as u64 * u64::from(*size);
            let is_made = async move {
                job.make.is_empty()
                    || (job.urgency.is_due(cooling_ends)
                        && paced(context, bytes, job.urgency, job.make_parts(context)).await)
            };
            running.push(is_made.map(move |is_made| is_made.then_some(task)).boxed());
        }
        let made: Vec<_> = stream::iter(running).buffer_unordered(MAX_PUSHES).collect().await;
        made.into_iter().flatten().collect()
    }

    /// Releases the surplus parts of blocks whose needed parts are verified. Returns for how many blocks that failed.
    pub(super) async fn release(&self, tasks: &[&Task]) -> usize {
        let jobs: Vec<&StewardJob> =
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

    /// Keeps the jobs that release no copy which a recovery may look for. This asks the metadata,
    /// not the view: if the view has missed the end of a restore, the new log looks cold too.
    async fn outside_of_windows<'j>(&self, mut jobs: Vec<&'j StewardJob>) -> Vec<&'j StewardJob> {
        let with_copies: Vec<_> =
            jobs.extract_if(.., |job| job.release.iter().any(Part::is_copy)).collect();
        if with_copies.is_empty() {
            return jobs;
        }
        let ids =
            with_copies.iter().flat_map(|job| &job.release).map(|it| it.name.volume).collect();
        let Some(volumes) = self.read_volumes(ids).await else { return jobs };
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
