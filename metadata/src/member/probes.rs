//! Asks other members whether they run and have the log.

use std::collections::BTreeSet;

use torus_raft::{Role, Status};

use super::core::Core;
use crate::NodeId;
use crate::admin::{AdminClient, GroupStatus};

/// A learner has caught up if it lags at most this many entries behind.
const LAG_MAX: u64 = 100;

/// The learners that could become voters, if there may be `needed` of them. A learner only counts
/// if it answers now: promoting a dead one could leave the group without a majority.
pub(super) async fn ready_learners(core: &Core, status: &Status, needed: usize) -> BTreeSet<u64> {
    let last = status.last_log.unwrap_or(0);
    let learners = status.members.iter().filter(|member| member.role == Role::Learner);
    let has_log = |matched: u64| matched.saturating_add(LAG_MAX) >= last;
    let near: Vec<_> = learners.filter(|learner| learner.matched.is_some_and(has_log)).collect();
    let mut ready = BTreeSet::new();
    if near.len() >= needed {
        for learner in near {
            if is_ready(core, learner, last).await {
                ready.insert(learner.node);
            }
        }
    }
    ready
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
