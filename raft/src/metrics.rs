//! Reads and follows openraft's metrics.

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;

use crate::apply::Raft;
use crate::config::{Metrics, TypeConfig};

/// Watches the metrics of one node.
///
/// Returns copies, because openraft's core blocks on publishing new metrics while a reference to
/// the old ones is held.
pub(crate) struct Watcher(WatchReceiverOf<TypeConfig, Metrics>);

impl Watcher {
    pub(crate) fn of(raft: &Raft) -> Self {
        Self(raft.metrics())
    }

    /// The newest metrics.
    pub(crate) fn now(&mut self) -> Metrics {
        self.0.borrow_and_update().clone()
    }

    /// Waits for metrics newer than those that [`now`](Self::now) returned; `None` if the node has
    /// stopped.
    pub(crate) async fn next(&mut self) -> Option<Metrics> {
        self.read_next(Metrics::clone).await
    }

    /// Like [`next`](Self::next), without a copy: a leader's metrics grow with the group. `read` must not wait.
    pub(crate) async fn read_next<T>(&mut self, read: impl FnOnce(&Metrics) -> T) -> Option<T> {
        self.0.changed().await.ok()?;
        Some(read(&self.0.borrow_and_update()))
    }

    /// Waits until `condition` holds; `None` if the node stops first.
    pub(crate) async fn wait_for(
        &mut self,
        condition: impl Fn(&Metrics) -> bool,
    ) -> Option<Metrics> {
        let mut now = self.now();
        loop {
            if now.running_state.is_err() {
                return None;
            }
            if condition(&now) {
                return Some(now);
            }
            now = self.next().await?;
        }
    }
}
