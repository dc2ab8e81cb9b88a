//! Monitors openraft and the disk, and publishes changes of the leader and failures.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::errors::Fatal;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::membership::successor;
use crate::apply::Raft;
use crate::config::Metrics;
use crate::error::Failure;
use crate::log::{Health, LogStore};
use crate::machine::Unsupported;
use crate::metrics::Watcher;
use crate::status::Leadership;
use crate::transport::Network;

/// Limits for the duration of a write to the log.
#[derive(Clone, Copy)]
pub(super) struct DiskLimits {
    /// How often the duration of the current write is checked.
    check: Duration,
    /// After this time the node transfers the leadership. Heartbeats do not need the disk, so the
    /// other nodes would not start an election.
    slow: Duration,
    /// After this time the node has failed.
    dead: Duration,
}

impl Default for DiskLimits {
    fn default() -> Self {
        let seconds = Duration::from_secs;
        Self { check: seconds(1), slow: seconds(5), dead: seconds(30) }
    }
}

/// Publishes the current leader, and tracks which members vote, until the node stops.
pub(super) fn leadership(
    raft: &Raft,
    network: Network,
) -> (watch::Receiver<Leadership>, JoinHandle<()>) {
    let mut metrics = Watcher::of(raft);
    let (publish, published) = watch::channel(Leadership::of(&metrics.now()));
    let raft = raft.clone();
    let follow = async move {
        let mut known = None;
        let mut read = |now: &Metrics| {
            // Only a committed membership counts: until then, former voters may have to be elected.
            let settled = now.membership_config.log_id().filter(|id| Some(*id) <= now.last_applied);
            if known.replace((settled, now.state)) != Some((settled, now.state)) {
                let learners = now.membership_config.membership().non_write_voter_ids();
                *network.learners() = learners.filter(|_| settled.is_some()).collect();
            }
            // During log replay the node may be the only voter, and would lead unelected (`Engine::elect_if_due`).
            let may_elect = !network.abstains();
            // Each call of `elect` wakes openraft, which publishes its metrics again. That would never end.
            if raft.runtime_config().is_elect_enabled() != may_elect {
                raft.runtime_config().elect(may_elect);
            }
            Leadership::of(now)
        };
        while let Some(now) = metrics.read_next(&mut read).await {
            publish.send_if_modified(|last| {
                let changed = *last != now;
                *last = now;
                changed
            });
        }
    };
    (published, tokio::spawn(follow))
}

/// The reasons for which a node stops by itself.
pub(super) struct Stops {
    /// Knows whether the node has diverged.
    pub(super) log: LogStore,
    pub(super) unsupported: Arc<OnceLock<Unsupported>>,
    /// Set before a regular shutdown, which is no failure.
    pub(super) is_closing: Arc<AtomicBool>,
}

/// Publishes the failure of openraft, of the disk or of the state, once.
pub(super) fn failure(
    raft: &Raft,
    health: Arc<Health>,
    Stops { log, unsupported, is_closing }: Stops,
    limits: DiskLimits,
) -> (watch::Receiver<Option<Failure>>, JoinHandle<()>) {
    let (publish, published) = watch::channel(None);
    let raft = raft.clone();
    let follow = async move {
        let failure = tokio::select! {
            biased;
            divergence = log.diverged() => {
                // Stop at once, so that the node neither leads nor serves its state. An error means it has stopped.
                let _ = raft.shutdown().await;
                Failure::Diverged(divergence)
            }
            reason = fatal(&raft, &is_closing) => {
                unsupported.get().cloned().map_or(Failure::Fatal { reason }, Failure::Unsupported)
            }
            waited = stall(&raft, &health, limits) => {
                let waited_ms = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
                Failure::Stalled { waited_ms }
            }
        };
        tracing::error!(%failure, "the Raft node has failed");
        publish.send_replace(Some(failure));
    };
    (published, tokio::spawn(follow))
}

