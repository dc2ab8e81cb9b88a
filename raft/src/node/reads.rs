//! Batches linearizable reads: one request for the read index serves all reads that were waiting
//! when it was sent.

use std::time::Duration;

use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::known_leader;
use crate::apply::Raft;
use crate::error::ReadError;
use crate::metrics::Watcher;
use crate::transport::{Link, Network};

/// Reads that may be queued; further ones wait for a free place.
const QUEUE: usize = 4096;
/// How long one attempt may take before the leader is looked up again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between attempts. A change of leader ends it early.
const RETRY: Duration = Duration::from_millis(50);

struct Waiter {
    deadline: Instant,
    done: oneshot::Sender<Result<(), ReadError>>,
}

/// The queue of waiting reads and the task that serves it.
pub(super) struct Reads {
    queue: mpsc::Sender<Waiter>,
    task: JoinHandle<()>,
}

impl Reads {
    pub(super) fn start(raft: Raft, network: Network) -> Self {
        let (queue, waiting) = mpsc::channel(QUEUE);
        let task = tokio::spawn(serve(raft, network, waiting));
        Self { queue, task }
    }

    pub(super) async fn linearize(&self, timeout: Duration) -> Result<(), ReadError> {
        let deadline = Instant::now() + timeout;
        let (done, answer) = oneshot::channel();
        let request = async {
            self.queue.send(Waiter { deadline, done }).await.map_err(|_| ReadError)?;
            answer.await.map_err(|_| ReadError)?
        };
        tokio::time::timeout_at(deadline, request).await.map_err(|_| ReadError)?
    }

    pub(super) fn stop(&self) {
        self.task.abort();
    }
}

async fn serve(raft: Raft, network: Network, mut waiting: mpsc::Receiver<Waiter>) {
    // The link is redirected to the leader before its first use.
    let mut link = network.link(0, "");
    let mut batch = Vec::new();
    while waiting.recv_many(&mut batch, QUEUE).await > 0 {
        let Some(deadline) = batch.iter().map(|waiter| waiter.deadline).max() else { continue };
        let confirmed = confirm(&raft, &mut link, deadline).await;
        for waiter in batch.drain(..) {
            // The receiver is gone if its own deadline has passed.
            let _ = waiter.done.send(confirmed);
        }
    }
}

/// Gets the read index from the leader, then waits until it is applied here.
async fn confirm(raft: &Raft, link: &mut Link, deadline: Instant) -> Result<(), ReadError> {
    let mut metrics = Watcher::of(raft);
    while let left = deadline.saturating_duration_since(Instant::now())
        && !left.is_zero()
    {
        let leader = metrics.now().current_leader;
        let timeout = left.min(ATTEMPT_TIMEOUT);
        if let Some(index) = try_read_index(raft, &mut metrics, link, timeout).await? {
            let applied =
                metrics.wait_for(|now| now.last_applied.is_some_and(|id| id.index >= index));
            let applied = tokio::time::timeout_at(deadline, applied).await;
            return applied.ok().flatten().map(drop).ok_or(ReadError);
        }
        // The next attempt will most likely succeed after a change of leader. Waiting for any
        // change of the metrics would not work: each attempt changes them, so there would be no
        // pause.
        let changed = metrics.wait_for(|now| now.current_leader != leader);
        if matches!(tokio::time::timeout(left.min(RETRY), changed).await, Ok(None)) {
            break;
        }
    }
    Err(ReadError)
}

/// One attempt to get the read index; `None` if no leader returned one.
pub(super) async fn try_read_index(
    raft: &Raft,
    metrics: &mut Watcher,
    link: &mut Link,
    timeout: Duration,
) -> Result<Option<u64>, ReadError> {
    let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(timeout);
    let local = tokio::time::timeout(timeout, raft.get_read_linearizer(option)).await;
    let leader = match local {
        Ok(Ok(linearizer)) => return Ok(Some(linearizer.read_log_id().index())),
        Ok(Err(RaftError::Fatal(_))) => return Err(ReadError),
        Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to)))) => {
            super::leader_in(to).or_else(|| known_leader(raft))
        }
        Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) | Err(_) => None,
    };
    let Some(leader) = leader.filter(|leader| leader.node != *raft.node_id()) else {
        return Ok(None);
    };
    link.redirect(leader.node, &leader.address);
    // A leader that has died is replaced sooner than the attempt would time out.
    let replaced = metrics.wait_for(|now| now.current_leader.is_some_and(|it| it != leader.node));
    tokio::select! {
        biased;
        index = link.read_index(timeout) => Ok(index),
        _ = replaced => Ok(None),
    }
}
