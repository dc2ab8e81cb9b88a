//! Tells members of another history to discard it, on the leader.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::{LinearizerOption, ReadPolicy};
use tokio::sync::mpsc;

use crate::apply::Raft;
use crate::divergence::Divergence;
use crate::log::LogStore;
use crate::transport::Fork;
use crate::wire::proto;

/// Time for a majority to confirm the leader.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the node stops.
pub(super) async fn run(raft: Raft, log: LogStore, mut forks: mpsc::Receiver<Fork>) {
    let mut reported = BTreeSet::new();
    while let Some(Fork { mut link, leader }) = forks.recv().await {
        let node = link.target;
        // A leader that a majority still follows has all entries that were ever committed in its history. Any other may
        // just be late, or be the one that was restored.
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(TIMEOUT);
        let confirmed = raft.get_read_linearizer(option).await;
        if !confirmed.is_ok_and(|it| it.read_log_id().log_id().leader_id == leader) {
            if reported.insert(node) {
                tracing::warn!(
                    node,
                    "a member has changes that this leader lacks, and no majority decides between them"
                );
            }
        } else if let Some(end) = log.last()
            && link.discard(proto::Divergence { end: Some(end.into()) }).await
        {
            reported.remove(&node);
            tracing::warn!(node, why = %Divergence::History, "a member discards its metadata");
        }
    }
}
