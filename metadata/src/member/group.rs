//! Changes who votes, on the leader: promotes learners that have caught up, moves votes apart, and removes members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join;
use torus_raft::{Member, RaftNode, Role, Status};

use super::admission::admit_members;
use super::change::{CHECK_INTERVAL, check_leader, retry_on_conflict};
use super::core::Core;
use super::domains::FailureDomains;
use super::leadership::transfer_to_successor;
use super::level::maintain_level;
use super::probes::{is_ready, near_learners, ready_learners, silent_voters};
use super::voters::VoterChoice;
use crate::model::{NodeId, Peer, Refusal};
use crate::rpc::Failure;
use crate::rpc::admin::{Denied, Membership, Mode};

/// Maintains the voters and the feature level while this member is the leader.
pub(super) async fn run(core: Arc<Core>, node: Arc<RaftNode>) {
    let mut leadership = node.leadership();
    loop {
        if leadership.wait_for(|now| now.is_self).await.is_err() {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let Ok(_lock) = core.change_lock.acquire().await {
            promote(&core, &node).await;
        }
        maintain_level(&core, &node).await;
    }
}

async fn promote(core: &Core, node: &RaftNode) {
    let status = node.status();
    if !status.membership_committed && !status.joint {
        return;
    }
    // A failed leader may have left a change unfinished. Setting the same voters again finishes it.
    let unfinished = status.joint.then(|| unasked_choice(core, &status).voters);
    let Some(voters) = better_voters(core, &status).await.or(unfinished) else {
        return lead_from_fast_disk(core, node, &status).await;
    };
    match node.set_voters(voters.clone()).await {
        Ok(()) => tracing::info!(?voters, "changed the voters"),
        Err(err) => tracing::debug!(?voters, error = %err, "cannot change the voters"),
    }
}

/// A leader keeps its vote, so one on a slow disk hands over first.
async fn lead_from_fast_disk(core: &Core, node: &RaftNode, status: &Status) {
    let Some(to) = unasked_choice(core, status).faster_leader() else { return };
    if !silent_voters(core, status).await.is_empty() {
        return;
    }
    match node.transfer_leader(Some(to)).await {
        Ok(_) => tracing::info!(to, "handed over the leadership to a faster disk"),
        Err(error) => tracing::debug!(%error, to, "cannot hand over the leadership"),
    }
}

/// Safer voters than the present ones, if the group can change to them now.
async fn better_voters(core: &Core, status: &Status) -> Option<BTreeSet<u64>> {
    let mut choice = unasked_choice(core, status);
    let last = status.last_log.unwrap_or(0);
    'choosing: loop {
        let voters = choice.balanced()?;
        // Only those are asked that would get a vote.
        for learner in near_learners(status).filter(|learner| voters.contains(&learner.node)) {
            if !is_ready(core, learner, last).await {
                choice.ready.remove(&learner.node);
                continue 'choosing;
            }
        }
        return choice.can_change_to(&voters, &unreliable(core, status).await).then_some(voters);
    }
}

/// The voters that do not answer, and the members whose hosts are in maintenance.
async fn unreliable(core: &Core, status: &Status) -> BTreeSet<u64> {
    let mut nodes = silent_voters(core, status).await;
    let state = &core.replica.read().state;
    let announced = status.members.iter().filter(|member| state.is_announced(&member.address));
    nodes.extend(announced.map(|member| member.node));
    nodes
}

/// The voters, and the learners that could become voters if they answer.
fn unasked_choice(core: &Core, status: &Status) -> VoterChoice {
    let voters = || status.members.iter().filter(|member| member.role == Role::Voter);
    let voters_max = core.voters_max();
    let state = &core.replica.read().state;
    // The daemon that has founded the group has no ID in its registration.
    let by_address =
        |peer: &Peer| Some(status.members.iter().find(|it| it.address == peer.address)?.node);
    let founder = state
        .peers()
        .values()
        .filter(|peer| peer.node.is_none())
        .filter_map(|peer| Some((by_address(peer)?, peer)));
    let others = state.peers().values().filter_map(|peer| Some((peer.node?.0, peer)));
    let peers: BTreeMap<u64, &Peer> = founder.chain(others).collect();
    let members =
        status.members.iter().map(|it| (it.node, &*it.address, peers.get(&it.node).copied()));
    let given_up =
        peers.iter().filter(|(node, peer)| **node != status.node && state.is_given_up(peer));
    VoterChoice {
        leader: status.node,
        voters: voters().map(|member| member.node).collect(),
        ready: near_learners(status).map(|learner| learner.node).collect(),
        matched: voters().filter_map(|it| Some((it.node, it.matched?))).collect(),
        voters_max,
        domains: FailureDomains::new(&members.collect::<Vec<_>>()),
        given_up: given_up.map(|(node, _)| *node).collect(),
    }
}

/// The voters, and the learners that could become voters.
async fn voter_choice(core: &Core, status: &Status) -> VoterChoice {
    let ready = ready_learners(core, status).await;
    VoterChoice { ready, ..unasked_choice(core, status) }
}

