//! The state that the tasks and calls of a member share, and the way into the log.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use torus_base::Workers;
use torus_blockstore::{Epoch, PeerId};
use torus_raft::{Leader, Leadership, RaftNode, WriteError};
use uuid::Uuid;

use super::checks::Checks;
use super::machine::Applier;
use super::operator::OperatorRequest;
use super::repeats::Repeats;
use super::transport::SharedTransport;
use super::{MemberOptions, MemberState, Tuning};
use crate::codec;
use crate::machine::{LeaderToken, Proposal};
use crate::model::{
    Applied, AuditEntry, Command, FeatureLevel, Latency, NodeId, Outcome, Refusal, RequestId,
    Response, Revision, SessionId,
};
use crate::planted::{InjectedBug, is_planted};
use crate::replica::Replica;
use crate::rpc::admin::{Denied, Membership};
use crate::rpc::files::FileReport;
use crate::rpc::{Failure, WatchItems};
use crate::server::activity::ActivityTracker;
use crate::server::admission::Assessor;
use crate::server::deadlines::Deadlines;
use crate::service::Filter;

/// How long one attempt may take before the caller looks for another leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Core {
    pub(super) options: MemberOptions,
    pub(super) tuning: Tuning,
    pub(super) replica: Arc<Replica>,
    node: RwLock<Option<Arc<RaftNode>>>,
    transport: SharedTransport,
    state: watch::Sender<MemberState>,
    /// The addresses of the group's members.
    pub(super) addresses: watch::Sender<Vec<String>>,
    /// Whether a leader was reachable recently.
    pub(super) is_connected: watch::Sender<bool>,
    /// When this process first reached a majority.
    pub(super) first_contact: OnceLock<Instant>,
    /// Since when it has reached one without a break.
    pub(super) majority_since: Mutex<Option<Instant>>,
    /// If the folder was damaged at the start: the other members that it had.
    pub(super) former_members: OnceLock<Vec<String>>,
    /// Whether the group has removed this member.
    pub(super) is_removed: watch::Sender<bool>,
    pub(super) leader_sessions: Mutex<Option<LeaderSessions>>,
    /// Notified when `leader_sessions` is set.
    pub(super) token_began: Notify,
    /// The daemons that asked this one to let them join while it did not belong to a cluster, and
    /// when.
    pub(super) recent_joins: Mutex<BTreeMap<PeerId, Instant>>,
    pub(super) requests: mpsc::Sender<OperatorRequest>,
    /// Held while the group is changed, and while an admitted command is proposed.
    pub(super) change_lock: Semaphore,
    pub(super) assessor: Assessor,
    pub(super) checks: Checks,
    pub(super) repeats: Repeats,
    pub(super) activity: ActivityTracker,
    pub(super) commits: Mutex<Latency>,
    pub(super) log_filter: watch::Sender<String>,
    pub(super) workers: Workers,
    pub(super) files: Mutex<FileReport>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// What a leader knows about sessions.
pub(super) struct LeaderSessions {
    pub(super) token: LeaderToken,
    pub(super) deadlines: Deadlines,
}

