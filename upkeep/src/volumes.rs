//! Manages the space of volumes: sweeps those without a writer, compacts the blocks of snapshots and of closed volumes,
//! and counts the space of many snapshots. Each peer does that for its [`Share`].

use std::collections::BTreeMap;
use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use tokio::time::{Instant, sleep, timeout};
use torus_base::{Backoff, Pace, Pacer, Run, Worker, WorkerError, chain};
use torus_blockstore::VolumeId;
use torus_metadata_core::{
    Command, ContentVersion, FeatureLevel, Feed, Known, Queries, Refusal, Share, View, Volume,
    VolumeFormat,
};
use torus_volume::{
    Compactor, Error, Options, Services, Surveys, is_slow_to_count, recover_forwardings,
    snapshot_usage, sweep_closed,
};

/// How often a peer looks for work.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pauses before work is repeated that has failed, or has missed a peer.
const RETRY: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_secs(120));
/// Limits work that waits for peers, so that it cannot block other volumes. It also caps the pause after a sweep or
/// compaction.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Only flushes count as client activity, because compactions must keep up with writers that are never idle.
const PACE: Pace = Pace {
    active_for: Duration::from_millis(500),
    rest_factor: 2,
    rest_max: Duration::from_secs(1),
};

/// What the upkeep of volumes needs from its peer.
pub trait VolumeHost {
    /// A view that has all volumes.
    fn view(&self) -> &View;
    /// `None` unless the peer stores blocks, and counts as present.
    fn share(&self) -> Option<Share>;
    /// How many syncs the peer has made for writers. Background work is paced by that.
    fn syncs(&self) -> u64;
    /// Connections to all peers. They are closed when the last user drops them, so an idle peer has none.
    fn services(&self) -> Rc<Services>;
    fn options(&self) -> &Options;
    fn block_size(&self) -> u32;
}

/// Names a volume in the status of a worker.
pub fn subject(name: &str, id: VolumeId) -> String {
    format!("volume {name} (ID {id})")
}

/// A kind of maintenance. Each has its own worker, so a long compaction does not delay sweeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UpkeepKind {
    Sweep,
    Compaction,
    Count,
}

/// What the workers of one peer share.
pub(crate) struct Shared {
    host: Rc<dyn VolumeHost>,
    pacer: Pacer,
}

pub(crate) struct ChoreWorker {
    shared: Rc<Shared>,
    kind: UpkeepKind,
    done: BTreeMap<VolumeId, Done>,
}

/// What was done for a volume.
#[derive(Default)]
struct Done {
    /// The content version for which the work is complete, and whether the volume was closed then.
    version: Option<(ContentVersion, bool)>,
    /// The earliest time at which a later version is processed.
    next: Option<Instant>,
    surveys: Surveys,
}

impl ChoreWorker {
    pub(crate) fn new(shared: Rc<Shared>, kind: UpkeepKind) -> Self {
        Self { shared, kind, done: BTreeMap::new() }
    }

    /// The volumes that need the chore. `None` while this peer has no share.
    fn due(&mut self, is_requested: bool) -> Option<Vec<VolumeId>> {
        let share = self.shared.host.share()?;
        let known = self.shared.host.view().read();
        let all = known.all.as_ref()?;
        self.done.retain(|id, _| all.volumes.contains_key(id));
        let is_due = |volume: &&Volume| {
            self.done.get(&volume.id).is_none_or(|done| {
                done.version != Some(self.kind.version(volume))
                    && (is_requested || done.next <= Some(Instant::now()))
            })
        };
        let own = all.volumes.values().filter(|it| share.has(it.id) && self.applies(it));
        Some(own.filter(is_due).map(|volume| volume.id).collect())
    }

    fn applies(&self, volume: &Volume) -> bool {
        match self.kind {
            UpkeepKind::Sweep => {
                let is_closed = volume.lock.is_none()
                    && volume.head.is_some()
                    && matches!(volume.feed, None | Some(Feed::Standby));
                (is_closed && !volume.is_clean) || has_lost_forwardings(volume)
            }
            // A compaction would fail on the lost blocks, and would abort the compaction that repairs them.
            UpkeepKind::Compaction if needs_repair(volume) => false,
            UpkeepKind::Compaction => {
                Compactor::applies_to(volume)
                    || (volume.compaction.running.is_some() && volume.trashed.is_none())
            }
            UpkeepKind::Count => {
                volume.trashed.is_none() && is_slow_to_count(volume, self.shared.host.block_size())
            }
        }
    }

