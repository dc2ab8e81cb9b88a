//! Where the requests of all connections to a volume wait for its limits, and are counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use torus_blockstore::VolumeId;
use torus_metadata_core::{Limits, Meter, Operation, View};
use torus_volume::Volume;

use crate::allowance::Allowance;

/// A request that waits sees new limits after this time.
const RECHECK: Duration = Duration::from_millis(100);
const FOLLOW_RETRY: Duration = Duration::from_secs(1);
/// How long the last report may delay the end of a process.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct Gate {
    volume: VolumeId,
    /// Snapshots have no limits: a backup must not slow down with its volume.
    is_snapshot: bool,
    view: View,
    pub(crate) meter: Option<Arc<Meter>>,
    /// Stays set, so that no request overtakes one that still waits.
    was_limited: AtomicBool,
    /// With the time of its last use. Tokio's mutex is fair (see its documentation), so requests keep their order.
    allowance: Mutex<(Allowance, Instant)>,
}

impl Gate {
    pub(crate) fn new(volume: &Volume, view: View, meter: Option<Arc<Meter>>) -> Self {
        Self {
            volume: volume.id(),
            is_snapshot: volume.is_snapshot(),
            view,
            meter,
            was_limited: AtomicBool::new(false),
            allowance: Mutex::new((Allowance::default(), Instant::now())),
        }
    }

    /// Performs a request. Flushes never wait, and trims need no bandwidth.
    pub(crate) async fn pass<T, E, F>(
        &self,
        operation: Operation,
        bytes: u64,
        request: impl FnOnce() -> F,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        let end = self.meter.as_ref().map(|meter| meter.begin(operation, bytes));
        if operation != Operation::Flush
            && (self.was_limited.load(Ordering::Relaxed) || self.limits().are_set())
        {
            self.wait(if operation == Operation::Trim { 0 } else { bytes }).await;
        }
        let result = request().await;
        if let Some(end) = end {
            end(result.is_ok());
        }
        result
    }

    /// Whether a restore or an import has not stored all pages yet.
    pub(crate) fn is_filling(&self) -> bool {
        self.view.read().volume(self.volume, |volume| volume.feed.is_some()) == Some(true)
    }

    /// Waits until the metadata has a larger size. Never ends for a snapshot or a deleted volume.
    pub(crate) async fn grown_beyond(&self, size: u64) {
        if self.is_snapshot {
            return std::future::pending().await;
        }
        loop {
            if let Ok(mut followed) = self.view.follow(self.volume).await
                && followed.newest.wait_for(|(_, volume)| volume.size > size).await.is_ok()
            {
                return;
            }
            sleep(FOLLOW_RETRY).await;
        }
    }

    fn limits(&self) -> Limits {
        let limits = self.view.read().volume(self.volume, |volume| volume.limits);
        limits.filter(|_| !self.is_snapshot).unwrap_or_default()
    }

    async fn wait(&self, bytes: u64) {
        self.was_limited.store(true, Ordering::Relaxed);
        // A task without budget would not get into the queue of the mutex (`tokio::task::coop`).
        let (allowance, last) = &mut *tokio::task::coop::unconstrained(self.allowance.lock()).await;
        loop {
            let now = Instant::now();
            let elapsed = now - std::mem::replace(last, now);
            let Err(wait) = allowance.take(self.limits(), elapsed, bytes) else { return };
            // A wait may be rounded down to nothing.
            sleep(wait.clamp(Duration::from_nanos(1), RECHECK)).await;
            if let Some(meter) = &self.meter {
                meter.lock().counters.throttled_micros +=
                    u64::try_from(now.elapsed().as_micros()).unwrap_or(0);
            }
        }
    }

    /// Reports what was counted since the last renewal of the session.
    pub(crate) async fn close(&self) {
        let Some(meter) = &self.meter else { return };
        meter.lock().is_closed = true;
        let report = self.view.service().renew(None, Some(meter.report(self.volume)));
        if !matches!(timeout(REPORT_TIMEOUT, report).await, Ok(Ok(()))) {
            tracing::debug!(volume = %self.volume, "cannot report the last counters");
        }
    }
}