/// Returns when openraft has stopped because of an error.
async fn fatal(raft: &Raft, is_closing: &AtomicBool) -> String {
    let mut metrics = Watcher::of(raft);
    let mut now = metrics.now().running_state;
    loop {
        match now {
            Err(Fatal::Stopped) if is_closing.load(Ordering::SeqCst) => {
                std::future::pending().await
            }
            // openraft may find its worker gone before it gets the worker's error (`RaftCore::send_sm_command`).
            Err(Fatal::Stopped) => return "its state machine has stopped".to_owned(),
            Err(fatal) => return fatal.to_string(),
            Ok(()) => {}
        }
        now = match metrics.read_next(|now| now.running_state.clone()).await {
            Some(next) => next,
            None => return "its core task has ended".to_owned(),
        };
    }
}

/// The state of the log's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disk {
    Working,
    Stalled,
    Dead,
}

impl Disk {
    /// The state after a check that finds a write pending for `busy`. A single check never turns
    /// `Working` into `Dead`, as the whole process may have been paused.
    fn after(self, busy: Duration, limits: DiskLimits) -> Self {
        match self {
            _ if busy < limits.slow => Self::Working,
            Self::Stalled | Self::Dead if busy >= limits.dead => Self::Dead,
            _ => Self::Stalled,
        }
    }
}

/// Returns when a write to the log has taken longer than `limits.dead`.
async fn stall(raft: &Raft, health: &Health, limits: DiskLimits) -> Duration {
    let mut disk = Disk::Working;
    loop {
        tokio::time::sleep(limits.check).await;
        let busy = health.busy_for();
        let before = disk;
        disk = before.after(busy, limits);
        if disk == Disk::Dead {
            return busy;
        }
        if before == Disk::Working && disk == Disk::Stalled {
            let metrics = Watcher::of(raft).now();
            tracing::error!(busy_ms = busy.as_millis(), "a write to the Raft log has stalled");
            if let Some(to) = successor(&metrics).filter(|_| metrics.state.is_leader())
                && let Err(err) = raft.trigger().transfer_leader(to).await
            {
                tracing::warn!(error = %err, to, "cannot transfer the leadership");
            }
        }
    }
}

#[cfg(test)]
#[cfg(feature = "rocksdb")]
mod tests {
    use futures::FutureExt;

    use super::super::tests::three;
    use super::*;

    #[test]
    fn a_pause_of_the_process_during_a_write_is_no_dead_disk() {
        let [check, slow, dead, pause] = [1, 5, 30, 3600].map(Duration::from_secs);
        let limits = DiskLimits { check, slow, dead };
        let disk = Disk::Working.after(pause, limits);
        assert_eq!(disk, Disk::Stalled);
        assert_eq!(disk.after(Duration::ZERO, limits), Disk::Working);
        assert_eq!(disk.after(pause + check, limits), Disk::Dead);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn only_a_stop_without_a_shutdown_is_a_failure() {
        let [first, second, third] = three(1000).await;
        third.node.raft.shutdown().await.unwrap();
        let found = tokio::time::timeout(Duration::from_secs(20), third.node.failed()).await;
        assert!(matches!(found, Ok(Failure::Fatal { .. })), "{found:?}");
        second.node.shutdown().await;
        assert!(fatal(&second.node.raft, &second.node.is_closing).now_or_never().is_none());
        for member in [first, second, third] {
            member.stop().await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_leader_with_a_stalled_disk_transfers_the_leadership_and_then_fails() {
        let [first, second, third] = three(1000).await;
        let health = Arc::new(Health::default());
        health.set_busy(true);
        let milliseconds = Duration::from_millis;
        let (check, slow) = (milliseconds(10), milliseconds(50));
        let limits = DiskLimits { check, slow, dead: milliseconds(5000) };
        let (unsupported, is_closing) = Default::default();
        let stops = Stops { log: first.node.log.clone(), unsupported, is_closing };
        let (mut failure, task) = super::failure(&first.node.raft, health, stops, limits);
        first
            .until("another leader", |now| now.leader.as_ref().is_some_and(|to| to.node != 1))
            .await;
        let found = failure.wait_for(Option::is_some).await.unwrap().clone();
        assert!(matches!(found, Some(Failure::Stalled { .. })), "{found:?}");
        task.await.unwrap();
        for member in [first, second, third] {
            member.stop().await;
        }
    }
}
