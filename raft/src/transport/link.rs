//! Sends requests to one other member, each with a deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::RPCTypes;
use openraft::errors::{NetworkError, RPCError, Timeout, Unreachable};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use torus_dial::Dial;

use super::confirmed::Confirmed;
use super::connection::Connection;
use crate::config::{LeaderId, TypeConfig, Vote};
use crate::error::DecodeError;
use crate::identity::Identity;
use crate::log::LogStore;
use crate::storage::Blocking;
use crate::wire::proto::refusal::Reason;
use crate::wire::proto::request::Call;
use crate::wire::proto::response::Outcome;
use crate::wire::{proto, required};

pub(super) type RpcError = RPCError<TypeConfig>;

/// A member is late if it has answered no heartbeat in time for this long.
const LATE: Duration = Duration::from_secs(3);
/// Longer than the pause between two rounds of an election.
const ELECTION_PAUSE: Duration = Duration::from_secs(3);

type Connecting = AbortOnDropHandle<io::Result<Connection>>;

/// The connection that one vote request keeps for the next. openraft makes a new link for each
/// request, and connecting to a distant voter takes longer than a request may.
struct Kept {
    since: Instant,
    connection: Option<Connection>,
    connecting: Option<Connecting>,
}

/// Makes the links of one node.
#[derive(Clone)]
pub(crate) struct Network {
    from: Identity,
    pub(super) blocking: Blocking,
    dial: Dial,
    rejected: Arc<AtomicBool>,
    confirmed: Arc<Confirmed>,
    /// New addresses of members. They override those that the links were made with.
    moved: Arc<Mutex<BTreeMap<u64, String>>>,
    learners: Arc<Mutex<BTreeSet<u64>>>,
    /// When each member last answered a heartbeat in time.
    heartbeats: Arc<Mutex<BTreeMap<u64, Instant>>>,
    /// The connections kept between vote requests, by member and address.
    elections: Arc<Mutex<BTreeMap<(u64, String), Kept>>>,
    /// The log of the node, which says whether it may ask for votes, and where it reports members of another history.
    pub(super) voter: Option<(LogStore, mpsc::Sender<Fork>)>,
}

impl Network {
    pub(crate) fn new(from: Identity, dial: Dial, blocking: Blocking) -> Self {
        let (rejected, confirmed, moved, learners, heartbeats, elections) = Default::default();
        Self {
            from,
            blocking,
            dial,
            rejected,
            confirmed,
            moved,
            learners,
            heartbeats,
            elections,
            voter: None,
        }
    }

    /// As [`new`](Self::new), for a node that stands for election if its log allows it.
    pub(crate) fn for_voter(self, log: LogStore, forks: mpsc::Sender<Fork>) -> Self {
        Self { voter: Some((log, forks)), ..self }
    }

    /// What the followers have confirmed.
    pub(crate) fn confirmed(&self) -> &Confirmed {
        &self.confirmed
    }

    /// Whether the node must not be elected.
    pub(crate) fn abstains(&self) -> bool {
        self.voter.as_ref().is_some_and(|(log, _)| log.lacks_lost())
    }

    /// Whether, since the last call, a member at the expected address had another ID or belonged to
    /// another group.
    pub(crate) fn take_rejected(&self) -> bool {
        self.rejected.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn moved(&self) -> MutexGuard<'_, BTreeMap<u64, String>> {
        self.moved.lock()
    }

    /// The members that certainly do not vote.
    pub(crate) fn learners(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.learners.lock()
    }

    pub(super) fn heartbeat_answered(&self, member: u64) {
        self.heartbeats.lock().insert(member, Instant::now());
    }

    /// Whether a member has answered no heartbeat in time for [`LATE`]. Only the leader knows this.
    pub(crate) fn is_late(&self, member: u64) -> bool {
        self.heartbeats.lock().get(&member).is_some_and(|last| last.elapsed() > LATE)
    }

    pub(crate) fn link(&self, target: u64, address: &str) -> Link {
        let network = self.clone();
        let address = address.to_owned();
        Link { network, target, address, connection: None, connecting: None, last_heartbeat: None }
    }
}

/// A connection to one other member, which is made when it is needed. openraft uses separate links
/// for appends, heartbeats, votes and snapshots, so they do not wait for each other.
pub(crate) struct Link {
    pub(super) network: Network,
    pub(crate) target: u64,
    address: String,
    /// `None` before the first request, and while a request has no response.
    pub(super) connection: Option<Connection>,
    /// When the last heartbeat was sent. `None` unless this is a link for heartbeats.
    pub(super) last_heartbeat: Option<Instant>,
    /// A connection attempt in progress.
    connecting: Option<Connecting>,
}

/// A member that has committed entries which `leader` lacks, with the connection on which it has shown them.
pub(crate) struct Fork {
    pub(crate) link: Link,
    pub(crate) leader: LeaderId,
    /// The newest vote of the member.
    pub(crate) vote: Option<Vote>,
}

impl Link {
    /// Changes to another member, unless this is already the link to it.
    pub(crate) fn redirect(&mut self, target: u64, address: &str) {
        if self.target != target || self.address != address {
            *self = self.network.link(target, address);
        }
    }

    pub(super) fn resume_election(&mut self) {
        let mut all = self.network.elections.lock();
        all.retain(|_, kept| kept.since.elapsed() < ELECTION_PAUSE);
        if let Some(kept) = all.remove(&(self.target, self.address.clone())) {
            self.connection = kept.connection;
            self.connecting = kept.connecting;
        }
    }

