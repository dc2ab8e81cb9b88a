//! Starts passes over the local blocks: when the ring, a volume or a peer has changed, and when blocks have.
//!
//! A pass looks at all blocks after a change of the ring or of a peer, and every few minutes; less often in a large store.
//! The others look only at what the [survey](crate::service::survey) does not know.
//!
//! Scripts stop the next host when all peers say that no block is unchecked and none lacks a copy. So a count holds
//! only while [`Changes::confirm_count`] finds that nothing has changed since it began. Only that function reports the
//! blocks as checked, and for which revision. When it returns, they are unchecked again, and a pass follows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use torus_base::{Backoff, Pace, Pacer, Run, Worker, WorkerError, Workers};
use torus_blockstore::{BlockRef, PeerId, VolumeId};
use torus_metadata_core::{
    Known, Mark, MetadataService, Presence, Revision, RingVersion, SessionId, View, Volume,
};

use super::context::{Context, StoreWork};
use super::deletions::Deletions;
use super::pass::Pass;
use super::repair::repair;
use super::scrub::Scrubber;
use super::tally::Outcome;
use super::windows::other_placements;
use crate::rings::Rings;
use crate::service::StoreService;
use crate::service::survey::Survey;
use crate::{HealthMap, PeerServer, Peers, Usage};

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
    service.digests.follow(&rings);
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
    /// See [`tight`].
    tight: Vec<(PeerId, [bool; 3])>,
    /// When the survey is too old. Only a look at all blocks shows that other peers still have their copies.
    survey_ends: Instant,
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
            tight: Vec::new(),
            survey_ends,
            last: None,
        }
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
        let (moved, has_same_peers) = self.changes.record();
        let service = &self.context.service;
        service.retry_repairs();
        service.record_usage();
        let began = Instant::now();
        self.blocks = service.inventory();
        let has_same_room = std::mem::replace(&mut self.tight, tight(&self.context)) == self.tight;
        let is_due = self.survey_ends <= began || run.is_requested();
        let is_whole = is_due || !has_same_peers || !has_same_room;
        match is_whole {
            true => *service.survey.lock() = Survey::default(),
            false => service.survey.lock().forget_volumes(&moved),
        }
        match is_due {
            true => service.digests.clear(),
            false => service.digests.forget_volumes(&moved),
        }
        let outcome = Pass::run(&self.context, run).await;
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
fn tight(context: &Context) -> Vec<(PeerId, [bool; 3])> {
    let peers = context.others().into_iter().chain([context.this_peer]);
    let levels = |it: Usage| [it.is_nearly_full(), it.is_full(), it.is_exhausted()];
    let all = peers.filter_map(|peer| Some((peer, levels(context.usage_for_pieces(peer)?))));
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

/// Watches for changes that require a new pass.
struct Changes {
    view: View,
    health: watch::Receiver<HealthMap>,
    last_inputs: Inputs,
    last_health: HealthMap,
}

/// What a pass depends on.
#[derive(Default)]
struct Inputs {
    places: Places,
    /// The cold mark of each volume. A new mark loses no copy, so it does not invalidate a count.
    marks: Vec<(VolumeId, Mark)>,
    settings: BTreeMap<VolumeId, Settings>,
    volumes: Option<Revision>,
    revision: Option<Revision>,
}

/// What the places of a volume's blocks depend on, besides the ring. Other copies, classes or homes give the ring a new version.
#[derive(PartialEq)]
struct Settings {
    cold: Option<Mark>,
    is_trashed: bool,
    is_loading: bool,
}

impl Settings {
    fn of(volume: &Volume) -> Self {
        Self {
            cold: volume.cooling.cold,
            is_trashed: volume.trashed.is_some(),
            is_loading: volume.is_loading(),
        }
    }
}

/// What decides where copies are, and where they should be.
#[derive(Default, PartialEq)]
struct Places {
    ring: Option<RingVersion>,
    /// The session of each peer that has had one. A peer that has lost it has no copies now, and one with a new session may have lost some.
    sessions: BTreeMap<PeerId, Option<SessionId>>,
    /// The logs that exclude a peer or use another ring. Nothing else shows their missing copies after they move on.
    logs: Vec<BlockRef>,
}

impl Places {
    fn of(known: &Known) -> Self {
        let peers = known.peers.iter().flat_map(|peers| peers.values());
        let sessions = peers.filter_map(|peer| match peer.presence {
            Presence::Unknown => None,
            Presence::Present(session) => Some((peer.id, Some(session))),
            Presence::Absent { .. } => Some((peer.id, None)),
        });
        let ring = known.ring.as_ref().map(|ring| ring.version);
        let logs =
            known.all.as_ref().zip(ring).map(|(all, ring)| other_placements(all, ring).collect());
        Self { ring, sessions: sessions.collect(), logs: logs.unwrap_or_default() }
    }
}

fn marks(known: &Known) -> Vec<(VolumeId, Mark)> {
    let volumes = known.all.iter().flat_map(|all| all.volumes.values());
    volumes.filter_map(|volume| Some((volume.id, volume.cooling.cold?))).collect()
}

impl Inputs {
    fn of(known: &Known) -> Self {
        let volumes = known.all.iter().flat_map(|all| all.volumes.values());
        Self {
            places: Places::of(known),
            marks: marks(known),
            revision: known.revision(),
            settings: volumes.map(|volume| (volume.id, Settings::of(volume))).collect(),
            volumes: known.all.as_ref().map(|all| all.revision),
        }
    }
}

impl Changes {
    fn new(view: View, health: watch::Receiver<HealthMap>) -> Self {
        Self { view, health, last_inputs: Inputs::default(), last_health: HealthMap::default() }
    }

    /// Records the inputs of the next count. Returns the volumes whose settings give their blocks other places than in the
    /// last one, and whether the ring and the peers are the same. A log that has moved matters only for new blocks.
    fn record(&mut self) -> (BTreeSet<VolumeId>, bool) {
        let last = std::mem::replace(&mut self.last_inputs, Inputs::of(&self.view.read()));
        // A peer may have come and gone again, and answered in between.
        let has_same_health = {
            let health = self.health.borrow_and_update();
            std::mem::replace(&mut self.last_health, Arc::clone(&health)) == *health
                && !health.has_changed()
        };
        let Inputs { places, settings, .. } = &self.last_inputs;
        let is_same = places.ring == last.places.ring && places.sessions == last.places.sessions;
        // The last pass may have met volumes that were created after it began.
        let changed = settings.iter().filter(|(id, new)| last.settings.get(id) != Some(new));
        (changed.map(|(id, _)| *id).collect(), is_same && has_same_health)
    }

    /// Whether the last count holds for what is known now.
    fn is_count_valid(&self, known: &Known) -> bool {
        // A peer that has reconnected has another `since`, so its health differs too.
        Places::of(known) == self.last_inputs.places && *self.health.borrow() == self.last_health
    }

    /// Reports the last count as valid until it is outdated. The count of an interrupted pass is never reported.
    async fn confirm_count(&self, service: &StoreService, last: &Outcome) {
        let is_outdated = |known: &Known| {
            if !self.is_count_valid(known) {
                return Some(());
            }
            if !last.is_interrupted {
                let mut progress = service.progress();
                progress.ring = self.last_inputs.places.ring.unwrap_or_default().0;
                progress.unchecked_blocks = 0;
                // A caller that waits for the blocks to be in place must also wait for the pass that a new mark starts.
                progress.counted_revision = match marks(known) == self.last_inputs.marks {
                    true => known.revision(),
                    false => progress.counted_revision.max(self.last_inputs.revision),
                };
            }
            None
        };
        let mut health = self.health.clone();
        tokio::select! {
            biased;
            () = self.view.wait_for(is_outdated) => {}
            _ = health.wait_for(|health| *health != self.last_health) => {}
        }
        service.progress().unchecked_blocks = service.store().stored_blocks();
    }

    /// Waits for a change of the volumes that gives a pass something to do.
    async fn wait_for_volumes(&self, last: &Outcome) {
        let changed = |known: &Known| {
            let all = known.all.as_ref();
            let has_changed = all.map(|all| all.revision) != self.last_inputs.volumes;
            let has_cooled = || marks(known) != self.last_inputs.marks;
            (has_changed && (last.waits_for_volumes() || has_cooled())).then_some(())
        };
        self.view.wait_for(changed).await;
    }
}

#[cfg(test)]
mod tests {
    use torus_metadata::TempService;
    use torus_metadata_core::Scope;

    use super::*;
    use crate::Health;

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_reconnected_or_went_down_outdates_the_count() {
        let peer = PeerId::decode([1; 16]);
        let (health, receiver) = watch::channel(HealthMap::default());
        let view = View::new(Arc::new(TempService::new()), Scope::InUse);
        let mut changes = Changes::new(view, receiver);
        let set = |found| {
            health.send_replace(Arc::new([(peer, found)].into()));
        };
        let is_valid = |changes: &Changes| changes.is_count_valid(&changes.view.read());
        set(Health::Up { since: Instant::now() });
        changes.record();
        assert!(is_valid(&changes));
        tokio::time::advance(Duration::from_millis(50)).await;
        // The outage is over before the health is checked again.
        set(Health::Down);
        set(Health::Up { since: Instant::now() });
        assert!(!is_valid(&changes));
        changes.record();
        set(Health::Down);
        assert!(!is_valid(&changes));
        assert!(!changes.record().1);
        assert_eq!(changes.record(), (BTreeSet::new(), true));
        set(Health::Up { since: Instant::now() });
        set(Health::Down);
        assert!(!changes.record().1, "the peer may have answered meanwhile");
    }
}
