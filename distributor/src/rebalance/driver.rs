//! Starts passes over the local blocks: when the ring, a volume or a peer has changed, and when blocks have.
//!
//! A pass looks at all blocks after a change of the ring, and every few minutes; less often in a large store. The others
//! look only at what the [survey](crate::service::survey) does not know. A change of the peers [revises](super::revision) it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use torus_base::{Backoff, Pace, Pacer, Run, Worker, WorkerError, Workers};
use torus_blockstore::{PeerId, VolumeId};
use torus_metadata_core::{Known, MetadataService, View};

use super::changes::Changes;
use super::context::{Context, StoreWork};
use super::deletions::Deletions;
use super::pass::Pass;
use super::repair::repair;
use super::revision::{prepare, revise};
use super::scrub::Scrubber;
use super::tally::Outcome;
use crate::rings::Rings;
use crate::service::StoreService;
use crate::service::survey::Survey;
use crate::{PeerServer, Peers, Usage};

/// The longest time between two passes of a small store.
const PERIOD: Duration = Duration::from_secs(300);

/// Copies are counted again when blocks were added, sealed or deleted, but not more often than this.
const MIN_RECOUNT: Duration = Duration::from_secs(20);
/// Counting takes at most 1/20 of the time while copies are missing, else 1/1000. A failure starts a count at once.
const SHARE_WITH_GAPS: u32 = 20;
const ROUTINE_SHARE: u32 = 1000;
const ROUTINE_MAX: Duration = Duration::from_secs(4 * 3600);

/// The delay before another pass if the last one was not complete. It doubles after each pass that
/// made no progress.
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));

/// The name of the worker that moves and repairs blocks.
pub const REBALANCE_WORKER: &str = "rebalance";

/// While clients are [held up](crate::load), copies take a third of the time, also on a slow disk.
const PACE: Pace = Pace {
    active_for: Duration::from_millis(200),
    rest_factor: 2,
    rest_max: Duration::from_secs(10),
};

/// The pace for data that only moves because it is cold: a small part of the time while clients are
/// active. A log moves from peer to peer, so clients count as active for longer.
const COOLING_PACE: Pace = Pace { active_for: Duration::from_secs(2), rest_factor: 30, ..PACE };
/// The delay after a change before a pass starts, because changes often come in groups.
const DEBOUNCE: Duration = Duration::from_millis(500);

/// Repairs and rebalances the blocks of one peer until it is dropped.
pub struct Rebalancer {
    trigger: Arc<Notify>,
    _tasks: [AbortOnDropHandle<()>; 5],
}

impl Rebalancer {
    /// Starts rebalancing the blocks of `server`. `server` must be the local peer of `peers`, and
    /// `view` must have all volumes. Must be called on a tokio runtime.
    pub fn start(
        server: &PeerServer,
        peers: Arc<dyn Peers>,
        metadata: Arc<dyn MetadataService>,
        view: View,
    ) -> Self {
        Self::start_among(&Workers::default(), server, peers, metadata, view)
    }

    /// Like [`start`](Self::start), and adds the passes and the scrub to `workers`.
    pub fn start_among(
        workers: &Workers,
        server: &PeerServer,
        peers: Arc<dyn Peers>,
        metadata: Arc<dyn MetadataService>,
        view: View,
    ) -> Self {
        let this_peer = server.identity().peer;
        let service = Arc::clone(server.service());
        let context = context(this_peer, service, peers, metadata, view, StoreWork::OnThreads);
        Self::spawn(workers, context, rand::random())
    }

    /// Like [`start`](Self::start), without a [`PeerServer`]. `seed` determines where the scrub begins.
    pub fn start_over(
        this_peer: PeerId,
        service: Arc<StoreService>,
        peers: Arc<dyn Peers>,
        metadata: Arc<dyn MetadataService>,
        view: View,
        work: StoreWork,
        seed: u64,
    ) -> Self {
        let context = context(this_peer, service, peers, metadata, view, work);
        Self::spawn(&Workers::default(), context, seed)
    }

    fn spawn(workers: &Workers, context: Context, seed: u64) -> Self {
        let [trigger, dropped] = [(); 2].map(|()| Arc::new(Notify::new()));
        let tasks = [
            tokio::spawn(follow_ring(context.clone())),
            tokio::spawn(repair_suspects(context.clone())),
            tokio::spawn(workers.drive(Scrubber::new(context.clone(), seed))),
            tokio::spawn(workers.drive(Deletions::new(context.clone(), Arc::clone(&dropped)))),
            tokio::spawn(workers.drive(Passes::new(context, Arc::clone(&trigger), dropped))),
        ];
        Self { trigger, _tasks: tasks.map(AbortOnDropHandle::new) }
    }