    pub(super) fn keep_for_election(&mut self) {
        let connection = self.connection.take();
        let connecting = self.connecting.take();
        let kept = Kept { since: Instant::now(), connection, connecting };
        self.network.elections.lock().insert((self.target, self.address.clone()), kept);
    }

    pub(super) fn request(&self, call: Call) -> proto::Request {
        let Identity { group, node: from, .. } = self.network.from;
        proto::Request { group: group.to_vec().into(), target: self.target, from, call: Some(call) }
    }

    /// Sends over the kept connection, or over a new one.
    pub(super) async fn send(
        &mut self,
        kept: Option<Connection>,
        request: &proto::Request,
    ) -> io::Result<Connection> {
        let mut connection = match kept.filter(Connection::is_usable) {
            Some(connection) => connection,
            None => self.connect(leader_vote(request)).await?,
        };
        connection.send(request).await?;
        Ok(connection)
    }

    /// Opens a connection. An attempt that takes longer than a request may take continues for the
    /// next request. `vote` is that of this node, if it connects as the leader.
    async fn connect(&mut self, vote: Option<Vote>) -> io::Result<Connection> {
        if let Some(new) =
            self.network.moved().get(&self.target).filter(|new| **new != self.address)
        {
            self.address = new.clone();
            self.connecting = None;
        }
        let connecting = self.connecting.get_or_insert_with(|| {
            let link = self.network.link(self.target, &self.address);
            AbortOnDropHandle::new(tokio::spawn(async move {
                let connection = Connection::open(&link.network.dial, &link.address).await?;
                match vote.filter(|_| link.network.voter.is_some()) {
                    Some(vote) => link.admit(connection, vote).await,
                    None => Ok(connection),
                }
            }))
        });
        let connection = connecting.await.map_err(io::Error::other);
        self.connecting = None;
        connection?
    }

    /// Sends a request and waits for the response, at most `limit`.
    pub(super) async fn call(
        &mut self,
        action: RPCTypes,
        limit: Duration,
        call: Call,
    ) -> Result<Outcome, RpcError> {
        let deadline = Instant::now() + limit;
        // A member that was restarted has closed the connection. The request must not fail for that.
        let kept = self.connection.take().and_then(Connection::unless_closed);
        let sent = timeout_at(deadline, self.send(kept, &self.request(call))).await;
        let mut connection = self.in_time(action, limit, sent)?;
        let response = timeout_at(deadline, connection.response()).await;
        let response = self.in_time(action, limit, response)?;
        self.connection = Some(connection);
        self.outcome(response)
    }

    /// Converts the result of an operation with the timeout `limit` to an RPC result.
    pub(super) fn in_time<T>(
        &self,
        action: RPCTypes,
        limit: Duration,
        result: Result<io::Result<T>, Elapsed>,
    ) -> Result<T, RpcError> {
        match result {
            Ok(result) => result.map_err(|error| self.unreachable(&error.to_string())),
            Err(_) => Err(self.timeout(action, limit)),
        }
    }

    pub(super) fn timeout(&self, action: RPCTypes, timeout: Duration) -> RpcError {
        let id = self.network.from.node;
        let target = self.target;
        Timeout { action, id, target, timeout }.into()
    }

    /// An `Unreachable` error. openraft pauses after it, whereas it retries at once after a `Network` error.
    pub(super) fn unreachable(&self, text: &str) -> RpcError {
        let text = format!("node {} at {}: {text}", self.target, self.address);
        RPCError::Unreachable(Unreachable::from_string(text))
    }

    pub(super) fn outcome(&self, response: proto::Response) -> Result<Outcome, RpcError> {
        let outcome = required(response.outcome, "outcome").map_err(|err| invalid(&err))?;
        let Outcome::Refusal(refusal) = outcome else { return Ok(outcome) };
        match refusal.reason() {
            Reason::Invalid => {
                let text = format!("node {}: {}", self.target, refusal.text);
                return Err(RPCError::Network(NetworkError::from_string(text)));
            }
            Reason::OtherNode => self.network.rejected.store(true, Ordering::Relaxed),
            Reason::Unavailable | Reason::Closed => {}
        }
        Err(self.unreachable(&refusal.text))
    }

    /// Asks the leader for the read index: the entry that must be applied before a read. `None` if
    /// it is not the leader or does not answer; another attempt may succeed.
    pub(crate) async fn read_index(&mut self, limit: Duration) -> Option<u64> {
        let limit_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        match self.call(RPCTypes::AppendEntries, limit, Call::ReadIndex(limit_ms)).await {
            Ok(Outcome::ReadIndex(index)) => Some(index),
            Ok(_) => None,
            Err(error) => {
                tracing::debug!(%error, "cannot get the read index");
                None
            }
        }
    }
}

/// The vote of a request that replicates the log.
fn leader_vote(request: &proto::Request) -> Option<Vote> {
    match &request.call {
        Some(
            Call::Append(proto::Append { vote, .. }) | Call::Snapshot(proto::Snapshot { vote, .. }),
        ) => vote.map(Into::into),
        _ => None,
    }
}

fn invalid(err: &DecodeError) -> RpcError {
    RPCError::Network(NetworkError::new(err))
}

/// The error for a response to another kind of request.
pub(super) fn unexpected() -> RpcError {
    invalid(&DecodeError::Invalid { field: "outcome" })
}
