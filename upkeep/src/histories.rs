//! Shortens histories when this peer needs their space.
//!
//! From 80 % usage on, histories drop their log, oldest part first, and keep their points. From 90 % on they drop
//! points too, newest first. So a client that keeps overwriting its volume evicts its own states before the last good
//! one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use torus_base::{Run, Worker, WorkerError};
use torus_blockstore::VolumeId;
use torus_distributor::{StoreService, Usage};
use torus_metadata_core::{
    Command, Error, Known, Refusal, Shortening, SnapshotId, SpanLog, View, Volume,
};

use crate::shortage::{Shortage, next_to_purge, stored_volumes};

const INTERVAL: Duration = Duration::from_millis(250);
/// How long a step may take to free space, before the next one is taken. On a full peer, writes are waiting.
const FREEING_TIME: Duration = Duration::from_secs(15);
const FREEING_TIME_WHEN_FULL: Duration = Duration::from_secs(1);
/// The wait before points are dropped on a full peer. Two steps must fit into the ten seconds that a write waits for
/// space.
const POINTS_TIME_WHEN_FULL: Duration = Duration::from_secs(3);
/// A log is shortened again early if this fraction of the store has been filled since the last step.
const GROWTH_DIVISOR: u64 = 100;
/// A history keeps its log if it is smaller than this fraction of the largest one, and was not shortened yet.
const SPARED_DIVISOR: u64 = 16;

pub(crate) struct Shortener {
    store_service: Arc<StoreService>,
    view: View,
    /// When the last step was taken, and how many blocks were used then.
    last: Option<(Instant, u64)>,
    /// What remained of the shortened histories in the last run.
    left: Vec<Left>,
}

/// A volume, the point from which on its log is kept, and how many points it has if there is no such log.
type Left = (VolumeId, Option<SnapshotId>, usize);

fn left_of(volume: &Volume) -> Option<Left> {
    let log_from = volume.history.as_ref().filter(|_| volume.is_history_shortened())?.log_from;
    Some((volume.id, log_from, log_from.map_or_else(|| volume.points().count(), |_| 0)))
}

impl Shortener {
    pub(crate) fn new(store_service: Arc<StoreService>, view: View) -> Self {
        Self { store_service, view, last: None, left: Vec::new() }
    }

    fn is_step_due(&self, usage: Usage) -> bool {
        let growth = usage.geometry.capacity_blocks.div_ceil(GROWTH_DIVISOR);
        self.has_waited(usage, FREEING_TIME_WHEN_FULL)
            || self.last.is_some_and(|(_, used)| usage.used_blocks >= used + growth)
    }

    fn has_waited(&self, usage: Usage, when_full: Duration) -> bool {
        let time = if usage.is_full() { when_full } else { FREEING_TIME };
        self.last.is_none_or(|(at, _)| at.elapsed() >= time)
    }
}

/// The volumes whose history can be shortened.
fn with_history(known: &Known) -> impl Iterator<Item = &Volume> {
    let all = known.all.iter().flat_map(|all| all.volumes.values());
    all.filter(|it| it.trashed.is_none() && it.replay().is_none() && it.history.is_some())
}

/// A volume, and the bytes of its history as of the last checkpoint.
type Measured<'a> = (&'a Volume, u64);

/// The histories that can free space in a store with blocks of these volumes.
pub(crate) fn stored_histories<'a>(
    known: &'a Known,
    stored: &BTreeSet<VolumeId>,
    usage: Usage,
) -> Vec<Measured<'a>> {
    let here = with_history(known).filter(|it| stored.contains(&it.id));
    here.map(|it| (it, it.history_bytes(usage.geometry.block_size))).collect()
}

