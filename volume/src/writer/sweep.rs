//! Deletes the blocks that the [`Reclaimer`](super::reclaim::Reclaimer) chooses, and sweeps the
//! peers for blocks that nothing needs.
//!
//! On a full cluster, a checkpoint may have to wait until a sweep has freed space: that of a recovery,
//! without which the volume does not open, or the last one, without which it does not close. So sweeps
//! do not wait for checkpoints then. They use the head of the metadata, which is older than the log of
//! this writer, and are repeated when there is a new one.

use std::time::Duration;

use torus_blockstore::PeerId;

use super::{Event, Writer};
use crate::Error;
use crate::sweep::{Swept, sweep};

/// The free space that peers report is at most this old.
const STATUS_LAG: Duration = Duration::from_secs(1);

impl Writer {
    /// Starts the deletions and the sweep that are due.
    pub(super) fn reclaim_space(&mut self) {
        if let Some(blocks) = self.reclaimer.next_deletion() {
            let (cluster, count) = (self.cluster.clone(), blocks.len() as u64);
            let freed = async move { cluster.free(blocks).await };
            self.start(freed, move |failed| Event::Deleted(count, failed));
        }
        let is_settled = !self.checkpoints.is_map_ahead && !self.checkpoints.is_running();
        if (is_settled || self.space().free == 0)
            && let Some(head) = self.checkpoints.committed()
            && let Some(plan) = self.reclaimer.begin_sweep(self.closing.is_some(), is_settled)
        {
            let cluster = self.cluster.clone();
            self.start(async move { sweep(&cluster, &head, plan).await }, Event::Swept);
        }
        self.reclaimer.answer_waiting();
    }

    pub(super) fn deleted(&mut self, count: u64, failed: &[PeerId]) {
        self.reclaimer.deleted(failed);
        self.start(tokio::time::sleep(STATUS_LAG), move |()| Event::SpaceReported(count));
    }

    pub(super) fn swept(&mut self, result: Result<Option<Swept>, Error>) {
        let volume = self.cluster.identity.volume;
        let swept = result.unwrap_or_else(|error| {
            tracing::info!(%volume, %error, "cannot find unneeded blocks yet; retrying later");
            None
        });
        if let Some(Swept { unneeded, .. }) = &swept {
            if !unneeded.is_empty() {
                tracing::info!(%volume, count = unneeded.len(), "deleting unneeded blocks");
            }
            // Garbage collection can copy the blocks that a deleted snapshot pinned.
            self.collector.map_changed();
        }
        self.reclaimer.swept(swept);
    }
}