    async fn tend(
        &mut self,
        services: &Services,
        volume: &Volume,
        must_stop: &dyn Fn() -> bool,
    ) -> Result<(), WorkerError> {
        let shared = &self.shared;
        let kind = self.kind;
        let done = self.done.entry(volume.id).or_default();
        let mut began = Instant::now();
        match kind {
            UpkeepKind::Sweep => in_time(Box::pin(shared.sweep(services, volume))).await?,
            UpkeepKind::Count => in_time(Box::pin(count(services, volume))).await?,
            UpkeepKind::Compaction => {
                // The surveys are taken out, so that a panic cannot leave them half updated.
                let mut surveys = take(&mut done.surveys);
                let compacted =
                    shared.compact(services, volume, &mut surveys, &mut began, must_stop).await;
                done.surveys = surveys;
                compacted?;
            }
        }
        done.version = Some(kind.version(volume));
        done.next = Some(Instant::now() + kind.rest_after(began.elapsed()));
        Ok(())
    }
}

impl Worker for ChoreWorker {
    fn name(&self) -> &'static str {
        match self.kind {
            UpkeepKind::Sweep => "sweep",
            UpkeepKind::Compaction => "compaction",
            UpkeepKind::Count => "snapshot-space",
        }
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        let host = Rc::clone(&self.shared.host);
        if run.is_requested() {
            host.view().catch_up().await?;
        }
        let due = self.due(run.is_requested());
        let mut services = None;
        let must_stop = run.stop_signal();
        for id in
            due.ok_or_else(|| WorkerError::postponed("this disk does not count as present"))?
        {
            let volume = host.view().read().volume(id, Volume::clone);
            let Some(volume) = volume.filter(|volume| self.applies(volume)) else { continue };
            // Reads may be waiting for a forwarding that was lost.
            let is_urgent = self.kind == UpkeepKind::Sweep && has_lost_forwardings(&volume);
            let backoff = if is_urgent { INTERVAL.into() } else { RETRY };
            let work = async {
                self.tend(services.get_or_insert_with(|| host.services()), &volume, &must_stop)
                    .await
            };
            run.attempt(subject(&volume.name, id), backoff, work).await;
        }
        Ok(())
    }
}

impl UpkeepKind {
    fn version(self, volume: &Volume) -> (ContentVersion, bool) {
        (volume.content_version(), self == Self::Compaction && volume.closed_head().is_some())
    }

    /// The pause before the work is repeated. It limits the share of time that a constantly changing volume gets.
    fn rest_after(self, took: Duration) -> Duration {
        let (factor, max) = if self == Self::Count { (500, 144 * TIMEOUT) } else { (50, TIMEOUT) };
        max.min(took.min(TIMEOUT) * factor)
    }
}

impl Shared {
    pub(crate) fn new(host: Rc<dyn VolumeHost>) -> Self {
        Self { host, pacer: Pacer::new(PACE) }
    }

    async fn sweep(&self, services: &Services, volume: &Volume) -> Result<(), WorkerError> {
        let missed = || WorkerError::postponed("some disks do not answer; see 'torusctl status'");
        if has_lost_forwardings(volume) && can_record(services).await? {
            let is_complete = recover_forwardings(services, volume, self.host.options()).await?;
            return if is_complete { Ok(()) } else { Err(missed()) };
        }
        if !sweep_closed(services, volume, self.host.options()).await? {
            return Err(missed());
        }
        if volume.lineage > 0 && volume.trashed.is_none() {
            let version = volume.content_version();
            services.meta.execute(Command::MarkSwept { volume: volume.id, version }).await?;
        }
        Ok(())
    }

