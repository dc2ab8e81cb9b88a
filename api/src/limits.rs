//! How many requests each user may make, and have in progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use torus_client::rate::Rate;
use uuid::Uuid;

const RATE: Rate = Rate { interval_ms: 20, burst: 200 };
/// Of reads, and of changes. They count apart, so that a user with many jobs can still ask about them.
const RUNNING_MAX: usize = 32;

pub(crate) struct Limits {
    started: Instant,
    /// By the ID of the credentials.
    users: Mutex<BTreeMap<Uuid, Usage>>,
}

struct Usage {
    rested_ms: u64,
    reads: Arc<Semaphore>,
    changes: Arc<Semaphore>,
}

impl Limits {
    pub(crate) fn new() -> Self {
        Self { started: Instant::now(), users: Mutex::default() }
    }

    /// The request is in progress until the permit is dropped.
    pub(crate) fn admit(&self, user: Uuid, is_change: bool) -> Option<OwnedSemaphorePermit> {
        let (mut users, places) = (self.users.lock(), || Arc::new(Semaphore::new(RUNNING_MAX)));
        let usage = users.entry(user).or_insert_with(|| Usage {
            rested_ms: 0,
            reads: places(),
            changes: places(),
        });
        let permit = Arc::clone(if is_change { &usage.changes } else { &usage.reads })
            .try_acquire_owned()
            .ok()?;
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).ok()?;
        RATE.admit(&mut usage.rested_ms, now_ms).then_some(permit)
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_user_has_limits_of_its_own() {
        let (limits, user) = (Limits::new(), Uuid::max());
        let running: Vec<_> = from_fn(|| limits.admit(user, true)).collect();
        assert_eq!(running.len(), 32);
        assert_eq!(from_fn(|| limits.admit(user, false)).count(), 168);
        assert!(limits.admit(Uuid::nil(), true).is_some());
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
        assert_eq!(from_fn(|| limits.admit(user, false)).count(), 50);
    }
}
