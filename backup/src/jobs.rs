//! Finds the jobs that this peer can do.
//!
//! A peer takes a part of a job by writing its session into it. When that session has ended, another peer takes it. The
//! leader of the metadata plays no part.
//!
//! A race for a part would cost an entry in the log for each peer. So the peers have ranks for it: the first takes it at
//! once, and the others only if it has waited.

mod backup;
mod catch_up;
mod fill;
mod locks;
mod looks;
mod plans;
mod stores;
mod verification;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, join};
use tokio::time::{Instant, sleep, timeout};
use torus_base::{RateLimit, Run, Worker, WorkerError, Workers, catch_panic};
use torus_metadata_core::{Revision, SessionId, Share};
use torus_upkeep::{VolumeHost, tend_volumes};

use self::catch_up::CatchUp;
use self::locks::{Locker, Locks};
use self::looks::{IDLE_TICK, Known, REST};
use self::stores::StoreChecker;
use self::verification::Verifier;
use crate::error::Result;
use crate::job::JobKind;
use crate::task::Task;
use crate::{Agent, Error, Job, JobRunner, Plan, Row, StoreSettings, Tables, Work, mirror};

/// How often a peer looks at its own copy of the records while a part waits or sends.
const BUSY_TICK: Duration = Duration::from_millis(50);
/// How long a part waits for a peer before the one of the next rank may take it.
const RANK_DELAY: Duration = Duration::from_secs(1);
/// After this many delays, any peer may take it.
const RANKS_MAX: u32 = 5;
/// A part that has waited this long comes before newer ones, whatever the ranks are.
const OVERDUE: Duration = Duration::from_secs(60);
/// How soon new volumes and labels get their defaults.
const LABEL_INTERVAL: Duration = Duration::from_secs(2);

/// The name of the worker that runs jobs.
pub const JOBS_WORKER: &str = "jobs";

/// Parts of one class share the places of a peer. So a store that hangs holds up no other, and no snapshot.
type Class = (JobKind, Option<String>, bool);

fn class(job: &Job, part: usize) -> (Class, usize) {
    let places = match job.work {
        Work::Backup { .. } if part > 0 => 2,
        Work::Backup { .. } | Work::Snapshots => 8,
        Work::Fill { .. } | Work::Mirror(_) => usize::MAX,
    };
    ((job.work.kind(), job.store.clone(), part > 0), places)
}

/// The rank of this peer for a part. `None` if it must not take it.
fn rank(share: &Share, job: &Job, part: usize) -> Option<u32> {
    match job.work {
        // Perhaps only some peers can do it.
        _ if job.failure.is_some() => Some(0),
        // The peer that finds a schedule due also dates its snapshots. Clocks that differ would cause more copies, and
        // so expire others early.
        Work::Snapshots | Work::Backup { begun: None, .. } => share.is_first().then_some(0),
        _ => share.rank(job.id.wrapping_add(part as u64)).try_into().ok(),
    }
}

/// Does the work of a task. Returns whether it has ended well.
async fn run_task(task: Task) -> bool {
    let work = async {
        match &task.job.value.work {
            Work::Snapshots => plans::take_snapshots(&task).await,
            Work::Backup { is_full, begun: None } => backup::begin(&task, *is_full).await,
            Work::Backup { begun: Some(begun), .. } => backup::send(&task, begun).await,
            Work::Fill { origin, rate } => fill::run(&task, origin, *rate).await,
            Work::Mirror(name) => mirror::driver::run(&task, name).await,
        }
    };
    let result = tokio::select! {
        biased;
        result = catch_panic(work) => result.unwrap_or(Err(Error::Panicked)),
        () = task.report() => return true,
    };
    let Err(error) = result else { return true };
    if let Err(error) = task.give_back(error).await {
        tracing::debug!(error = error.line(), "cannot give a job back");
    }
    false
}

/// The worker that begins due schedules and takes parts of jobs. The parts run as tasks, and their failures are those of their jobs.
struct JobsWorker<'a> {
    agent: &'a Rc<Agent>,
    local: &'a Tables,
    /// Whether to look again soon.
    has_work: bool,
    /// Ends when the records may have changed since the last run began.
    changed: LocalBoxFuture<'a, ()>,
    jobs: JobRunner<Job, u64, Class>,
    /// Since when this peer has seen each open part, by its job and number.
    open_since: BTreeMap<(u64, usize), Instant>,
    plans: Known<Plan>,
    stores: Known<StoreSettings>,
    rates: BTreeMap<Option<String>, Rc<RateLimit>>,
    /// The plans that were last compared with the defaults, and when.
    compared: Option<(Revision, Instant)>,
    /// How many volumes were deleted when their records were last removed.
    deleted: u64,
}

impl Agent {
    /// Does jobs and [frees the space of volumes](tend_volumes) for ever. `local` may be behind, and should cost no request to
    /// another daemon.
    pub fn work(self: Rc<Self>, local: Tables) -> LocalBoxFuture<'static, ()> {
        let workers = Workers::default();
        let upkeep = tend_volumes(&workers, Rc::<Self>::clone(&self));
        join(self.work_among(workers, local), upkeep).map(drop).boxed_local()
    }

    /// Does only the jobs, and adds its workers to `workers`.
    pub fn work_among(
        self: Rc<Self>,
        workers: Workers,
        local: Tables,
    ) -> LocalBoxFuture<'static, ()> {
        let work = async move {
            let (agent, local) = (&self, &local);
            tokio::join!(
                workers.drive(JobsWorker::new(agent, local)),
                workers.drive(CatchUp(agent)),
                workers.drive(StoreChecker::new(agent, local)),
                workers.drive(Locker::new(agent, local, Locks::New)),
                workers.drive(Locker::new(agent, local, Locks::Renewal)),
                workers.drive(Verifier::new(agent, local))
            );
        };
        work.boxed_local()
    }
}

