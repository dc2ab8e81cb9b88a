//! Adds daemons to the group, on the leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use torus_raft::{RaftNode, Role};

use super::change::{check_leader, retry_on_conflict};
use super::core::Core;
use super::probes::is_alive;
use crate::client::admin::AdminClient;
use crate::model::{Command, NodeId, Outcome};
use crate::rpc::Failure;
use crate::rpc::admin::{Applicant, Denied, Membership};
use crate::rpc::channel::is_loopback;
use crate::service::MetadataService;
use crate::service::error::Error;

/// Adds a daemon to the group: allocates a node ID, then adds it as a learner.
pub(super) async fn join(core: &Arc<Core>, applicant: Applicant) -> Result<Membership, Denied> {
    let own = &core.options;
    if applicant.peer == own.peer && applicant.address != own.address {
        return Err(Denied::IdentityTaken(own.address.clone()));
    }
    let node = core.member()?;
    check_leader(&node)?;
    let members = node.status().members;
    check_hosts(&members, &applicant.address)?;
    for other in members.iter().filter(|member| member.address == applicant.address) {
        if is_alive(core, other).await {
            return Err(Denied::AddressTaken(applicant.address));
        }
    }
    // Two daemons with the same identity must not join at the same time.
    let change_lock = core.change_lock.acquire().await.map_err(|_| Failure::Unavailable)?;
    check_identity(core, &node, &applicant).await?;
    check_level(core, &applicant)?;
    let known = core.replica.read().state.node_of(applicant.peer);
    let allocate = Command::AllocateNode { peer: applicant.peer };
    let id = match core.client().execute(allocate).await {
        Ok(applied) => match applied.outcome {
            Outcome::Node(id) => id,
            _ => return Err(Failure::Unavailable.into()),
        },
        Err(Error::Refused(refusal)) => return Err(Denied::Refused(refusal)),
        Err(_) => return Err(Failure::Unavailable.into()),
    };
    retry_on_conflict(|| node.add_learner(id.0, applicant.address.clone())).await?;
    let Applicant { peer, address, .. } = &applicant;
    tracing::info!(%peer, node = %id, address, "added a member");
    drop(change_lock);
    // A member that was the same peer or had the same address has lost its identity and no longer
    // exists. If removing it fails, the daemon asks to join again, and it is removed then.
    for old in node.status().members {
        let same = Some(NodeId(old.node)) == known || old.address == applicant.address;
        if same && old.node != id.0 {
            tracing::info!(node = old.node, "removing the previous identity of the new member");
            remove_previous(core, NodeId(old.node)).await?;
        }
    }
    Ok(core.membership(&node, id))
}

/// Rejects a daemon if the member with its identity runs at another address: it is a copy.
async fn check_identity(core: &Core, node: &RaftNode, applicant: &Applicant) -> Result<(), Denied> {
    let (id, address) = {
        let state = &core.replica.read().state;
        let peer = state.peers().get(&applicant.peer);
        (state.node_of(applicant.peer), peer.map(|peer| peer.address.clone()))
    };
    for member in node.status().members {
        let is_same = Some(NodeId(member.node)) == id || Some(&member.address) == address.as_ref();
        if !is_same || member.address == applicant.address {
            continue;
        }
        let is_running = match AdminClient::probe(&core.tuning.dial, &member.address).await {
            Some(Ok(found)) => found.node == NodeId(member.node),
            // It was added just now, and is starting.
            Some(Err(_)) => true,
            None => false,
        };
        if is_running {
            return Err(Denied::IdentityTaken(member.address));
        }
    }
    Ok(())
}

/// Rejects a daemon if it and some member could not reach each other. A group
/// that has members on several hosts already is not made worse by more of them.
pub(super) fn check_hosts(members: &[torus_raft::Member], address: &str) -> Result<(), Denied> {
    let is_on_one_host = members.iter().all(|member| is_loopback(&member.address));
    match (members.first(), is_loopback(address)) {
        (Some(first), false) if is_on_one_host => {
            Err(Denied::LoopbackMember(first.address.clone()))
        }
        (Some(_), true) if !is_on_one_host => Err(Denied::LoopbackApplicant(address.to_owned())),
        _ => Ok(()),
    }
}

/// Rejects a daemon that does not support the feature level of the cluster.
fn check_level(core: &Core, applicant: &Applicant) -> Result<(), Denied> {
    let known = applicant.level;
    let needed = core.replica.read().state.level();
    if known < needed { Err(Denied::Level { known, needed }) } else { Ok(()) }
}

/// Removes a member that has lost its folder. The others stay voters even if their number is even:
/// each of them has the committed entries, and the new member will make the number odd again.
async fn remove_previous(core: &Core, id: NodeId) -> Result<(), Denied> {
    let node = core.member()?;
    check_leader(&node)?;
    let _lock = core.change_lock.acquire().await.map_err(|_| Failure::Unavailable)?;
    let members = node.status().members;
    let voter = |member: &&torus_raft::Member| member.role == Role::Voter;
    let mut voters: BTreeSet<u64> = members.iter().filter(voter).map(|m| m.node).collect();
    if voters.remove(&id.0) {
        retry_on_conflict(|| node.set_voters(voters.clone())).await?;
    }
    retry_on_conflict(|| node.remove(id.0)).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asks for a place at `address` in a group of members at these addresses.
    #[track_caller]
    fn check(members: &[&str], address: &str, expected: Result<(), Denied>) {
        let member = |address: &&str| torus_raft::Member {
            node: 1,
            address: (*address).to_owned(),
            role: Role::Voter,
            matched: None,
        };
        let members: Vec<_> = members.iter().map(member).collect();
        assert_eq!(check_hosts(&members, address), expected);
    }

    #[test]
    fn members_must_be_able_to_reach_each_other() {
        let [local, other_local, host, other_host] =
            ["127.0.0.1:1", "localhost:2", "10.0.0.1:1", "node-2:1"];
        check(&[local], other_local, Ok(()));
        check(&[host], other_host, Ok(()));
        check(&[local, other_local], host, Err(Denied::LoopbackMember(local.to_owned())));
        check(&[host], local, Err(Denied::LoopbackApplicant(local.to_owned())));
        // One that is lost already keeps nobody else out.
        check(&[local, host], other_host, Ok(()));
    }
}
