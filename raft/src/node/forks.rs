//! On the leader: tells members with a diverged history to discard it.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::{LinearizerOption, ReadPolicy};
use tokio::sync::mpsc;

use crate::apply::Raft;
use crate::config::{LeaderId, Vote, heartbeat};
use crate::error::Divergence;
use crate::log::LogStore;
use crate::metrics::Watcher;
use crate::transport::Fork;
use crate::wire::proto;

/// Time for a majority to confirm the leader.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the node stops.
pub(super) async fn run(raft: Raft, log: LogStore, mut forks: mpsc::Receiver<Fork>) {
    let mut reported = BTreeSet::new();
    while let Some(Fork { mut link, leader, vote }) = forks.recv().await {
        let node = link.target;
        if is_confirmed(&raft, leader).await {
            let divergence = proto::Divergence { end: log.last().map(Into::into) };
            if link.discard(divergence, &Watcher::of(&raft).now()).await {
                tracing::warn!(node, why = %Divergence::History, "a member discards its metadata");
                // Other connections to this member may still be in the queue.
                reported.insert(node);
            }
        } else if let Some(vote) = vote.filter(|it| it.leader_id > leader) {
            follow(&raft, vote).await;
            continue;
        }
        if reported.insert(node) {
            tracing::warn!(node, "a member has changes that this leader lacks, and keeps them");
        }
    }
}

/// Whether a majority still follows `leader`. Only then does it have all entries that were ever committed in its
/// history. An unconfirmed leader may be out of date, or may itself be the restored node.
async fn is_confirmed(raft: &Raft, leader: LeaderId) -> bool {
    let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(TIMEOUT);
    let confirmed = raft.get_read_linearizer(option).await;
    confirmed.is_ok_and(|it| it.read_log_id().log_id().leader_id == leader)
}

/// Steps down for a newer leader. openraft has not heard of it, as it could not use the connection.
pub(super) async fn follow(raft: &Raft, vote: Vote) {
    if vote.committed && vote.leader_id.node_id != *raft.node_id() {
        // An error means that the node has stopped.
        drop(raft.append_entries(heartbeat(vote)).await);
    }
}