    /// Starts a pass over all blocks now, or after the current one.
    pub fn trigger(&self) {
        self.trigger.notify_one();
    }
}

fn context(
    this_peer: PeerId,
    service: Arc<StoreService>,
    peers: Arc<dyn Peers>,
    metadata: Arc<dyn MetadataService>,
    view: View,
    work: StoreWork,
) -> Context {
    let rings = Arc::new(Rings::new(view.clone()));
    service.digests.follow(this_peer, &rings);
    let [pacer, cooling_pacer] = [PACE, COOLING_PACE].map(|pace| Arc::new(Pacer::new(pace)));
    Context {
        this_peer,
        service,
        peers,
        metadata,
        view,
        rings,
        work,
        pacer,
        cooling_pacer,
        rate: Arc::default(),
        refusing: Arc::default(),
    }
}

/// Passes new ring versions to the store service immediately, even during a pass for an older one.
async fn follow_ring(context: Context) {
    let version = |known: &Known| known.ring.as_ref().map(|ring| ring.version);
    let mut last = None;
    loop {
        let new =
            context.view.wait_for(|known| version(known).filter(|it| Some(*it) != last)).await;
        context.service.set_ring(new);
        last = Some(new);
    }
}

async fn repair_suspects(context: Context) {
    let mut saved = context.service.damaged_names();
    loop {
        for block in context.service.suspects().await {
            repair(&context, block).await;
        }
        let damaged = context.service.damaged_names();
        if damaged != saved {
            let save = move |service: &StoreService| {
                service.store().save_damage(&damaged).map(|()| damaged)
            };
            match context.run_blocking(save).await {
                Some(Ok(damaged)) => saved = damaged,
                Some(Err(error)) => tracing::warn!(%error, "cannot save which blocks are damaged"),
                None => {}
            }
        }
    }
}

/// The worker that moves and restores copies.
struct Passes {
    context: Context,
    trigger: Arc<Notify>,
    /// Notified when blocks of deleted volumes were dropped.
    dropped: Arc<Notify>,
    changes: Changes,
    /// The pause after a pass that leaves work to do. Such a pass is no failure, and a change ends the pause.
    backoff: Backoff,
    /// The inventory of the store when the last pass began.
    blocks: (u64, u64),
    tight: Tight,
    /// When the survey is too old. Only a look at all blocks shows that other peers still have their copies.
    survey_ends: Instant,
    /// Whether the digests were [prepared](prepare) since they were last cleared.
    has_digests: bool,
    /// The outcome of the last pass, until the wait after it begins.
    last: Option<Outcome>,
}

impl Passes {
    fn new(context: Context, trigger: Arc<Notify>, dropped: Arc<Notify>) -> Self {
        let changes = Changes::new(context.view.clone(), context.peers.health());
        let (blocks, survey_ends) = ((0, 0), Instant::now());
        Self {
            context,
            trigger,
            dropped,
            changes,
            backoff: RETRY,
            blocks,
            tight: Tight::new(),
            survey_ends,
            has_digests: false,
            last: None,
        }
    }

    fn forget(&self, volumes: &BTreeSet<VolumeId>) {
        self.context.service.survey.lock().forget_volumes(volumes);
        self.context.service.digests.forget_volumes(volumes);
    }

    async fn revise(&mut self, changed: &BTreeSet<PeerId>) {
        self.hold();
        // Unless this gets to its end, the next pass looks at all blocks.
        let survey_ends = std::mem::replace(&mut self.survey_ends, Instant::now());
        let Some(ring) = self.context.rings.current() else {
            return *self.context.service.survey.lock() = Survey::default();
        };
        revise(&self.context, &ring, &self.changes.up(), changed).await;
        self.forget(&self.changes.moved());
        self.survey_ends = survey_ends;
    }
}

