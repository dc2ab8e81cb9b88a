//! Lets writes wait while the cluster is full.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::sleep;
use torus_volume::Error;

/// How often a write is tried again while the cluster is full.
const FULL_INTERVAL: Duration = Duration::from_millis(500);

/// Whether the writes to a volume wait. Only changes are logged.
#[derive(Default)]
pub(crate) struct SpaceWait(AtomicBool);

impl SpaceWait {
    /// Repeats a write until there is space for it.
    pub(crate) async fn wait<F>(&self, volume: &str, write: impl Fn() -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>>,
    {
        loop {
            let result = write().await;
            let is_full = matches!(result, Err(Error::NoSpace));
            match (self.0.swap(is_full, Ordering::Relaxed), is_full) {
                (false, true) => tracing::warn!(volume, "the cluster is full; writes wait"),
                (true, false) => tracing::info!(volume, "writes continue"),
                _ => {}
            }
            if !is_full {
                return result;
            }
            sleep(FULL_INTERVAL).await;
        }
    }
}
