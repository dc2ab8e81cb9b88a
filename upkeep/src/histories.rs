//! Shortens histories when this peer needs their space. [`plan`] decides how.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use torus_base::{Run, Worker, WorkerError};
use torus_blockstore::VolumeId;
use torus_distributor::{StoreService, Usage};
use torus_metadata_core::{
    Command, Error, FeatureLevel, Incident, Known, Outcome, Refusal, Shortening, SnapshotId, View,
    Volume,
};

pub(crate) use self::plan::Sacrifice;
use self::plan::{Tenant, plan};
use crate::shortage::{Shortage, next_to_purge, stored_volumes};

const INTERVAL: Duration = Duration::from_millis(250);
/// How long a step may take to free space, before the next one is taken. On a full peer, writes are waiting.
const FREEING_TIME: Duration = Duration::from_secs(15);
const FREEING_TIME_WHEN_FULL: Duration = Duration::from_secs(1);
/// The wait before points are dropped on a full peer. Two steps must fit into the ten seconds that a write waits for
/// space.
const POINTS_TIME_WHEN_FULL: Duration = Duration::from_secs(3);
/// A step frees this fraction of the store beyond a mark. The next one comes early if as much has been filled since.
const MARGIN_DIVISOR: u64 = 100;

pub(crate) struct Shortener {
    store_service: Arc<StoreService>,
    view: View,
    address: String,
    now_ms: fn() -> u64,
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
    pub(crate) fn new(
        store_service: Arc<StoreService>,
        view: View,
        address: String,
        now_ms: fn() -> u64,
    ) -> Self {
        Self { store_service, view, address, now_ms, last: None, left: Vec::new() }
    }

    fn is_step_due(&self, usage: Usage) -> bool {
        let growth = usage.geometry.capacity_blocks.div_ceil(MARGIN_DIVISOR);
        self.has_waited(usage, FREEING_TIME_WHEN_FULL)
            || self.last.is_some_and(|(_, used)| usage.used_blocks >= used + growth)
    }

    fn has_waited(&self, usage: Usage, when_full: Duration) -> bool {
        let time = if usage.is_full() { when_full } else { FREEING_TIME };
        self.last.is_none_or(|(at, _)| at.elapsed() >= time)
    }

    async fn shorten(&self, id: VolumeId, shortening: Shortening) -> Result<(), Error> {
        let metadata = self.view.service();
        let outcome = match metadata.execute(Command::ShortenHistory(id, shortening)).await {
            Err(Error::Refused(Refusal::NoSuchVolumeId { .. })) => return Ok(()),
            applied => applied?.outcome,
        };
        tracing::warn!(volume = %id, ?shortening, "a history gives way, because this peer needs its space");
        // Otherwise another peer was quicker.
        let Outcome::Volume(Volume { name, .. }) = outcome else { return Ok(()) };
        let what = match shortening {
            Shortening::LogBefore(_) => "its oldest seconds",
            Shortening::WholeLog => "the seconds between its points",
            Shortening::PointsFrom(_) => "its seconds and its newest points",
        };
        let message = format!(
            "the history of volume {name} gave up {what}, as disk {} is short of space",
            self.address
        );
        let incident = Incident {
            at_ms: (self.now_ms)(),
            kind: "history-shortened".to_owned(),
            subject: name,
            message,
        };
        metadata.execute(Command::RecordIncident(incident)).await.map(drop)
    }
}

/// The volumes whose history can be shortened.
fn with_history(known: &Known) -> impl Iterator<Item = &Volume> {
    let all = known.all.iter().flat_map(|all| all.volumes.values());
    all.filter(|it| it.trashed.is_none() && it.replay().is_none() && it.history.is_some())
}

/// What the histories with blocks in this store must give up.
pub(crate) fn shortenings(
    known: &Known,
    store_service: &StoreService,
    stored: &BTreeSet<VolumeId>,
    most: Sacrifice,
) -> BTreeMap<VolumeId, Shortening> {
    let (usage, recent) = (store_service.usage(), store_service.recent_writers());
    let (capacity, block_size) =
        (usage.geometry.capacity_blocks, u64::from(usage.geometry.block_size));
    let busiest = recent.values().max().copied().unwrap_or(0);
    let share = |volume: &Volume| {
        let ring = known
            .ring
            .as_ref()
            .filter(|_| volume.home_host().is_none() && !volume.classes.are_set())?;
        let all: u64 = ring.members.iter().filter(|it| !it.is_away).map(|it| it.size()).sum();
        (1000 * capacity * u64::from(volume.copies(ring))).checked_div(all)
    };
    // Older daemons hold nothing for a replay.
    let all = known
        .all
        .iter()
        .flat_map(|all| all.volumes.values())
        .filter(|_| known.level < Some(FeatureLevel::HOLDS));
    let replayed = BTreeSet::from_iter(all.filter_map(|it| Some(it.replay()?.source)));
    let margin = capacity.div_ceil(MARGIN_DIVISOR) * block_size;
    let steps = |volume: &Volume| {
        let recent = recent.get(&Some(volume.id)).filter(|blocks| 2 * **blocks >= busiest);
        let share = share(volume).unwrap_or(1000).clamp(1, 1000);
        // Many small histories may have to make the room together.
        let least = (margin / 8)
            .min(volume.history_bytes(usage.geometry.block_size) / 8000 * share)
            .max(block_size);
        Tenant { volume, share, recent_bytes: recent.map(|blocks| blocks * block_size) }
            .steps(usage, least)
    };
    let here =
        with_history(known).filter(|it| stored.contains(&it.id) && !replayed.contains(&it.id));
    plan(&Vec::from_iter(here.flat_map(steps)), usage, most, margin)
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
        // A step of another peer restarts the wait. Otherwise each peer would free the same space again.
        let left = Vec::from_iter(with_history(&self.view.read()).filter_map(left_of));
        if std::mem::replace(&mut self.left, left) != self.left {
            self.last = Some((Instant::now(), usage.used_blocks));
        }
        if Shortage::of(usage).is_none() || !(self.is_step_due(usage) || run.is_requested()) {
            return Ok(());
        }
        let stored = stored_volumes(&**self.store_service.store());
        let steps = {
            let known = self.view.read();
            // Earlier steps and purging the trash may free enough space.
            let has_trash = || known.all.iter().any(|all| next_to_purge(all, &stored).is_some());
            let needs_points = (self.has_waited(usage, POINTS_TIME_WHEN_FULL)
                || run.is_requested())
                && (usage.is_full() || !has_trash());
            let most = if needs_points { Sacrifice::OldestPoint } else { Sacrifice::Log };
            shortenings(&known, &self.store_service, &stored, most)
        };
        if !steps.is_empty() {
            self.last = Some((Instant::now(), usage.used_blocks));
        }
        for (volume, shortening) in steps {
            self.shorten(volume, shortening).await?;
        }
        Ok(())
    }
}
