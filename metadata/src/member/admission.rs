//! The leader's side of the admission check: no risky change of a user gets into the log without a verdict that holds for
//! the state in which it is committed.
//!
//! A verdict can take minutes, so it is reached without a lock. Then the leader takes the lock for changes, waits until
//! all earlier entries are applied, and proposes the command only if the [basis](crate::state::Basis) is still the same.
//! So of two changes that are each safe alone, the second is judged again.
//!
//! The changes that daemons make by themselves are not judged. They record facts, such as a new address, or have a rule
//! of their own, such as healing.

use std::collections::BTreeSet;

use torus_raft::RaftNode;

use super::core::Core;
use crate::machine::{LeaderToken, Proposal};
use crate::model::{Command, Effect, Force, NodeId, Peer, Refusal, RequestId, Response};
use crate::rpc::Failure;
use crate::rpc::admin::Denied;

/// How often a change is judged while its basis keeps changing.
const ATTEMPTS: usize = 8;

/// Proposes `proposal`, the entry for `command`, if that is admitted.
pub(super) async fn execute(
    core: &Core,
    request: RequestId,
    command: &Command,
    proposal: &Proposal,
    force: Force,
) -> Result<Response, Failure> {
    let node = core.member()?;
    for _ in 0..ATTEMPTS {
        let state = core.replica.read().state.clone();
        let basis = state.basis();
        let refusal = core.assessor.refusal(state.rehearse(command.clone()), force).await?;
        let _lock = core.change_lock.acquire().await.or(Err(Failure::Unavailable))?;
        flush_log(core, &node).await?;
        // The state machine repeats the response to a request that an earlier call has carried out.
        if core.replica.read().has_answered(request) {
            return core.propose(&node, proposal).await;
        }
        if core.replica.read().state.basis() == basis {
            return match refusal {
                Some(refusal) => Ok(Err(refusal)),
                None => core.propose(&node, proposal).await,
            };
        }
    }
    Ok(Err(Refusal::Conflict))
}

/// Fails if the group must not get these voters, or lose this member. The caller holds the lock for changes.
pub(super) async fn admit_members(
    core: &Core,
    node: &RaftNode,
    voters: Option<&BTreeSet<u64>>,
    leaving: Option<NodeId>,
) -> Result<(), Denied> {
    let has_store = |peer: &Peer| peer.node == leaving && peer.stores_blocks();
    let leaving = leaving.filter(|_| core.replica.read().state.peers().values().any(has_store));
    if !core.assessor.is_present() || (voters.is_none() && leaving.is_none()) {
        return Ok(());
    }
    flush_log(core, node).await?;
    let voters = voters.map(|voters| voters.iter().copied().map(NodeId).collect());
    let effect = Effect { voters, leaving: Vec::from_iter(leaving), ..Effect::default() };
    let refusal = core.assessor.refusal(Ok(effect), Force::No).await?;
    refusal.map_or(Ok(()), |refusal| Err(Denied::Refused(refusal)))
}

/// Commits an entry that does nothing. Then all earlier ones are applied, also those whose proposal has timed out.
async fn flush_log(core: &Core, node: &RaftNode) -> Result<(), Failure> {
    let nothing = Proposal::Expire { token: LeaderToken::default(), sessions: Vec::new() };
    core.propose(node, &nothing).await.map(drop)
}