/// Whether the voters are the best ones, and their last change is committed.
pub(super) fn are_voters_settled(core: &Core, status: &Status) -> bool {
    let learners = status.members.iter().filter(|member| member.role == Role::Learner);
    let ready = learners.map(|learner| learner.node).collect();
    let choice = VoterChoice { ready, ..unasked_choice(core, status) };
    choice.balanced().is_none() && !status.joint && status.membership_committed
}

/// Makes a learner a voter. Also finishes a change that was interrupted.
pub(super) async fn promote_one(
    core: &Core,
    id: NodeId,
    instead_of: Option<NodeId>,
    mode: Mode,
) -> Result<Membership, Denied> {
    let node = core.member()?;
    check_leader(&node)?;
    let _lock = core.change_lock.acquire().await.map_err(|_| Failure::Unavailable)?;
    let status = node.status();
    let of = |id: NodeId| status.members.iter().find(|member| member.node == id.0);
    let member = of(id).ok_or(Denied::NoSuchMember(id))?;
    let is_voter = member.role == Role::Voter;
    // Checked before anything changes.
    if !is_voter && !is_ready(core, member, status.last_log.unwrap_or(0)).await {
        return Err(Denied::NotReady(id));
    }
    if let Some(other) = instead_of {
        match of(other).map(|other| other.role) {
            None => return Err(Denied::NoSuchMember(other)),
            // This was already done.
            Some(Role::Learner) if is_voter && !status.joint => {
                return Ok(core.membership(&node, id));
            }
            Some(Role::Learner) if is_voter => {}
            Some(Role::Learner) => return Err(Denied::NotAVoter(other)),
            Some(Role::Voter) => {}
        }
        if other.0 == status.node && mode == Mode::Apply {
            // The next leader makes the change.
            return Err(transfer_to_successor(&node).await);
        }
    }
    let voter_choice = voter_choice(core, &status).await;
    let unreachable = if is_voter { BTreeSet::new() } else { silent_voters(core, &status).await };
    let voters = voter_choice.with(id.0, instead_of.map(|other| other.0), &unreachable);
    let voters = voters.ok_or_else(|| {
        let voters = u32::try_from(voter_choice.voters.len()).unwrap_or(u32::MAX);
        // If both are voters already, one is removed.
        let change = if is_voter { -1 } else { 1 };
        Denied::EvenVoters(voters.saturating_add_signed(change))
    })?;
    if voter_choice.would_undo(&voters, &unreachable) {
        return Err(Denied::Refused(Refusal::VOTES_GATHER));
    }
    if voter_choice.would_slow_down(&voters, &unreachable) {
        return Err(Denied::Refused(Refusal::VOTES_SLOW));
    }
    if voters != voter_choice.voters {
        admit_members(core, &node, Some(&voters), None).await?;
    }
    if mode == Mode::Apply && (voters != voter_choice.voters || status.joint) {
        retry_on_conflict(|| node.set_voters(voters.clone())).await?;
        tracing::info!(?voters, "changed the voters");
    }
    Ok(core.membership(&node, id))
}

/// The voters once these members have left. `None` if none of them votes.
pub(super) async fn voters_after(
    core: &Core,
    status: &Status,
    leaving: &[NodeId],
) -> Option<BTreeSet<u64>> {
    let leaves = |member: &&Member| leaving.contains(&NodeId(member.node));
    let voter = status.members.iter().filter(leaves).find(|member| member.role == Role::Voter)?;
    let (mut choice, silent) = join(voter_choice(core, status), unreliable(core, status)).await;
    choice.given_up.extend(leaving.iter().map(|node| node.0));
    Some(choice.without(voter.node, &silent))
}

/// Removes a member. If it is a voter, a learner takes its place, if one is ready.
pub(super) async fn remove(core: &Core, id: NodeId) -> Result<Membership, Denied> {
    let node = core.member()?;
    check_leader(&node)?;
    let _lock = core.change_lock.acquire().await.map_err(|_| Failure::Unavailable)?;
    let status = node.status();
    if status.members.iter().all(|member| member.node != id.0) {
        return Err(Denied::NoSuchMember(id));
    }
    let voters = voters_after(core, &status, &[id]).await;
    admit_members(core, &node, voters.as_ref(), Some(id)).await?;
    if let Some(voters) = voters {
        if id.0 == status.node {
            add_successor(core, &node, &status).await?;
            // The next leader removes this member.
            return Err(transfer_to_successor(&node).await);
        }
        retry_on_conflict(|| node.set_voters(voters.clone())).await?;
    }
    retry_on_conflict(|| node.remove(id.0)).await?;
    tracing::info!(node = %id, "removed a member");
    Ok(core.membership(&node, id))
}

/// Gives a learner a vote where the leader alone has one, so that somebody can take over.
async fn add_successor(core: &Core, node: &RaftNode, status: &Status) -> Result<(), Denied> {
    let voters = status.members.iter().filter(|member| member.role == Role::Voter).count();
    if voters > 1 {
        return Ok(());
    }
    for member in status.members.iter().filter(|member| member.role == Role::Learner) {
        if is_ready(core, member, status.last_log.unwrap_or(0)).await {
            return retry_on_conflict(|| node.set_voters([status.node, member.node].into())).await;
        }
    }
    Err(Denied::LastVoter)
}
