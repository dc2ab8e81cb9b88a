//! Hands the leadership to another member.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use torus_raft::{MemberError, RaftNode, Role};

use super::change::{CHECK_INTERVAL, check_leader, denied};
use super::core::{Core, not_leader};
use super::probes::is_near;
use crate::client::admin::AdminClient;
use crate::model::NodeId;
use crate::planted::{InjectedBug, is_planted};
use crate::rpc::Failure;
use crate::rpc::admin::{Denied, Membership};

/// A tiebreaker tries to hand over at one check in so many, as each attempt holds up commands.
const TIEBREAKER_CHECKS: u32 = 16;

/// Hands over the leadership while the disk has no room for commands, and if this daemon only votes: a tiebreaker is
/// often small or far away. A full one does not wait for a change of the group, which can take long.
pub(super) async fn keep_fit(core: Arc<Core>, node: Arc<RaftNode>) {
    let mut leadership = node.leadership();
    let mut checks = 0_u32;
    while leadership.wait_for(|now| now.is_self).await.is_ok() {
        tokio::time::sleep(CHECK_INTERVAL).await;
        checks = checks.wrapping_add(1);
        if node.is_full() && !is_planted(InjectedBug::FullLeader) {
            hand_over(&core, &node).await;
        } else if checks.is_multiple_of(TIEBREAKER_CHECKS)
            && stores_blocks(&core, &core.options.address) == Some(false)
            && let Ok(_no_change) = core.change_lock.try_acquire()
        {
            hand_over_to(&core, &node, |address| stores_blocks(&core, address) == Some(true)).await;
        }
    }
}

/// `None` if the daemon has not registered yet.
fn stores_blocks(core: &Core, address: &str) -> Option<bool> {
    let machine = core.replica.read();
    machine.state.peers().values().find(|it| it.address == address).map(|it| it.stores_blocks())
}

/// Transfers the leadership to a voter that answers and has room for commands. Returns whether
/// there was one.
pub(super) async fn hand_over(core: &Core, node: &RaftNode) -> bool {
    hand_over_to(core, node, |_| true).await
}

/// The same among the voters whose address `suits`.
async fn hand_over_to(core: &Core, node: &RaftNode, suits: impl Fn(&str) -> bool) -> bool {
    let status = node.status();
    let last = status.last_log.unwrap_or(0);
    let others =
        status.members.iter().filter(|it| it.role == Role::Voter && it.node != status.node);
    let mut able: FuturesUnordered<_> = others
        .filter(|other| suits(&other.address) && !node.late_voters().contains(&other.node))
        .map(async |other| {
            let found = AdminClient::probe(&core.tuning.dial, &other.address).await?.ok()?;
            let is_able = is_near(&found, other, last) && !found.is_full;
            is_able.then_some(other.node)
        })
        .collect();
    while let Some(other) = able.next().await {
        let Some(other) = other else { continue };
        match node.transfer_leader(Some(other)).await {
            Ok(leader) => {
                tracing::info!(to = leader.node, "handed over the leadership");
                return true;
            }
            Err(error) => tracing::debug!(%error, to = other, "cannot hand over the leadership"),
        }
    }
    false
}

/// Transfers the leadership; returns the new leader.
pub(super) async fn transfer(core: &Core, to: Option<NodeId>) -> Result<Membership, Denied> {
    let node = core.member()?;
    check_leader(&node)?;
    let _lock = core.change_lock.acquire().await.map_err(|_| Failure::Unavailable)?;
    let is_member = |id: u64| node.status().members.iter().any(|member| member.node == id);
    let leader = node.transfer_leader(to.map(|node| node.0)).await.map_err(|err| match err {
        MemberError::NotMember { node: id } if is_member(id) => Denied::NotAVoter(NodeId(id)),
        err => denied(&node, err),
    })?;
    Ok(core.membership(&node, NodeId(leader.node)))
}

/// Transfers the leadership; the returned error names the new leader.
pub(super) async fn transfer_to_successor(node: &RaftNode) -> Denied {
    match node.transfer_leader(None).await {
        Ok(leader) => not_leader(node, Some(leader)).into(),
        Err(err) => denied(node, err),
    }
}
