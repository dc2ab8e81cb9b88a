//! Changes the members, the voters and the leader of the group.
//!
//! Every change names the membership that it is based on, so that two operators cannot overwrite
//! each other's changes.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::errors::{
    ChangeMembershipError, ClientWriteError, Fatal, PreconditionFailed, RaftError,
};
use openraft::{BasicNode, ChangeMembers, Instant, Precondition};

use super::{RaftNode, known_leader, leader_in};
use crate::config::{Metrics, TypeConfig};
use crate::error::{Leader, MemberError};
use crate::metrics::Watcher;
use crate::status::{self, Leadership};

/// How long a change may take. Committing it needs a round trip and a sync; the rest allows for an
/// election.
const TIMEOUT: Duration = Duration::from_secs(15);

type Changes = ChangeMembers<u64, BasicNode>;

impl RaftNode {
    /// Adds a member without a vote. Returns once the membership is committed; the member then
    /// receives the log, which `matched` in [`status`](Self::status) shows.
    pub async fn add_learner(
        &self,
        node: u64,
        address: impl Into<String>,
    ) -> Result<(), MemberError> {
        let address = address.into();
        let metrics = self.metrics();
        if let Some(known) = metrics.membership_config.get_node(&node) {
            return match known.addr == address {
                true => self.check_leader(&metrics),
                false => Err(MemberError::Taken { node, address: known.addr.clone() }),
            };
        }
        let member = BasicNode { addr: address };
        let change = Changes::AddNodes([(node, member)].into());
        self.change(&metrics, change, true).await
    }

    /// Uses `address` for connections to a member from now on. This needs no majority, and is not stored.
    pub fn redirect(&self, node: u64, address: String) {
        self.network.moved().insert(node, address);
    }

    /// Stores a new address of a member. openraft warns that `SetNodes` splits the group if the address is that of
    /// another node (`docs::cluster_control::dynamic_membership`). Here each request names its target, and others
    /// refuse it.
    pub async fn set_address(&self, node: u64, address: String) -> Result<(), MemberError> {
        let metrics = self.metrics();
        match metrics.membership_config.get_node(&node) {
            None => Err(MemberError::NotMember { node }),
            Some(known) if known.addr == address => self.check_leader(&metrics),
            Some(_) => {
                let change = Changes::SetNodes([(node, BasicNode { addr: address })].into());
                self.change(&metrics, change, true).await
            }
        }
    }

    /// Makes exactly these members the voters, in one change; the others become learners. This also
    /// finishes a change that a failed leader left incomplete.
    pub async fn set_voters(&self, voters: BTreeSet<u64>) -> Result<(), MemberError> {
        if voters.is_empty() {
            return Err(MemberError::NoVoter);
        }
        let mut metrics = self.metrics();
        let unknown = |node: &&u64| metrics.membership_config.get_node(node).is_none();
        if let Some(node) = voters.iter().find(unknown) {
            return Err(MemberError::NotMember { node: *node });
        }
        // openraft would add a third set of voters to an incomplete change. Earlier versions expect at most two.
        let configs = metrics.membership_config.membership().get_joint_config();
        if let [_, last] = configs.as_slice()
            && !configs.contains(&voters)
        {
            self.change(&metrics, Changes::ReplaceAllVoters(last.clone()), true).await?;
            metrics = self.metrics();
        }
        self.wake_learners(&voters).await;
        self.change(&metrics, Changes::ReplaceAllVoters(voters), true).await
    }

    /// Gets a recent answer from each learner among the future `voters`, if it can.
    ///
    /// The last answer of a learner may be older than the lease, as it is spared most heartbeats. Once it votes, the
    /// leader would seem to have lost its quorum, and would send nothing for seconds (openraft's `QuorumLossProbe`).
    async fn wake_learners(&self, voters: &BTreeSet<u64>) {
        let metrics = self.metrics();
        let learners = metrics.membership_config.membership().non_write_voter_ids();
        let learners: Vec<u64> = learners.filter(|node| voters.contains(node)).collect();
        if learners.is_empty() || !metrics.state.is_leader() {
            return;
        }
        self.network.learners().retain(|node| !learners.contains(node));
        let interval = Duration::from_millis(self.options.timing.heartbeat_ms);
        let have_answered = |now: &Metrics| {
            let sent = |node| now.heartbeat.as_ref()?.get(node).copied()?;
            learners.iter().all(|node| sent(node).is_some_and(|at| at.elapsed() < interval))
        };
        if self.raft.trigger().heartbeat().await.is_ok() {
            let mut now = Watcher::of(&self.raft);
            // The other voters may be enough for a quorum.
            drop(tokio::time::timeout(interval * 2, now.wait_for(have_answered)).await);
        }
    }