impl Worker for Shortener {
    fn name(&self) -> &'static str {
        "history"
    }

    async fn wait(&mut self) {
        self.view.wait_for(|known| with_history(known).next().map(drop)).await;
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        if run.is_requested() {
            self.view.catch_up().await?;
        }
        let usage = self.store_service.usage();
        // A step of another peer restarts the wait. Otherwise each peer would halve what the previous one has left.
        let left = Vec::from_iter(with_history(&self.view.read()).filter_map(left_of));
        if std::mem::replace(&mut self.left, left) != self.left {
            self.last = Some((Instant::now(), usage.used_blocks));
        }
        let Some(shortage) = Shortage::of(usage) else { return Ok(()) };
        if !self.is_step_due(usage) && !run.is_requested() {
            return Ok(());
        }
        let stored = stored_volumes(&**self.store_service.store());
        let steps = {
            let known = self.view.read();
            let here = stored_histories(&known, &stored, usage);
            // Earlier steps and purging the trash may free enough space.
            let has_trash = || known.all.iter().any(|all| next_to_purge(all, &stored).is_some());
            let needs_points = || {
                shortage == Shortage::Severe
                    && (self.has_waited(usage, POINTS_TIME_WHEN_FULL) || run.is_requested())
                    && (usage.is_full() || !has_trash())
            };
            let logs = log_steps(&here, shortage);
            if logs.is_empty() && needs_points() { point_steps(&here, usage) } else { logs }
        };
        if !steps.is_empty() {
            self.last = Some((Instant::now(), usage.used_blocks));
        }
        for step in steps {
            tracing::warn!(?step, "a history gives way, because this peer needs its space");
            match self.view.service().execute(step).await {
                Err(Error::Refused(Refusal::NoSuchVolumeId { .. })) => {}
                shortened => _ = shortened?,
            }
        }
        Ok(())
    }
}

/// The volumes whose histories are at least half as large as the largest.
fn largest<'a>(
    volumes: impl Iterator<Item = Measured<'a>> + Clone,
    shortage: Shortage,
) -> impl Iterator<Item = &'a Volume> {
    let most = volumes.clone().map(|(_, bytes)| bytes).max().unwrap_or(0);
    // A volume in use may have written more since its checkpoint.
    let may_free = move |(volume, bytes): &Measured<'_>| {
        *bytes > 0 || (shortage == Shortage::Severe && volume.lock.is_some())
    };
    volumes.filter(may_free).filter(move |(_, bytes)| *bytes >= most / 2).map(|(volume, _)| volume)
}

/// Commands that each drop the older half of a log, or all of it if the shortage is severe.
pub(crate) fn log_steps(volumes: &[Measured<'_>], shortage: Shortage) -> Vec<Command> {
    let step = |volume: &Volume| {
        let mut kept = volume.spans();
        kept.retain(|it| matches!(it.log, SpanLog::Until(_) | SpanLog::Open));
        let shortening = match kept.len() {
            2.. if shortage == Shortage::Mild => {
                Shortening::LogBefore(kept[kept.len() / 2].base.id)
            }
            _ => Shortening::WholeLog,
        };
        Command::ShortenHistory(volume.id, shortening)
    };
    // Dropping the small log of another volume would not save the points of the largest history.
    let most = volumes.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0);
    let is_spared =
        |it: &Volume, bytes| !it.is_history_shortened() && bytes < most / SPARED_DIVISOR;
    // A writer keeps its log before it has a point, and on a full cluster it cannot take one.
    let has_log =
        |it: &Volume| it.kept_log().is_some() || (it.kept_series().is_some() && it.lock.is_some());
    let with_log =
        volumes.iter().copied().filter(|(it, bytes)| has_log(it) && !is_spared(it, *bytes));
    largest(with_log, shortage).map(step).collect()
}

/// Commands that each drop the newer half of the points, or all but the oldest if writes are waiting. The oldest point
/// is dropped in a step of its own.
fn point_steps(volumes: &[Measured<'_>], usage: Usage) -> Vec<Command> {
    let step = |volume: &Volume| {
        let half = volume.points().count() / 2;
        let first = volume.points().nth(if usage.is_full() { half.min(1) } else { half })?;
        Some(Command::ShortenHistory(volume.id, Shortening::PointsFrom(first.id)))
    };
    largest(volumes.iter().copied(), Shortage::Severe).filter_map(step).collect()
}
