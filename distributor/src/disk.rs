//! Watches the disk of a store. A disk can hang without reporting an error: a failing one can keep
//! a request for hours, and so can a suspended or full volume below the file system. It may also
//! fail to read anything, which no write notices.
//!
//! The disk is read and synced every few seconds, also while nobody uses it. As long as that does not work,
//! the peer counts as down: its session ends, and its server closes all connections. So its blocks are copied to
//! others in time. Unlike after a failed write, no data was lost, and the disk is used again when it works.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

use crate::{Attempt, Refusal, Stall, StoreService};

/// The pause between two attempts.
const INTERVAL: Duration = Duration::from_secs(5);
/// The timeout for reading a sector. A slower disk is of no use to clients: their requests time out.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a sync, which may have to write much data first.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);

/// Watches the disk of `service`. `attempt` must call [`StoreService::attempt`], and wait while the disk hangs.
pub(crate) async fn watch(
    service: &StoreService,
    attempt: impl Fn(Attempt) -> BoxFuture<'static, Result<(), Refusal>>,
) {
    let attempt = |kind| service.time_check(kind, attempt(kind));
    loop {
        let read = within(READ_TIMEOUT, attempt(Attempt::Read), service).await;
        if read.is_err() {
            service.usability().set(Some(Stall::Unreadable));
        } else if within(SYNC_TIMEOUT, attempt(Attempt::Sync), service).await.is_ok() {
            service.usability().set(None);
        }
        sleep(INTERVAL).await;
    }
}

/// Waits for an attempt, however long it takes. Marks the disk as stalled once `limit` has passed.
async fn within(
    limit: Duration,
    attempt: impl Future<Output = Result<(), Refusal>>,
    service: &StoreService,
) -> Result<(), Refusal> {
    let mut attempt = std::pin::pin!(attempt);
    if let Ok(ended) = timeout(limit, &mut attempt).await {
        return ended;
    }
    service.usability().set(Some(Stall::Silent));
    attempt.await
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures::FutureExt;
    use tokio::time::Instant;
    use torus_blockstore::FenceTable;

    use super::*;
    use crate::testing::FaultyStore;

    /// Waits for a change of the stall, and returns it with the seconds that have passed.
    async fn change(service: &StoreService, is_stalled: bool) -> (Option<Stall>, u64) {
        let began = Instant::now();
        service.usability().wait_until(is_stalled).await;
        (service.stall(), began.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_not_used_while_it_hangs_or_cannot_read() {
        let store = FaultyStore::new(3);
        let service = StoreService::new(Arc::clone(&store) as _, Arc::new(FenceTable::in_memory()));
        let (hung, go_on) = tokio::sync::watch::channel(None);
        let fails = Arc::new(AtomicBool::new(false));
        let attempt = |attempt: Attempt| {
            let (mut go_on, fails) = (go_on.clone(), Arc::clone(&fails));
            async move {
                drop(go_on.wait_for(|hung| *hung != Some(attempt)).await);
                let is_error = attempt == Attempt::Read && fails.load(Ordering::Relaxed);
                if is_error { Err(Refusal::Disk) } else { Ok(()) }
            }
            .boxed()
        };
        let test = async {
            hung.send_replace(Some(Attempt::Read));
            assert_eq!(change(&service, true).await, (Some(Stall::Silent), 10));
            assert!(!service.is_usable());
            hung.send_replace(None);
            assert_eq!(change(&service, false).await, (None, 0));
            hung.send_replace(Some(Attempt::Sync));
            assert_eq!(change(&service, true).await, (Some(Stall::Silent), 65));
            hung.send_replace(None);
            assert_eq!(change(&service, false).await, (None, 0));
            fails.store(true, Ordering::Relaxed);
            assert_eq!(change(&service, true).await, (Some(Stall::Unreadable), 5));
            fails.store(false, Ordering::Relaxed);
            assert_eq!(change(&service, false).await, (None, 5));
        };
        tokio::select! {
            biased;
            () = test => {}
            () = watch(&service, attempt) => unreachable!("it never ends"),
        }
    }
}