impl Worker for JobsWorker<'_> {
    fn name(&self) -> &'static str {
        JOBS_WORKER
    }

    async fn wait(&mut self) {
        let is_idle = !self.has_work && self.jobs.rows().is_empty() && self.plans.1.is_empty();
        let pause = async {
            sleep(if self.has_work { BUSY_TICK } else { IDLE_TICK }).await;
            if is_idle && timeout(REST, &mut self.changed).await.is_ok() {
                // The view needs a moment.
                sleep(BUSY_TICK).await;
            }
        };
        tokio::select! {
            biased;
            Some(class) = self.jobs.next_ended() => self.ended(&class),
            // The local copy needs a moment.
            () = self.agent.wake.notified() => sleep(BUSY_TICK / 5).await,
            () = pause => {}
        }
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        self.changed = self.agent.host.changed();
        while let Some(class) = self.jobs.take_ended() {
            self.ended(&class);
        }
        self.has_work = false;
        let Some(share) = self.agent.share() else { return Ok(()) };
        self.has_work = match self.step(&share).await {
            Err(error) if error.is_conflict() => true,
            has_work => has_work.map_err(Error::into_worker_error)?,
        };
        match self.jobs.rows().values().find(|it| it.value.failure.is_some()) {
            Some(job) => Err(WorkerError::Postponed(format!(
                "the {} fails; see 'torusctl backup status'",
                job.value.kind()
            ))),
            None => Ok(()),
        }
    }
}

impl<'a> JobsWorker<'a> {
    fn new(agent: &'a Rc<Agent>, local: &'a Tables) -> Self {
        Self {
            agent,
            local,
            has_work: true,
            changed: agent.host.changed(),
            jobs: JobRunner::default(),
            open_since: BTreeMap::new(),
            plans: Known::default(),
            stores: Known::default(),
            rates: BTreeMap::new(),
            compared: None,
            deleted: 0,
        }
    }

    /// Takes at most one part, so that other peers get some too. Returns whether to look again soon.
    async fn step(&mut self, share: &Share) -> Result<bool> {
        let (agent, local) = (self.agent, self.local);
        agent.pacer.observe(agent.syncs());
        self.jobs.refresh(local).await?;
        // If two peers think that they are the first, one of their transactions fails.
        if share.is_first() {
            local.refresh(&mut self.plans).await?;
            // An inherited plan that is outdated must not run. If it was just changed, saving it fails.
            if self.compared.is_none_or(|(revision, at)| {
                revision != self.plans.0 || at.elapsed() >= LABEL_INTERVAL
            }) {
                if agent.apply_defaults(plans::of_defaults(agent, &self.plans.1)).await? {
                    agent.wake.notify_one();
                }
                self.compared = Some((self.plans.0, Instant::now()));
            }
            plans::begin_due(agent, &self.plans.1, self.jobs.rows()).await?;
            plans::forget_deleted(agent, local, &mut self.deleted).await?;
        }
        if self.jobs.rows().is_empty() {
            return Ok(false);
        }
        local.refresh(&mut self.stores).await?;
        let own = share.session();
        self.share_rates(own);
        let Some((mut row, part)) = self.choose(share) else {
            return Ok(self
                .jobs
                .rows()
                .values()
                .any(|it| it.value.parts.len() > 1 && it.value.failure.is_none()));
        };
        row.value.parts[part].worker = Some(own);
        let rate = Rc::clone(self.rates.entry(row.value.store.clone()).or_default());
        let job = (row.value.id, class(&row.value, part).0);
        let work = |row| run_task(Task::new(Rc::clone(agent), row, part, rate));
        self.jobs.claim(&agent.tables, row, job, work).await?;
        Ok(true)
    }

    /// Of the parts that this peer may take and has a place for, the best-ranked, and then the oldest.
    fn choose(&mut self, share: &Share) -> Option<(Row<Job>, usize)> {
        let (seen, now) = (std::mem::take(&mut self.open_since), Instant::now());
        let open = self.jobs.rows().values().filter_map(|row| {
            let job = &row.value;
            let part = job
                .open_part(|session| share.is_of_other(session))
                .filter(|_| self.jobs.may_claim(&job.id))?;
            let since = seen.get(&(job.id, part)).copied().unwrap_or(now);
            self.open_since.insert((job.id, part), since);
            let rank = rank(share, job, part)?;
            let is_due = since + RANK_DELAY * RANKS_MAX.min(rank) <= now;
            let (class, places) = class(job, part);
            let has_place = self.jobs.running().filter(|it| **it == class).count() < places;
            (is_due && has_place).then_some((
                if now - since < OVERDUE { rank } else { 0 },
                row,
                part,
            ))
        });
        let best = open.min_by_key(|(rank, row, _)| (*rank, row.revision));
        best.map(|(_, row, part)| (row.clone(), part))
    }

    /// Divides the rate of each store by the peers that may send to it.
    fn share_rates(&mut self, own: SessionId) {
        for Row { key, value: store, .. } in self.stores.1.values() {
            let jobs = self.jobs.rows().values().map(|row| &row.value);
            let sending = jobs.filter(|job| {
                job.store.as_ref() == Some(key) && !matches!(job.work, Work::Fill { .. })
            });
            let peers: BTreeSet<_> = sending
                .flat_map(|job| &job.parts)
                .filter_map(|part| part.worker)
                .chain([own])
                .collect();
            self.rates
                .entry(Some(key.clone()))
                .or_default()
                .set(store.rate.div_ceil(peers.len() as u64));
        }
    }

    fn ended(&self, (kind, ..): &Class) {
        if *kind == JobKind::Restore {
            self.agent.packs.clear();
        }
    }
}
