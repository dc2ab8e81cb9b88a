//! Asks other members whether they run and have the log.

use std::collections::BTreeSet;

use futures::future::join_all;
use torus_raft::{Role, Status};

use super::core::Core;
use crate::client::admin::AdminClient;
use crate::model::NodeId;
use crate::rpc::admin::GroupStatus;

/// A learner has caught up if it lags at most this many entries behind.
const LAG_MAX: u64 = 100;

/// The learners that had the log when the leader last heard from them.
pub(super) fn near_learners(status: &Status) -> impl Iterator<Item = &torus_raft::Member> {
    let last = status.last_log.unwrap_or(0);
    let has_log = move |matched: u64| matched.saturating_add(LAG_MAX) >= last;
    let learners = status.members.iter().filter(|member| member.role == Role::Learner);
    learners.filter(move |learner| learner.matched.is_some_and(has_log))
}

/// The learners that could become voters. A learner only counts if it answers now: promoting a dead one could leave the
/// group without a majority.
pub(super) async fn ready_learners(core: &Core, status: &Status) -> BTreeSet<u64> {
    let last = status.last_log.unwrap_or(0);
    let ready = async |it: &torus_raft::Member| is_ready(core, it, last).await.then_some(it.node);
    let asked: Vec<_> = near_learners(status).map(ready).collect();
    join_all(asked).await.into_iter().flatten().collect()
}

/// The voters that do not answer.
pub(super) async fn silent_voters(core: &Core, status: &Status) -> BTreeSet<u64> {
    let silent = async |it: &torus_raft::Member| (!is_alive(core, it).await).then_some(it.node);
    let voters = status.members.iter().filter(|member| member.role == Role::Voter);
    let asked: Vec<_> = voters.map(silent).collect();
    join_all(asked).await.into_iter().flatten().collect()
}

/// Whether the member answers and has the log up to about `last`.
pub(super) async fn is_ready(core: &Core, member: &torus_raft::Member, last: u64) -> bool {
    let found = AdminClient::probe(&core.tuning.dial, &member.address).await;
    found.and_then(Result::ok).is_some_and(|found| is_near(&found, member, last))
}

/// Whether `found` is the status of the member, which has the log up to about `last`.
pub(super) fn is_near(found: &GroupStatus, member: &torus_raft::Member, last: u64) -> bool {
    found.node == NodeId(member.node) && found.applied.saturating_add(LAG_MAX) >= last
}

/// Whether it is this member, or answers with the expected ID.
pub(super) async fn is_alive(core: &Core, member: &torus_raft::Member) -> bool {
    if member.address == core.options.address {
        return true;
    }
    let found = AdminClient::probe(&core.tuning.dial, &member.address).await;
    matches!(found, Some(Ok(status)) if status.node == NodeId(member.node))
}
