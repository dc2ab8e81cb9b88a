//! What all changes of the group share: only the leader makes them, and one at a time.

use std::time::Duration;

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
    let mut attempts = 0;
    loop {
        match change().await {
            Ok(()) => return Ok(()),
            Err(MemberError::InProgress | MemberError::Changed) if attempts < ATTEMPTS => {
                attempts += 1;
                tokio::time::sleep(PAUSE).await;
            }
            Err(MemberError::NotLeader { leader }) => {
                let leader = leader.map(|leader| leader.address);
                return Err(Failure::NotLeader { leader }.into());
            }
            Err(err) => return Err(reason(&err)),
        }
    }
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
