//! Takes back a member that has lost a part of its log, for example because its virtual machine was
//! restored from an older snapshot.
//!
//! Such a member may have forgotten two kinds of promises, and the group relies on both:
//!
//! - **Entries** that it confirmed count as stored. If it voted without them, a leader that lacks them
//!   too could win. So it is told at once that it may neither vote nor stand for election, until it has
//!   everything that this leader has now.
//! - **Votes.** If it followed this leader after it had voted for a newer one, both could commit. A
//!   candidate knows of its own vote, so this leader asks every other voter before it sends any entries.
//!   If all of them say that there is no newer vote, the member cannot have given one either.
//!
//! The leader notices the loss with its next heartbeat. If another voter is down, the member has to
//! wait for it. A new member with a new ID would need no such proof, but could not join a group of two,
//! which needs this one for its majority.

use std::time::Duration;

use openraft::BasicNode;

use crate::apply::Raft;
use crate::config::LeaderId;
use crate::log::LogStore;
use crate::metrics::Watcher;
use crate::transport::Network;

/// Time for a member to answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Why a member is not taken back yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    /// This node is no longer the leader. The new leader has to readmit the member, if it notices the loss.
    #[error("this node does not lead any more")]
    Deposed,
    #[error("the members are being changed")]
    Changing,
    #[error("voter {node} at {address} does not answer: start it, or remove it if it is lost")]
    Silent { node: u64, address: String },
    #[error("it does not answer, or has an older version of Torus")]
    Refused,
}

/// Takes back members until the node stops.
pub(super) async fn run(raft: Raft, network: Network, log: LogStore) {
    let mut reported = None;
    loop {
        for (node, leader) in network.confirmed().lost().await {
            match readmit(&raft, &network, &log, node, leader).await {
                Ok(()) => {
                    reported = None;
                    tracing::warn!(
                        node,
                        "a member has lost a part of its metadata, as if its disk was restored from an \
                         older copy; it gets everything again, and does not vote until then"
                    );
                }
                Err(Obstacle::Deposed) => {}
                Err(obstacle) => {
                    let now = Some((node, obstacle));
                    if now != reported
                        && let Some((node, why)) = &now
                    {
                        tracing::warn!(
                            node,
                            %why,
                            "a member has lost a part of its metadata, as if its disk was restored from \
                             an older copy; it cannot be taken back yet"
                        );
                    }
                    reported = now;
                }
            }
        }
    }
}

async fn readmit(
    raft: &Raft,
    network: &Network,
    log: &LogStore,
    node: u64,
    leader: LeaderId,
) -> Result<(), Obstacle> {
    let metrics = Watcher::of(raft).now();
    if !metrics.state.is_leader() || metrics.vote.leader_id != leader {
        return Err(Obstacle::Deposed);
    }
    let membership = &metrics.membership_config;
    if membership.log_id() != metrics.committed_membership_config.log_id() {
        return Err(Obstacle::Changing);
    }
    // The member must stop voting at once, even if the rest has to wait.
    let address_of = |node| membership.get_node(&node).map(|BasicNode { addr }| addr.clone());
    let address = address_of(node).ok_or(Obstacle::Deposed)?;
    let end = log.last().ok_or(Obstacle::Deposed)?;
    if !network.link(node, &address).readmit(leader, end, TIMEOUT).await {
        return Err(Obstacle::Refused);
    }
    for voter in membership.voter_ids().filter(|voter| *voter != node && *voter != metrics.id) {
        let address = address_of(voter).ok_or(Obstacle::Changing)?;
        match network.link(voter, &address).vote(leader, log.last(), TIMEOUT).await {
            Some(vote) if vote.leader_id > leader => return Err(Obstacle::Deposed),
            Some(_) => {}
            None => return Err(Obstacle::Silent { node: voter, address }),
        }
    }
    if accept_loss(raft, network, node).await { Ok(()) } else { Err(Obstacle::Deposed) }
}

/// Lets openraft accept, once, that the log of `node` has become shorter. Returns whether this node still leads.
pub(super) async fn accept_loss(raft: &Raft, network: &Network, node: u64) -> bool {
    let is_allowed = matches!(raft.trigger().allow_next_revert(&node, true).await, Ok(Ok(())));
    if is_allowed {
        network.confirmed().forget(node);
    }
    is_allowed
}