    /// Compacts a volume once. Copying has its own pacing, so `began` is reset after it.
    async fn compact(
        &self,
        services: &Services,
        volume: &Volume,
        surveys: &mut Surveys,
        began: &mut Instant,
        must_stop: &dyn Fn() -> bool,
    ) -> Result<(), WorkerError> {
        // A compaction is still recorded: it has failed, or its peer has died or is no longer responsible for this
        // volume.
        let ended = match volume.compaction.running {
            Some(_) => abandon_compaction(services, volume.id).await?,
            None => Some(volume.clone()),
        };
        let Some(volume) = ended.as_ref() else { return Ok(()) };
        if let Some(clone) = old_clone(&self.host.view().read(), volume) {
            tracing::info!(
                volume = volume.name,
                clone,
                "not compacted until this version has opened the clone"
            );
            return Ok(());
        }
        let begin = async {
            services.pool.space_reported().await?;
            Compactor::begin(services, volume, self.host.options(), surveys).await.map_err(setback)
        };
        let Some(mut compactor) = in_time(Box::pin(begin)).await? else { return Ok(()) };
        let syncs = || self.host.syncs();
        while !must_stop() {
            if let Some(it) = self.pacer.run(syncs, compactor.step()).await.map_err(setback)? {
                tracing::info!(
                    volume = volume.name,
                    sources = it.sources,
                    targets = it.targets,
                    "compacted blocks"
                );
                *began = Instant::now();
                return Ok(());
            }
        }
        drop(compactor);
        abandon_compaction(services, volume.id).await?;
        Err(WorkerError::postponed("it was paused before the end"))
    }
}

/// Ends the compaction of a volume without a result, if it has one. Returns the volume as it is then.
async fn abandon_compaction(
    services: &Services,
    volume: VolumeId,
) -> Result<Option<Volume>, WorkerError> {
    let read = async || {
        services.meta.volume_by_id(volume).await.map(|found| found.map(|(_, volume)| volume))
    };
    if let Some(id) = read().await?.and_then(|volume| volume.compaction.running) {
        services.meta.execute(Command::EndCompaction { volume, id, forwarding: None }).await?;
    }
    Ok(read().await?)
}

async fn count(services: &Services, volume: &Volume) -> Result<(), WorkerError> {
    if !can_record(services).await? {
        return Err(WorkerError::until_upgraded());
    }
    let usage = snapshot_usage(services, volume).await.map_err(Error::from)?;
    let all = usage.all;
    let own = usage.own.into_iter().collect();
    services.meta.execute(Command::RecordSpace { volume: volume.id, all, own }).await?;
    Ok(())
}

async fn in_time<T>(work: LocalBoxFuture<'_, Result<T, WorkerError>>) -> Result<T, WorkerError> {
    let late = |_| WorkerError::Failed(format!("it has not ended in {} s", TIMEOUT.as_secs()));
    timeout(TIMEOUT, work).await.map_err(late)?
}

/// Postpones the work after expected errors. A full cluster is reported separately. A conflict means that the volume
/// has changed, or that older clients use it.
fn setback(error: Error) -> WorkerError {
    match error {
        Error::NoSpace | Error::Refused(Refusal::Conflict) => WorkerError::Postponed(chain(&error)),
        error => error.into(),
    }
}

fn needs_repair(volume: &Volume) -> bool {
    volume.loss().is_some_and(|loss| !loss.parts.is_empty())
        || volume.census().is_some_and(|census| !census.remains.is_empty())
}

fn has_lost_forwardings(volume: &Volume) -> bool {
    volume.compaction.lost_after.is_some() && volume.trashed.is_none()
}

/// The name of a clone that a program from before level 9 may still use.
fn old_clone(known: &Known, parent: &Volume) -> Option<String> {
    let is_old = |it: &&Volume| {
        it.format == VolumeFormat::Old
            && it.trashed.is_none()
            && it.parent.is_some_and(|it| it.volume == parent.id)
    };
    known.all.as_ref()?.volumes.values().find(is_old).map(|it| it.name.clone())
}

async fn can_record(services: &Services) -> Result<bool, WorkerError> {
    Ok(services.meta.level().await? >= FeatureLevel::COMPACTION)
}
