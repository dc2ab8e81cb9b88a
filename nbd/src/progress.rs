//! Notices when requests of a device wait for long, for example because a cluster is full.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::watch;

/// How the requests of a device get on, over all of its connections.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<InFlight>);

#[derive(Debug, Default)]
struct InFlight {
    /// The requests in flight, in two groups: those that began since the groups last changed places, and older ones.
    groups: [AtomicUsize; 2],
    /// The place of the newer group.
    newer: AtomicUsize,
    waits: watch::Sender<bool>,
}

impl Progress {
    /// Whether a request has been in flight since before the last call. Call it at intervals that are long for a request.
    pub fn check(&self) -> bool {
        let newer = self.0.newer.load(Ordering::Relaxed);
        let waits = self.0.groups[1 - newer].load(Ordering::Relaxed) > 0;
        if !waits {
            self.0.newer.store(1 - newer, Ordering::Relaxed);
        }
        self.0.waits.send_if_modified(|known| std::mem::replace(known, waits) != waits);
        waits
    }

    /// The result of the last check.
    pub(crate) fn waits(&self) -> bool {
        *self.0.waits.borrow()
    }

    /// Waits until the result of a check differs from now.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + Send + 'static {
        let (state, mut waits) = (Arc::clone(&self.0), self.0.waits.subscribe());
        async move {
            // It cannot fail while the state, which has the sender, is kept.
            let _ = waits.changed().await;
            drop(state);
        }
    }

    /// Counts a request until the result is dropped.
    pub(crate) fn begin(&self) -> Begun {
        let group = self.0.newer.load(Ordering::Relaxed);
        self.0.groups[group].fetch_add(1, Ordering::Relaxed);
        Begun { progress: self.clone(), group }
    }
}

/// A request in flight.
#[derive(Debug)]
pub(crate) struct Begun {
    progress: Progress,
    group: usize,
}

impl Drop for Begun {
    fn drop(&mut self) {
        self.progress.0.groups[self.group].fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_request_waits_if_it_is_in_flight_at_two_checks() {
        let progress = Progress::default();
        let mut changed = Box::pin(progress.changed());
        let slow = progress.begin();
        assert!(!progress.check(), "it began just now");
        drop(progress.begin());
        assert!(changed.as_mut().now_or_never().is_none());
        assert!(progress.check());
        assert!(changed.now_or_never().is_some());
        let newer = progress.begin();
        drop(slow);
        assert!(!progress.check(), "the other one began after the last check");
        assert!(progress.check());
        drop(newer);
        assert!(!progress.check());
        assert!(!progress.waits());
    }
}
