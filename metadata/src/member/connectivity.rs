//! Checks whether this member can reach the group, and updates the addresses of the members.
//!
//! It periodically makes a linearizable read, because what a follower knows of its leader may be
//! long out of date. Without contact it asks the others why: the group may have a new generation, or may
//! have removed this member, which nobody tells it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use torus_raft::{RaftNode, Role};

use super::core::Core;
use super::{MemberState, fork};
use crate::client::Client;
use crate::client::admin::AdminClient;
use crate::model::NodeId;
use crate::rpc::admin::GroupStatus;
use crate::service::queries::Queries;

const INTERVAL: Duration = Duration::from_secs(1);
/// Each read costs the leader and the voters a round of heartbeats, and a large cluster has mostly learners.
const LEARNER_INTERVAL: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Watches are interrupted after this time without contact, so that clients try another member.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(4);

/// The cluster has removed this member, and has invited its daemon again. The daemon should move the folder away and
/// start anew.
#[derive(Debug, thiserror::Error)]
#[error("this daemon was removed, and has to become a new member to join again")]
pub struct Readmitted {
    pub dir: std::path::PathBuf,
}

pub(super) async fn run(core: Arc<Core>, node: Arc<RaftNode>) {
    let mut last = Instant::now();
    let mut addresses = BTreeMap::new();
    loop {
        let has_answered = node.linearize(READ_TIMEOUT).await.is_ok();
        if has_answered {
            last = Instant::now();
            core.first_contact.get_or_init(|| last);
        }
        let is_connected = last.elapsed() < CONTACT_TIMEOUT;
        note_majority(&core, has_answered, is_connected);
        core.is_connected
            .send_if_modified(|was| std::mem::replace(was, is_connected) != is_connected);
        // A learner sends no requests that could be rejected, so it also checks when it loses
        // contact.
        if node.was_rejected() || !is_connected {
            let others = others(&core, &node).await;
            if let Some(former) = fork::superseded(&core, &others).await {
                core.set_state(MemberState::Failed(former));
                return;
            }
            let is_removed =
                was_removed(&node, &others) && !is_registered(&core, &node, &others).await;
            if is_removed && !core.is_removed.send_replace(true) {
                tracing::error!(
                    "this daemon was removed from the cluster: stop it, and keep its data directory until \
                     'torusctl status' says that the cluster is healthy; or run 'torusctl peer add {}' to let it \
                     rejoin: it keeps its blocks, so volumes get back what only this disk has",
                    core.options.address
                );
            }
        } else {
            core.is_removed.send_if_modified(std::mem::take);
        }
        let status = node.status();
        let is_learner =
            status.members.iter().any(|it| it.node == status.node && it.role == Role::Learner);
        for member in &status.members {
            // An earlier redirection would override the new address, even in the links that openraft makes for it.
            if addresses
                .insert(member.node, member.address.clone())
                .is_some_and(|old| old != member.address)
            {
                node.redirect(member.node, member.address.clone());
            }
        }
        let members: Vec<_> = status.members.into_iter().map(|member| member.address).collect();
        if !members.is_empty() {
            core.addresses.send_if_modified(|was| {
                let changed = *was != members;
                *was = members;
                changed
            });
        }
        tokio::time::sleep(if is_learner && has_answered { LEARNER_INTERVAL } else { INTERVAL })
            .await;
    }
}

fn note_majority(core: &Core, has_answered: bool, is_connected: bool) {
    let mut since = core.majority_since.lock();
    *since = since.filter(|_| is_connected).or_else(|| has_answered.then(Instant::now));
}

/// Whether the group goes on without this member.
pub(super) async fn is_left_out(core: &Core, node: &RaftNode) -> bool {
    was_removed(node, &others(core, node).await)
}

/// What the other members of the same cluster say about the group, with their addresses.
async fn others(core: &Core, node: &RaftNode) -> Vec<(String, GroupStatus)> {
    let mut others = Vec::new();
    for member in node.status().members.into_iter().filter(|it| it.node != node.identity().node) {
        if let Some(Ok(found)) = AdminClient::probe(&core.tuning.dial, &member.address).await
            && found.cluster == core.cluster(node)
        {
            others.push((member.address, found));
        }
    }
    others
}

/// Whether the cluster still counts on the blocks of this daemon. It does if only the member was removed.
async fn is_registered(core: &Core, node: &RaftNode, others: &[(String, GroupStatus)]) -> bool {
    let addresses = others.iter().map(|(address, _)| address.clone());
    let client = Client::over(core.tuning.dial.clone(), addresses).with_deadline(READ_TIMEOUT);
    let own = Some(NodeId(node.identity().node));
    client.peers().await.map_or(true, |peers| peers.iter().any(|peer| peer.node == own))
}

/// Whether the leader of the group does not have this member. Only one that reaches a majority knows that.
fn was_removed(node: &RaftNode, others: &[(String, GroupStatus)]) -> bool {
    let own = NodeId(node.identity().node);
    let limit = u64::try_from(CONTACT_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
    others.iter().any(|(_, found)| {
        let is_leader = found.leader == Some(found.node);
        let has_majority = found.quorum_acked_ms.is_some_and(|ms| ms < limit);
        is_leader && has_majority && found.members.iter().all(|member| member.node != own)
    })
}