impl Worker for Passes {
    fn name(&self) -> &'static str {
        REBALANCE_WORKER
    }

    async fn wait(&mut self) {
        let Self { context, trigger, dropped, changes, backoff, blocks, survey_ends, last, .. } =
            self;
        let Some(outcome) = last.take() else { return };
        let service = &context.service;
        let blocks = *blocks;
        let is_done = !outcome.is_unfinished() && !outcome.found_gaps;
        if outcome.made_progress || is_done {
            backoff.reset();
        }
        let recount = recount_delay(&outcome, work(&outcome, blocks.0), backoff.pause());
        // Blocks that came or went during the pass count as a change too: it may have missed them.
        let next = async move {
            if outcome.is_unfinished() {
                return sleep(recount).await;
            }
            let end = Instant::now() + PERIOD;
            while Instant::now() < end {
                sleep(recount).await;
                if outcome.found_gaps || service.inventory() != blocks {
                    return;
                }
            }
        };
        let changed = async {
            tokio::select! {
                biased;
                () = dropped.notified() => {}
                () = changes.wait_for_volumes(&outcome) => {}
            }
        };
        let due = async {
            tokio::select! {
                biased;
                () = trigger.notified() => {
                    backoff.reset();
                    *survey_ends = Instant::now();
                }
                () = changed => {
                    backoff.reset();
                    sleep(DEBOUNCE).await;
                }
                () = next => {}
            }
        };
        let outdated = async {
            changes.confirm_count(service, &outcome).await;
            sleep(DEBOUNCE).await;
        };
        tokio::select! {
            biased;
            () = outdated => backoff.reset(),
            () = due => {}
        }
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        if run.is_requested() {
            // Nothing confirms the last count while the view catches up, so withdraw it.
            self.hold();
            self.context.view.catch_up().await?;
        }
        let news = self.changes.record(self.context.this_peer);
        let service = Arc::clone(&self.context.service);
        service.retry_repairs();
        service.record_usage();
        let began = Instant::now();
        self.blocks = service.inventory();
        let tight = tight(&self.context, &self.tight);
        let has_same_room = std::mem::replace(&mut self.tight, tight) == self.tight;
        let is_due = self.survey_ends <= began || run.is_requested();
        let is_whole = is_due || news.has_new_ring || !has_same_room;
        if is_whole {
            *service.survey.lock() = Survey::default();
            service.digests.clear();
            self.has_digests = false;
        } else {
            self.forget(&news.volumes);
            if let Some(peers) = &news.peers {
                self.revise(peers).await;
            }
        }
        let outcome = Pass::run(&self.context, run).await;
        if !outcome.is_unfinished() && !std::mem::replace(&mut self.has_digests, true) {
            prepare(&self.context).await;
        }
        tracing::debug!(?outcome, is_whole, elapsed = ?began.elapsed(), "finished a pass");
        if is_whole {
            let pause = work(&outcome, self.blocks.0) * ROUTINE_SHARE;
            self.survey_ends = began + pause.clamp(PERIOD, ROUTINE_MAX);
        }
        self.last = Some(outcome);
        if outcome.is_interrupted {
            self.hold();
            return Err(WorkerError::postponed("the pass was interrupted, and begins again"));
        }
        match outcome.to_retry {
            0 => Ok(()),
            _ => Err(WorkerError::postponed(
                "copies wait for a peer or for space; see 'torusctl status'",
            )),
        }
    }

    fn hold(&mut self) {
        let service = &self.context.service;
        service.progress().unchecked_blocks = service.store().stored_blocks();
    }
}

/// The peers that are short of space, and how much so. Some blocks stay where they are because of that.
type Tight = BTreeMap<PeerId, [bool; 3]>;

/// A peer that is down stays as it was `before`.
fn tight(context: &Context, before: &Tight) -> Tight {
    let peers = context.others().into_iter().chain([context.this_peer]);
    let of_usage = |it: Usage| [it.is_nearly_full(), it.is_full(), it.is_exhausted()];
    let levels = |peer| context.usage_for_pieces(peer).map(of_usage).or(before.get(&peer).copied());
    let all = peers.filter_map(|peer| Some((peer, levels(peer)?)));
    all.filter(|(_, levels)| levels.contains(&true)).collect()
}

/// How long a count has worked. Time beyond a millisecond per block was a wait for a slow peer.
fn work(outcome: &Outcome, blocks: u64) -> Duration {
    outcome.counting.min(Duration::from_millis(blocks))
}

/// The least time until the next pass if nothing changes. `work` is the last count's duration, `backoff` for retries.
fn recount_delay(last: &Outcome, work: Duration, backoff: Duration) -> Duration {
    // A store that is counted in less than a second is recounted often, because that is cheap.
    let is_small = work < Duration::from_secs(1);
    if last.is_unfinished() && (is_small || last.made_progress || last.is_interrupted) {
        backoff
    } else if last.is_unfinished() || last.found_gaps {
        (work * SHARE_WITH_GAPS).clamp(backoff, PERIOD)
    } else if is_small {
        (work * SHARE_WITH_GAPS).max(MIN_RECOUNT)
    } else {
        (work * ROUTINE_SHARE).min(ROUTINE_MAX)
    }
}
