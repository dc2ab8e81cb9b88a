//! Starts the intent log of the store and its synced lengths, and writes the log back, so that no flush has to.

use std::time::Duration;

use futures::future::{BoxFuture, join};
use tokio::time::timeout;
use torus_base::{Backoff, until_ok};
use torus_metadata_core::{FeatureLevel, MetadataService, Queries};

use crate::{Attempt, Refusal, StoreService};

/// The longest pause between write-backs. With many flushes, a half-full log triggers one sooner.
const WRITE_BACK_INTERVAL: Duration = Duration::from_secs(3);
/// The pauses between polls of the feature level. A cluster may stay at an older level for weeks.
const LEVEL_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
/// The pause after the file system had no room for the log.
const RETRY: Duration = Duration::from_secs(60);

/// Starts the intent log and writes it back, forever. `attempt` must call [`StoreService::attempt`].
pub(crate) async fn tend_log(
    service: &StoreService,
    metadata: &dyn MetadataService,
    attempt: impl Fn(Attempt) -> BoxFuture<'static, Result<(), Refusal>>,
) {
    // Until the cluster has the level, the daemon may be downgraded to a version that does not know the format.
    let wait_for = |level| {
        let has_level =
            move || async move { metadata.level().await.ok().filter(|it| *it >= level).ok_or(()) };
        until_ok(LEVEL_PAUSES, has_level, drop)
    };
    let start = async {
        wait_for(FeatureLevel::INTENT_LOG).await;
        let mut was_full = false;
        // The store service logs other errors.
        let warn = |refusal| {
            if refusal == Refusal::Full && !std::mem::replace(&mut was_full, true) {
                tracing::warn!(
                    "flushes are slower, because the file system of the store has no room for its intent log: \
                     free 1 MiB there"
                );
            }
        };
        until_ok(RETRY, || attempt(Attempt::StartIntentLog), warn).await;
        if was_full {
            tracing::info!("the store has its intent log now");
        }
        wait_for(FeatureLevel::SYNCED_LENGTHS).await;
        until_ok(RETRY, || attempt(Attempt::RecordSyncedLengths), drop).await;
    };
    let write_back = async {
        loop {
            let _ = timeout(WRITE_BACK_INTERVAL, service.write_back_due()).await;
            // On an error, the store service logs it and marks the store as failed.
            drop(attempt(Attempt::WriteBack).await);
        }
    };
    join(start, write_back).await;
}