impl Core {
    pub(super) fn new(
        options: MemberOptions,
        tuning: Tuning,
        requests: mpsc::Sender<OperatorRequest>,
    ) -> Self {
        let own = vec![options.address.clone()];
        let dial = tuning.dial.clone().for_member();
        Self {
            options,
            tuning: Tuning { dial, ..tuning },
            replica: Arc::new(Replica::default()),
            node: RwLock::default(),
            transport: SharedTransport::default(),
            state: watch::Sender::new(MemberState::WaitingForInit),
            addresses: watch::Sender::new(own),
            is_connected: watch::Sender::new(true),
            first_contact: OnceLock::new(),
            majority_since: Mutex::default(),
            former_members: OnceLock::new(),
            is_removed: watch::Sender::new(false),
            leader_sessions: Mutex::default(),
            token_began: Notify::new(),
            recent_joins: Mutex::default(),
            requests,
            change_lock: Semaphore::new(1),
            assessor: Assessor::default(),
            checks: Checks::default(),
            repeats: Repeats::default(),
            activity: ActivityTracker::new(),
            commits: Mutex::default(),
            log_filter: watch::Sender::default(),
            workers: Workers::default(),
            files: Mutex::default(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        }
    }

    pub(super) fn raft_options(&self) -> torus_raft::Options {
        let storage = self.tuning.storage.clone();
        torus_raft::Options {
            timing: self.tuning.timing,
            snapshot_after: self.tuning.snapshot_after,
            keep_entries: self.tuning.keep_entries,
            dial: self.tuning.dial.clone(),
            ..torus_raft::Options::on(storage, &self.options.dir, &self.options.address)
        }
    }

    /// The members to join. All daemons may have the same list, so the own address is left out.
    pub(super) fn targets(&self) -> Vec<String> {
        let former = self.former_members.get().into_iter().flatten();
        let former = former.filter(|address| !self.options.join.contains(address));
        let all = self.options.join.iter().chain(former);
        all.filter(|address| **address != self.options.address).cloned().collect()
    }

    pub(super) fn machine(&self) -> Applier {
        Applier { replica: Arc::clone(&self.replica), level: self.tuning.level }
    }

    pub(super) fn transport(&self) -> SharedTransport {
        self.transport.clone()
    }

    pub(super) fn members(&self) -> watch::Receiver<Vec<String>> {
        self.addresses.subscribe()
    }

    pub(super) fn state(&self) -> watch::Receiver<MemberState> {
        self.state.subscribe()
    }

    pub(super) fn set_state(&self, state: MemberState) {
        self.state.send_replace(state);
    }

    /// Notifies watchers only if the members have changed, because attempts to join are frequent.
    pub(super) fn set_joining(&self, targets: &[String]) {
        self.state.send_if_modified(|state| {
            let is_new = !matches!(state, MemberState::Joining { members } if members == targets);
            if is_new {
                *state = MemberState::Joining { members: targets.to_vec() };
            }
            is_new
        });
    }

    pub(super) fn node(&self) -> Option<Arc<RaftNode>> {
        self.node.read().clone()
    }

    /// The node, or the failure of a daemon without one. A daemon with a damaged folder belongs to a cluster, so nobody
    /// must be advised to create one.
    pub(super) fn member(&self) -> Result<Arc<RaftNode>, Failure> {
        let failure =
            || if self.is_damaged() { Failure::Unavailable } else { Failure::NotInitialised };
        self.node().ok_or_else(failure)
    }

    /// Whether it waits to replace its damaged folder.
    pub(super) fn is_damaged(&self) -> bool {
        self.former_members.get().is_some() && self.node().is_none()
    }

    pub(super) fn set_node(&self, node: RaftNode) -> Arc<RaftNode> {
        let node = Arc::new(node);
        self.transport.set(Some(node.transport()));
        *self.node.write() = Some(Arc::clone(&node));
        node
    }

    /// Handles a node that cannot be started: the member has failed.
    pub(super) fn fail(&self, err: torus_raft::Error) -> Denied {
        tracing::error!(error = %err, "the metadata member cannot be started");
        self.set_state(MemberState::Failed(Arc::new(err)));
        Failure::Unavailable.into()
    }

    /// Sets the state to running.
    pub(super) fn set_running(&self) {
        if let Some(node) = self.node() {
            let cluster = self.cluster(&node);
            let node = NodeId(node.identity().node);
            self.set_state(MemberState::Running { cluster, node });
        }
    }

    /// Maximum number of voters, as far as this member knows.
    pub(super) fn voters_max(&self) -> usize {
        usize::try_from(self.replica.read().state.group().voters_max).unwrap_or(usize::MAX)
    }

    pub(super) fn cluster(&self, node: &RaftNode) -> Uuid {
        Uuid::from_bytes(node.identity().cluster)
    }

    /// The membership of `id` in the group of `node`.
    pub(super) fn membership(&self, node: &RaftNode, id: NodeId) -> Membership {
        let group = Uuid::from_bytes(node.identity().group);
        Membership { cluster: self.cluster(node), group, node: id }
    }

    /// Cancels the tasks and the calls in progress.
    pub(super) async fn stop(&self) {
        self.stop.cancel();
        self.transport.set(None);
        self.tasks.close();
        self.tasks.wait().await;
    }

    pub(super) fn take_node(&self) -> Option<Arc<RaftNode>> {
        self.node.write().take()
    }

    /// Runs a task until the member stops.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move { stop.run_until_cancelled(task).await });
    }

    /// Runs a call, and cancels it if the member stops.
    pub(super) async fn unless_stopped<T, E: From<Failure>>(
        &self,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let result = self.stop.run_until_cancelled(call).await;
        result.unwrap_or_else(|| Err(Failure::Unavailable.into()))
    }

    /// Appends an entry to the log, if this member is the leader. There is no other way into the log.
    pub(super) async fn propose(
        &self,
        node: &RaftNode,
        proposal: &Proposal,
    ) -> Result<Response, Failure> {
        // Older members would stop at such an entry. The level never falls, so the check holds whoever leads.
        let admitted = proposal.check_level(self.replica.read().state.level());
        let is_unchecked =
            is_planted(InjectedBug::LevelUnchecked) && !node.leadership().borrow().is_self;
        if let Err(refusal) = admitted
            && !is_unchecked
        {
            return Ok(Err(refusal));
        }
        let began = Instant::now();
        let written = node.write(codec::encode(proposal), ATTEMPT_TIMEOUT).await;
        if written.is_ok() {
            self.commits.lock().record(began.elapsed());
        }
        match written {
            // `Applier` returns no other type.
            Ok(response) => response.downcast().map(|it| *it).map_err(|_| Failure::Unavailable),
            Err(WriteError::NotLeader { leader }) => Err(not_leader(node, leader)),
            Err(WriteError::TooLarge { .. }) => Ok(Err(Refusal::TOO_LARGE)),
            Err(_) => Err(Failure::Unavailable),
        }
    }

