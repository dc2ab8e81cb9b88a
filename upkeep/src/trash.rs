//! Purges deleted volumes early when this peer needs their space.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use torus_base::{Run, Worker, WorkerError};
use torus_blockstore::VolumeId;
use torus_distributor::StoreService;
use torus_metadata_core::{AuditEntry, Command, Error, Refusal, SnapshotId, View, Volume};

use crate::histories::{Sacrifice, shortenings};
use crate::shortage::{Shortage, kept_for_trash, next_to_purge, stored_volumes};

const INTERVAL: Duration = Duration::from_millis(250);
/// How long a sweep may take to free space, before the next volume is purged.
const SWEEP_TIME: Duration = Duration::from_secs(15);

/// Purges one volume in each run, while the store needs room.
pub(crate) struct Purger {
    store_service: Arc<StoreService>,
    view: View,
    address: String,
    now_ms: fn() -> u64,
    /// The snapshots that were [kept for the trash](kept_for_trash) at the last run.
    kept: BTreeSet<(VolumeId, SnapshotId)>,
    swept_at: Instant,
    /// Whether the last run has waited for a sweep. Then another run must follow.
    awaits_sweep: bool,
}

impl Purger {
    pub(crate) fn new(
        store_service: Arc<StoreService>,
        view: View,
        address: String,
        now_ms: fn() -> u64,
    ) -> Self {
        Self {
            store_service,
            view,
            address,
            now_ms,
            kept: BTreeSet::new(),
            swept_at: Instant::now(),
            awaits_sweep: false,
        }
    }

    async fn purge(&self, Volume { id, name, .. }: Volume) -> Result<(), WorkerError> {
        let metadata = self.view.service();
        match metadata.execute(Command::PurgeVolume(id)).await {
            // Another peer was quicker.
            Err(Error::Refused(Refusal::NoSuchVolumeId { .. })) => return Ok(()),
            purged => purged?,
        };
        tracing::warn!(name, "purged a deleted volume, because this peer needs its space");
        let change = format!("purge volume {name} (ID {id}) to make room");
        let entry = AuditEntry::by_peer(&self.address, (self.now_ms)(), change);
        if let Err(error) = metadata.execute(Command::RecordChange(entry)).await {
            tracing::warn!(%error, name, "cannot add the purge to the audit trail");
        }
        Ok(())
    }
}

impl Worker for Purger {
    fn name(&self) -> &'static str {
        "trash"
    }

    async fn wait(&mut self) {
        if self.kept.is_empty() && !self.awaits_sweep {
            self.view.wait_for(|known| known.all.as_ref()?.trash().next().map(drop)).await;
        }
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        if run.is_requested() {
            self.view.catch_up().await?;
        }
        let kept = self.view.read().all.as_ref().map(kept_for_trash).unwrap_or_default();
        // The blocks of such a snapshot are freed by a sweep of its volume, whose progress this peer cannot see.
        if !self.kept.is_subset(&kept) {
            self.swept_at = Instant::now() + SWEEP_TIME;
        }
        self.kept = kept;
        let store_service = &self.store_service;
        let is_short = || Shortage::of(store_service.usage()).is_some();
        self.awaits_sweep = is_short() && Instant::now() < self.swept_at;
        if self.awaits_sweep {
            return Err(WorkerError::postponed("a sweep may still free space"));
        }
        if !is_short() {
            return Ok(());
        }
        let stored = stored_volumes(&**self.store_service.store());
        let has_logs =
            || !shortenings(&self.view.read(), store_service, &stored, Sacrifice::Log).is_empty();
        if Shortage::of(store_service.usage()) == Some(Shortage::Mild) && has_logs() {
            self.swept_at = Instant::now() + SWEEP_TIME;
            return Err(WorkerError::postponed("histories give up their logs first"));
        }
        let next =
            self.view.read().all.as_ref().and_then(|all| next_to_purge(all, &stored).cloned());
        // Blocks may have been freed since the first check.
        match next.filter(|_| is_short()) {
            Some(volume) => self.purge(volume).await,
            None => Ok(()),
        }
    }
}