    /// Removes a member. The removed node is not notified: stop it afterwards, and never reuse its
    /// ID.
    ///
    /// A leader that is asked to remove itself transfers the leadership and returns
    /// [`MemberError::NotLeader`]: ask the new leader.
    pub async fn remove(&self, node: u64) -> Result<(), MemberError> {
        let mut metrics = self.metrics();
        // If a failed leader left a change incomplete, finish it first: the removal would also remove
        // the members that were to become learners.
        let configs = metrics.membership_config.membership().get_joint_config();
        if let [_, voters] = configs.as_slice() {
            self.set_voters(voters.clone()).await?;
            metrics = self.metrics();
        }
        let membership = &metrics.membership_config;
        if membership.get_node(&node).is_none() {
            return Err(MemberError::NotMember { node });
        }
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        if !voters.contains(&node) {
            return self.change(&metrics, Changes::RemoveNodes([node].into()), false).await;
        }
        if voters.len() == 1 {
            return Err(MemberError::NoVoter);
        }
        if node == self.identity.node && metrics.state.is_leader() {
            let leader = self.transfer_leader(None).await?;
            return Err(MemberError::NotLeader { leader: Some(leader) });
        }
        self.change(&metrics, Changes::RemoveVoters([node].into()), false).await
    }

    /// Transfers the leadership, to the voter with the longest log if `to` is `None`. Returns the
    /// new leader once there is one.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<Leader, MemberError> {
        let metrics = self.metrics();
        self.check_leader(&metrics)?;
        let to = match to {
            None => successor(&metrics).ok_or(MemberError::NoSuccessor)?,
            Some(node) if node == self.identity.node => {
                return Ok(Leader { node, address: self.options.address.clone() });
            }
            Some(node) if metrics.membership_config.voter_ids().any(|voter| voter == node) => node,
            Some(node) => return Err(MemberError::NotMember { node }),
        };
        self.raft.trigger().transfer_leader(to).await.map_err(|_| MemberError::Stopped)?;
        let own = self.identity.node;
        let mut now = Watcher::of(&self.raft);
        // If the other member cannot lead, this one may be elected again.
        let is_over = |now: &Metrics| {
            now.current_leader
                .is_some_and(|to| to != own || now.current_term > metrics.current_term)
        };
        match tokio::time::timeout(TIMEOUT, now.wait_for(is_over)).await {
            Ok(Some(now)) if now.current_leader == Some(own) => Err(MemberError::Unknown),
            Ok(Some(now)) => status::leader(&now).ok_or(MemberError::Unknown),
            Ok(None) => Err(MemberError::Stopped),
            Err(_) => Err(MemberError::Unknown),
        }
    }

    fn check_leader(&self, metrics: &Metrics) -> Result<(), MemberError> {
        if metrics.state.is_leader() {
            return Ok(());
        }
        Err(MemberError::NotLeader { leader: known_leader(&self.raft) })
    }

    /// Proposes a change on top of the membership in `metrics`; returns once it is committed. A change of
    /// the voters is no longer joint then. openraft skips the joint step if all old and new majorities overlap.
    async fn change(
        &self,
        metrics: &Metrics,
        change: Changes,
        retain: bool,
    ) -> Result<(), MemberError> {
        let last_membership_log_id = *metrics.membership_config.log_id();
        let guard = [Precondition::LastMembershipLogId { last_membership_log_id }];
        let change = async {
            // openraft refuses a change until the leader has committed an entry of its own.
            let is_ready = |now: &Metrics| !now.state.is_leader() || Leadership::of(now).is_self;
            Watcher::of(&self.raft).wait_for(is_ready).await;
            self.raft.change_membership_if(change, retain, guard).await
        };
        match tokio::time::timeout(TIMEOUT, change).await {
            Ok(Ok(done)) => {
                // openraft answers before it publishes its metrics, on which the next change builds.
                let shows_it = |now: &Metrics| now.last_applied >= Some(done.log_id);
                let shown = Watcher::of(&self.raft).wait_for(shows_it).await;
                shown.map(drop).ok_or(MemberError::Stopped)
            }
            Ok(Err(err)) => Err(member_error(err)),
            Err(_) => Err(MemberError::Unknown),
        }
    }
}

/// The other voter with the longest log.
pub(super) fn successor(metrics: &Metrics) -> Option<u64> {
    let replication = metrics.replication.as_ref()?;
    metrics
        .membership_config
        .voter_ids()
        .filter(|voter| *voter != metrics.id)
        .max_by_key(|voter| replication.get(voter).copied().flatten())
}

fn member_error(err: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> MemberError {
    match err {
        RaftError::Fatal(Fatal::StorageError(_) | Fatal::Panicked | Fatal::Stopped) => {
            MemberError::Stopped
        }
        RaftError::APIError(err) => match err {
            ClientWriteError::ForwardToLeader(to) => {
                MemberError::NotLeader { leader: leader_in(to) }
            }
            ClientWriteError::LogEntryDiscarded(_) => MemberError::Unknown,
            ClientWriteError::PreconditionFailed(
                PreconditionFailed::LastMembershipLogIdMismatch { .. },
            ) => MemberError::Changed,
            ClientWriteError::PreconditionFailed(_) => MemberError::Unknown,
            ClientWriteError::ChangeMembershipError(err) => match err {
                ChangeMembershipError::EmptyMembership(_) => MemberError::NoVoter,
                ChangeMembershipError::LearnerNotFound(missing) => {
                    MemberError::NotMember { node: missing.node_id }
                }
                _ => MemberError::InProgress,
            },
        },
    }
}