    pub(super) fn leader_sessions(&self) -> MutexGuard<'_, Option<LeaderSessions>> {
        self.leader_sessions.lock()
    }

    /// The node, once this member can take commands.
    pub(super) async fn ready_leader(&self) -> Result<Arc<RaftNode>, Failure> {
        let node = self.member()?;
        if !is_planted(InjectedBug::LevelUnchecked) {
            let waited = timeout(ATTEMPT_TIMEOUT, self.wait_for_leadership(&node)).await;
            waited.map_err(|_| Failure::Unavailable)??;
        }
        Ok(node)
    }

    pub(super) fn proposal(
        &self,
        request: RequestId,
        command: Command,
        audit: Option<AuditEntry>,
    ) -> Proposal {
        let audit = audit.filter(|_| self.replica.read().state.level() >= FeatureLevel(3));
        Proposal::Command { request, command, audit }
    }

    pub(super) async fn execute(
        &self,
        node: &RaftNode,
        proposal: &Proposal,
    ) -> Result<Response, Failure> {
        let mut response = self.propose(node, proposal).await?;
        if let Ok(Applied { outcome: Outcome::Epoch(epoch), .. }) = &mut response
            && is_planted(InjectedBug::TermAsEpoch)
        {
            *epoch = Epoch(node.status().term);
        }
        Ok(response)
    }

    /// Returns when this member can take commands: it leads, and has begun its leader token. Its state is then up to date.
    async fn wait_for_leadership(&self, node: &RaftNode) -> Result<(), Failure> {
        let mut leadership = node.leadership();
        loop {
            let began = self.token_began.notified();
            let Leadership { leader, is_self, .. } = leadership.borrow_and_update().clone();
            if leader.as_ref().is_none_or(|leader| leader.node != node.identity().node) {
                return Err(not_leader(node, leader));
            }
            if is_self && node.is_full() {
                return Err(Failure::NoSpace);
            }
            let own = self.leader_sessions().as_ref().map(|sessions| sessions.token);
            if is_self && own == Some(self.replica.read().token) {
                return Ok(());
            }
            tokio::select! {
                biased;
                changed = leadership.changed() => changed.map_err(|_| Failure::Unavailable)?,
                () = began => {}
            }
        }
    }

    /// The node, if this member is the leader.
    pub(super) fn leader(&self) -> Result<Arc<RaftNode>, Failure> {
        let node = self.member()?;
        let leadership = node.leadership().borrow().clone();
        if leadership.is_self { Ok(node) } else { Err(not_leader(&node, leadership.leader)) }
    }

    /// Returns those of the sessions that have ended.
    pub(super) async fn extend_sessions(
        &self,
        sessions: &[SessionId],
    ) -> Result<Vec<SessionId>, Failure> {
        let node = self.leader()?;
        // Confirms that there is no other leader that could be expiring the session.
        linearize(&node).await?;
        let machine = self.replica.read();
        let mut leader_sessions = self.leader_sessions();
        let Some(leader_sessions) = leader_sessions
            .as_mut()
            .filter(|leader_sessions| leader_sessions.token == machine.token)
        else {
            // Its leader token has not begun yet, or another leader's has.
            return Err(Failure::Unavailable);
        };
        let now = Instant::now();
        leader_sessions.deadlines.update(machine.state.sessions_by_id(), now, Duration::ZERO);
        leader_sessions.deadlines.keep_alive(sessions, now).ok_or(Failure::Unavailable)
    }

    pub(super) fn watch_items(&self, from: Option<Revision>, filter: Filter) -> WatchItems {
        let failed = |failure| stream::iter([Err(failure)]).boxed();
        let node = match self.member() {
            Ok(node) => node,
            Err(failure) => return failed(failure),
        };
        let mut is_connected = self.is_connected.subscribe();
        let stop = self.stop.clone();
        let stopped = stop.clone();
        let items = crate::server::watches::watch(&self.replica, from, filter, async move {
            // The state of this member may be out of date, so the client should watch another one.
            stop.run_until_cancelled(is_connected.wait_for(|is_connected| !is_connected)).await;
        });
        if from.is_some() {
            return items;
        }
        let ready = async move {
            match stopped.run_until_cancelled(linearize(&node)).await {
                Some(Ok(())) => items,
                Some(Err(_)) | None => failed(Failure::Unavailable),
            }
        };
        stream::once(ready).flatten().boxed()
    }
}

/// Waits until everything that was committed before the call is applied here.
pub(super) async fn linearize(node: &RaftNode) -> Result<(), Failure> {
    node.linearize(ATTEMPT_TIMEOUT).await.map_err(|_| Failure::Unavailable)
}

/// The failure that names the leader, unless that is this member, which is not ready yet.
pub(super) fn not_leader(node: &RaftNode, leader: Option<Leader>) -> Failure {
    let leader = leader.filter(|leader| leader.node != node.identity().node);
    Failure::NotLeader { leader: leader.map(|leader| leader.address) }
}
