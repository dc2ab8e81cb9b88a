//! What all changes of the group share: only the leader makes them, and one at a time.

use std::time::Duration;

use torus_base::retry;
use torus_raft::{MemberError, RaftNode};

use super::core::not_leader;
use crate::model::NodeId;
use crate::rpc::Failure;
use crate::rpc::admin::Denied;

/// How often the leader checks whether a change is due.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// How often a change is retried that conflicts with another one.
const ATTEMPTS: usize = 50;
const PAUSE: Duration = Duration::from_millis(100);

pub(super) fn check_leader(node: &RaftNode) -> Result<(), Failure> {
    let leadership = node.leadership().borrow().clone();
    if leadership.is_self { Ok(()) } else { Err(not_leader(node, leadership.leader)) }
}

/// Makes a change, and retries it if it conflicts with another one.
pub(super) async fn retry_on_conflict<F>(change: impl Fn() -> F) -> Result<(), Denied>
where
    F: Future<Output = Result<(), MemberError>>,
{
    let mut attempts = 0..ATTEMPTS;
    let is_conflict = |err: &MemberError| {
        matches!(err, MemberError::InProgress | MemberError::Changed) && attempts.next().is_some()
    };
    retry(PAUSE, change, is_conflict).await.map_err(|err| match err {
        MemberError::NotLeader { leader } => {
            Failure::NotLeader { leader: leader.map(|leader| leader.address) }.into()
        }
        err => reason(&err),
    })
}

pub(super) fn denied(node: &RaftNode, err: MemberError) -> Denied {
    match err {
        MemberError::NotLeader { leader } => not_leader(node, leader).into(),
        err => reason(&err),
    }
}

fn reason(err: &MemberError) -> Denied {
    match err {
        MemberError::NotMember { node } => Denied::NoSuchMember(NodeId(*node)),
        MemberError::NoVoter | MemberError::NoSuccessor => Denied::LastVoter,
        err => {
            tracing::warn!(error = %err, "cannot change the group");
            Failure::Unavailable.into()
        }
    }
}
