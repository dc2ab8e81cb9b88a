//! Compares the states of the members, on the leader: when it is elected, and every few minutes.
//!
//! This finds what [comparing the logs](crate::log::Excerpt) cannot: bugs, faulty memory, and members that have diverged
//! under an earlier version. It writes nothing to the log.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::readmission::accept_loss;
use crate::apply::Raft;
use crate::config::Metrics;
use crate::digest::{DigestComparison, Digests};
use crate::error::Divergence;
use crate::log::LogStore;
use crate::metrics::Watcher;
use crate::status::{Leadership, is_joint};
use crate::transport::{Link, Network};
use crate::wire::proto;

/// The time between comparisons. Each makes every member copy and encode its state.
const INTERVAL: Duration = Duration::from_secs(300);
/// The initial pause after a comparison that a follower missed or that was inconclusive. It doubles each time.
const RETRY: Duration = Duration::from_secs(2);
/// How long the log's growth is measured, to choose an entry that no member has applied yet when it is asked.
const LEAD_TIME: Duration = Duration::from_millis(500);
/// Time for a member to reach the entry and to encode a large state.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Comparer {
    pub(super) raft: Raft,
    pub(super) log: LogStore,
    pub(super) network: Network,
    pub(super) digests: Digests,
    /// The members that differ from each other while no majority says which of them is right.
    pub(super) undecided: watch::Sender<Vec<u64>>,
}

impl Comparer {
    /// Runs until the node stops.
    pub(super) async fn run(self, mut leadership: watch::Receiver<Leadership>) {
        while leadership.wait_for(|now| now.is_self).await.is_ok() {
            let mut pause = RETRY;
            loop {
                pause = if self.compare().await { INTERVAL } else { (pause * 2).min(INTERVAL) };
                if timeout(pause, leadership.changed()).await.is_ok() {
                    break;
                }
            }
            self.undecided.send_replace(Vec::new());
        }
    }

    /// Returns whether all members have taken part, and a majority has agreed.
    async fn compare(&self) -> bool {
        let last = || self.log.last().map_or(0, |id| id.index);
        let before = last();
        sleep(LEAD_TIME).await;
        let index = last() + last().saturating_sub(before) / 2;
        let metrics = Watcher::of(&self.raft).now();
        let leader = metrics.vote.leader_id;
        let members = metrics.membership_config.membership();
        let mut links: Vec<Link> = members
            .nodes()
            .filter(|(node, _)| self.network.confirmed().follows(**node, leader))
            .map(|(node, at)| self.network.link(*node, &at.addr))
            .collect();
        if links.is_empty() {
            return false;
        }
        let ask = async |link: &mut Link| Some((link.target, link.digest(index, TIMEOUT).await?));
        let asked: Vec<_> = links.iter_mut().map(ask).collect();
        let (own, others) = join(self.digests.at(index), join_all(asked)).await;
        let own = own.map(|digest| (metrics.id, digest));
        let digests: BTreeMap<_, _> = others.into_iter().flatten().chain(own).collect();
        // During a change of the voters, the group may need the vote of the member that differs.
        let now = Watcher::of(&self.raft).now();
        if is_joint(members) || now.committed_membership_config != metrics.membership_config {
            return false;
        }
        match DigestComparison::of(&digests, &members.voter_ids().collect()) {
            DigestComparison::Odd(odd) => {
                self.undecided.send_replace(Vec::new());
                self.discard(&odd, links, &metrics).await;
                odd.is_empty() && digests.len() == members.nodes().count()
            }
            DigestComparison::Undecided(nodes) => {
                if !nodes.is_empty() && self.undecided.send_replace(nodes.clone()) != nodes {
                    tracing::error!(
                        ?nodes,
                        "members have different metadata, and no majority decides between them"
                    );
                }
                false
            }
        }
    }

    async fn discard(&self, odd: &[u64], links: Vec<Link>, metrics: &Metrics) {
        let divergence = proto::Divergence { end: None };
        for mut link in links.into_iter().filter(|link| odd.contains(&link.target)) {
            let node = link.target;
            if link.discard(divergence, metrics).await {
                tracing::warn!(node, why = %Divergence::State, "a member discards its metadata");
                // The member keeps its vote, so no other voter has to be asked.
                accept_loss(&self.raft, &self.network, node).await;
            }
        }
        if odd.contains(self.raft.node_id())
            && let Err(error) = self.log.set_diverged(divergence).await
        {
            // The failed write stops the node anyway.
            tracing::error!(%error, "cannot record that this node has diverged");
        }
    }
}
