//! Expires sessions while this member is the leader.
//!
//! A new leader first commits a leader token of its own, which invalidates expiries of earlier leaders.
//! It takes commands and answers keep-alives only while that leader token is the newest, and every session
//! that it finds gets its full timeout again.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use torus_raft::RaftNode;

use super::core::{Core, LeaderSessions};
use crate::machine::{LeaderToken, Proposal};
use crate::model::{FeatureLevel, SessionId};
use crate::now_ms;
use crate::rpc::Failure;
use crate::server::deadlines::Deadlines;
use crate::state::State;

/// How often expired sessions are looked for.
const TICK: Duration = Duration::from_millis(100);
/// Maximum number of sessions that one log entry expires.
const BATCH: usize = 200;

pub(super) async fn run(core: Arc<Core>, node: Arc<RaftNode>) {
    let mut leadership = node.leadership();
    loop {
        if leadership.wait_for(|now| now.is_self).await.is_err() {
            return;
        }
        if let Some(token) = begin_leadership(&core, &node).await {
            tracing::info!("became leader");
            let lost = async { leadership.wait_for(|now| !now.is_self).await.is_ok() };
            tokio::select! {
                _ = lost => {}
                () = expire(&core, &node, token) => {}
            }
            *core.leader_sessions() = None;
            tracing::info!("no longer leader");
        }
        tokio::time::sleep(TICK).await;
    }
}

/// Commits a new leader token and gives every session its full timeout. The longest election time is
/// added, because no keep-alive could be answered during the election.
async fn begin_leadership(core: &Core, node: &RaftNode) -> Option<LeaderToken> {
    let token = LeaderToken(rand::random_range(1..=u64::MAX));
    let knows_floor = || core.replica.read().state.level() >= FeatureLevel::FLOOR;
    loop {
        let now_ms = knows_floor().then(now_ms);
        core.propose(node, &Proposal::BeginLeadership(token, now_ms)).await.ok()?.ok()?;
        // Otherwise the former leader has raised the level, and this one had not applied that.
        if now_ms.is_some() == knows_floor() {
            break;
        }
    }
    let machine = core.replica.read();
    if machine.token != token {
        return None;
    }
    let extra = Duration::from_millis(core.tuning.timing.election_max_ms);
    let mut deadlines = Deadlines::default();
    deadlines.update(machine.state.sessions_by_id(), Instant::now(), extra);
    *core.leader_sessions() = Some(LeaderSessions { token, deadlines });
    core.token_began.notify_waiters();
    Some(token)
}

/// Expires sessions until the leader token is over.
async fn expire(core: &Core, node: &RaftNode, token: LeaderToken) {
    loop {
        tokio::time::sleep(TICK).await;
        let Some(expired) = expired(core, token) else { return };
        if expired.is_empty() {
            continue;
        }
        log_losses(&core.replica.read().state, &expired);
        // Retried until it is decided: meanwhile the sessions can neither be extended nor reported
        // as ended.
        let expire = Proposal::Expire { token, sessions: expired };
        while let Err(failure) = core.propose(node, &expire).await {
            if let Failure::NotLeader { .. } | Failure::NotInitialised = failure {
                return;
            }
        }
    }
}

fn log_losses(state: &State, expired: &[SessionId]) {
    let in_use = state.sessions_in_use();
    for session in expired.iter().filter(|session| in_use.contains(session)) {
        let owner = state.sessions_by_id().get(session).map(|it| &it.owner);
        tracing::info!(%session, owner, "the session has expired");
    }
}

/// The expired sessions; `None` if another leader has begun a leader token.
fn expired(core: &Core, token: LeaderToken) -> Option<Vec<SessionId>> {
    let machine = core.replica.read();
    if machine.token != token {
        return None;
    }
    let mut leader_sessions = core.leader_sessions();
    let leader_sessions = leader_sessions.as_mut()?;
    let now = Instant::now();
    leader_sessions.deadlines.update(machine.state.sessions_by_id(), now, Duration::ZERO);
    Some(leader_sessions.deadlines.take_expired(now, BATCH))
}
