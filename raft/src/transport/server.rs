//! Handles the requests of the other members.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::{LinearizerOption, ReadPolicy};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::connection::{Connection, IDLE_TIMEOUT};
use super::{Network, VoteDelay};
use crate::apply::Raft;
use crate::config::{Entry, LogId, SnapshotMeta, TypeConfig, Vote, heartbeat};
use crate::digest::Digests;
use crate::divergence::yields;
use crate::error::DecodeError;
use crate::identity::Identity;
use crate::log::{Excerpt, LogStore};
use crate::metrics::Watcher;
use crate::snapshot::{SnapshotFile, SnapshotStore, TempFile, read_meta};
use crate::space::Space;
use crate::wire::proto::Refusal;
use crate::wire::proto::refusal::Reason;
use crate::wire::proto::request::Call;
use crate::wire::proto::response::{Conflict, Done, Outcome, Voted};
use crate::wire::{self, proto, required};

/// A snapshot transfer is aborted after this time without data.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of an append. After this time the leader has given up on it.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// Upper limit for the time that a member asks the leader to spend on confirming a read.
const READ_TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// Serves the [connections](super::demux()) of other members to one node.
#[derive(Clone)]
pub struct Transport(Arc<Handler>);

impl Transport {
    pub(crate) fn new(handler: Handler) -> Self {
        Self(Arc::new(handler))
    }

    /// Handles the requests of a connection until it is closed.
    pub(super) async fn serve(self, connection: Connection) {
        if let Err(error) = self.0.serve(connection).await {
            tracing::debug!(%error, "the connection of a member failed");
        }
    }
}

pub(crate) struct Handler {
    pub(crate) vote_delay: Arc<VoteDelay>,
    pub(crate) identity: Identity,
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) network: Network,
    pub(crate) digests: Digests,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) space: Arc<Space>,
    pub(crate) snapshot_size_max: u64,
    /// One snapshot at a time, because each may take all free space of the disk.
    pub(crate) receiving: Semaphore,
}

impl Handler {
    async fn serve(&self, mut connection: Connection) -> io::Result<()> {
        let mut is_examined = false;
        while let Ok(request) = timeout(IDLE_TIMEOUT, connection.receive()).await {
            let Some(request) = request? else { break };
            let outcome = self.handle(request, &mut connection, is_examined).await;
            let outcome = outcome.unwrap_or_else(Outcome::Refusal);
            is_examined = matches!(outcome, Outcome::Excerpt(_) | Outcome::Digest(_));
            let is_over = matches!(&outcome, Outcome::Refusal(it) if it.reason() == Reason::Closed);
            connection.send(&proto::Response { outcome: Some(outcome) }).await?;
            if is_over {
                break;
            }
        }
        Ok(())
    }

    /// Handles one request. `is_examined` says that the last response on this connection was an excerpt or a digest.
    async fn handle(
        &self,
        request: proto::Request,
        connection: &mut Connection,
        is_examined: bool,
    ) -> Result<Outcome, Refusal> {
        if request.group.as_ref() != self.identity.group {
            return Err(refusal(Reason::OtherNode, "this node belongs to another group"));
        }
        let own = self.identity.node;
        let target = request.target;
        if target != own {
            let text = format!("this is node {own}, not node {target}");
            return Err(refusal(Reason::OtherNode, text));
        }
        let call = required(request.call, "call")?;
        let elects = matches!(call, Call::Vote(_) | Call::PreVote(_) | Call::TransferLeader(_));
        if elects && self.log.lacks_lost() {
            return Err(refusal(Reason::Unavailable, "this node has to get lost entries first"));
        }
        if let Call::Vote(request) | Call::PreVote(request) = &call
            && !request.leadership_transfer
            && let own = Watcher::of(&self.raft).now().last_log_index
            && self.vote_delay.refuses(request.last.map(|id| id.index), own)
        {
            return Err(refusal(Reason::Unavailable, "this node has just started, and is behind"));
        }
        match call {
            Call::Append(append) => {
                timeout(APPEND_TIMEOUT, self.append(append)).await.map_err(closed)?
            }
            Call::Vote(request) => self.vote(request).await,
            Call::PreVote(request) => {
                self.voted(self.raft.pre_vote(vote_request(request)?).await.map_err(closed)?).await
            }
            Call::TransferLeader(transfer) => {
                let from = leader_vote(transfer.from)?;
                let last = transfer.last.map(LogId::from);
                let request = TransferLeaderRequest::new(from, transfer.to, last);
                match self.raft.handle_transfer_leader(request).await.map_err(closed)? {
                    Ok(()) => Ok(Outcome::Done(Done {})),
                    Err(error) => Err(refusal(Reason::Unavailable, error)),
                }
            }
            Call::ReadIndex(timeout_ms) => self.read_index(request.from, timeout_ms).await,
            Call::Snapshot(start) => self.receive_snapshot(start, connection).await,
            Call::Readmission(readmission) => self.readmit(readmission).await,
            Call::Excerpt(_) => Ok(Outcome::Excerpt(self.excerpt().await?)),
            Call::Digest(index) => {
                let digest = self.digests.at(index).await.map(Outcome::Digest);
                digest.ok_or_else(|| refusal(Reason::Unavailable, "this node is at another entry"))
            }
            Call::Discard(discard) if is_examined => self.discard(discard).await,
            // Without a preceding comparison, the request may be meant for an earlier process.
            Call::Discard(_) => Err(invalid("discard")),
        }
    }

    async fn discard(&self, discard: proto::Discard) -> Result<Outcome, Refusal> {
        if !yields(&Watcher::of(&self.raft).now().membership_config, &discard) {
            return Err(refusal(Reason::Unavailable, "this node knows other voters"));
        }
        let divergence = required(discard.divergence, "divergence")?;
        self.log.set_diverged(divergence).await.map_err(closed)?;
        Ok(Outcome::Done(Done {}))
    }

    async fn excerpt(&self) -> Result<proto::Excerpt, Refusal> {
        Excerpt::of(&self.log).await.map(Into::into).map_err(closed)
    }

    async fn vote(&self, request: proto::VoteRequest) -> Result<Outcome, Refusal> {
        let is_transfer = request.leadership_transfer;
        let mut request = vote_request(request)?;
        if is_transfer {
            // openraft ignores the lease only for a transfer from the leader that this node follows, and the
            // request does not name the leader. A late transfer may thus depose a newer leader of the same term.
            // That is safe, because no read relies on a lease.
            let own = self.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(closed)?;
            request.leadership_transfer_from = Some(own);
        }
        self.voted(self.raft.vote(request).await.map_err(closed)?).await
    }

    async fn voted(&self, reply: VoteResponse<TypeConfig>) -> Result<Outcome, Refusal> {
        let vote = Some(reply.vote.into());
        let last = reply.last_log_id.map(Into::into);
        let excerpt = if reply.vote_granted { Some(self.excerpt().await?) } else { None };
        Ok(Outcome::Voted(Voted { vote, granted: reply.vote_granted, last, excerpt }))
    }

    /// Returns the read index, only to followers: a diverged member would mistake its state for that at the index.
    async fn read_index(&self, from: u64, timeout_ms: u64) -> Result<Outcome, Refusal> {
        let limit = Duration::from_millis(timeout_ms).min(READ_TIMEOUT_MAX);
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(limit);
        let linearizer = self.raft.get_read_linearizer(option).await;
        let linearizer = linearizer.map_err(|error| refusal(Reason::Unavailable, error))?;
        let id = *linearizer.read_log_id().log_id();
        if from != 0 && !self.network.confirmed().follows(from, id.leader_id) {
            return Err(refusal(Reason::Unavailable, "the member has confirmed no entry yet"));
        }
        Ok(Outcome::ReadIndex(id.index))
    }

    /// Handles the leader's notice that this node has lost entries. The node does not vote until it has them again.
    async fn readmit(&self, request: proto::Readmission) -> Result<Outcome, Refusal> {
        let vote = leader_vote(request.vote)?;
        let end = LogId::from(required(request.end, "end")?);
        if !is_valid_id(&end) {
            return Err(invalid("end"));
        }
        // The leader repeats this while it has to wait for other voters.
        if !self.log.lacks_lost() {
            self.log.set_lost(end).await.map_err(closed)?;
            tracing::warn!(
                "this node has lost a part of its metadata, as if its disk was restored from an older copy; \
                 it gets everything from the leader again, and does not vote until then; that needs all \
                 other voters, so see 'torusctl status' if it takes long"
            );
        }
        match self.raft.append_entries(heartbeat(vote)).await.map_err(closed)? {
            Err(AppendError::HigherVote(vote)) => Ok(Outcome::Vote(vote.into())),
            _ => Ok(Outcome::Done(Done {})),
        }
    }

    async fn append(&self, request: proto::Append) -> Result<Outcome, Refusal> {
        let request = append_request(request)?;
        // Heartbeats are still accepted, so that no election starts.
        if !request.entries.is_empty() && self.space.is_exhausted() {
            return Err(refusal(Reason::Unavailable, "the disk of the log is full"));
        }
        Ok(match self.raft.append_entries(request).await.map_err(closed)? {
            Ok(_) => {
                self.vote_delay.end();
                Outcome::Done(Done {})
            }
            Err(AppendError::Conflict { .. }) => Outcome::Conflict(Conflict {}),
            Err(AppendError::HigherVote(vote)) => Outcome::Vote(vote.into()),
        })
    }

    async fn receive_snapshot(
        &self,
        start: proto::Snapshot,
        connection: &mut Connection,
    ) -> Result<Outcome, Refusal> {
        let vote = leader_vote(start.vote)?;
        let size = start.size;
        let _permit = self
            .receiving
            .try_acquire()
            .map_err(|_| refusal(Reason::Unavailable, "another snapshot is being received"))?;
        if size > self.snapshot_size_max {
            let text = format!("{size} bytes exceed the limit of {}", self.snapshot_size_max);
            return Err(refusal(Reason::Unavailable, text));
        }
        if !self.space.has_room(size) {
            let text = format!("the disk of the log has no room for a snapshot of {size} bytes");
            return Err(refusal(Reason::Unavailable, text));
        }
        let accepted = proto::Response { outcome: Some(Outcome::Done(Done {})) };
        connection.send(&accepted).await.map_err(closed)?;
        let (file, temp) = self.receive_file(size, connection).await?;
        let (file, meta) = self.check(file).await?;
        let snapshot = Snapshot { meta, snapshot: SnapshotFile { file, temp: Some(temp) } };
        let reply = self.raft.install_full_snapshot(vote, snapshot).await.map_err(closed)?;
        Ok(Outcome::Vote(reply.vote.into()))
    }

    async fn receive_file(
        &self,
        size: u64,
        connection: &mut Connection,
    ) -> Result<(File, TempFile), Refusal> {
        let (file, temp) = self.snapshots.create_temp().map_err(closed)?;
        let file = Arc::new(file);
        let mut missing = size;
        while missing > 0 {
            let chunk = timeout(CHUNK_TIMEOUT, connection.receive::<proto::Chunk>()).await;
            let Some(proto::Chunk { data }) = chunk.map_err(closed)?.map_err(closed)? else {
                return Err(closed(format!("{missing} bytes of the snapshot are missing")));
            };
            let rest = missing.checked_sub(data.len() as u64);
            missing = rest.ok_or_else(|| closed("more bytes than announced"))?;
            let to = Arc::clone(&file);
            let write = move || (&*to).write_all(&data);
            self.snapshots.blocking().run(write).await.map_err(closed)?.map_err(closed)?;
        }
        Ok((Arc::into_inner(file).ok_or_else(|| closed("the file is in use"))?, temp))
    }

    /// Verifies a received file completely.
    async fn check(&self, file: File) -> Result<(File, SnapshotMeta), Refusal> {
        let group = self.identity.group;
        let read = move || read_meta(&file, group).map(|meta| (file, meta));
        let (file, meta) =
            self.snapshots.blocking().run(read).await.map_err(closed)?.map_err(|err| {
                refusal(Reason::Invalid, format!("the received snapshot is damaged: {err}"))
            })?;
        if meta.last_log_id.is_none() {
            return Err(refusal(Reason::Invalid, "the snapshot is of an empty log"));
        }
        Ok((file, meta))
    }
}

fn refusal(reason: Reason, text: impl Display) -> Refusal {
    Refusal { reason: reason.into(), text: text.to_string() }
}

/// A refusal that also closes the connection: the node has stopped and may have been restarted, or
/// the rest of a snapshot would be mistaken for requests.
fn closed(text: impl Display) -> Refusal {
    refusal(Reason::Closed, text)
}

impl From<DecodeError> for Refusal {
    fn from(error: DecodeError) -> Self {
        refusal(Reason::Invalid, error)
    }
}

fn invalid(field: &'static str) -> Refusal {
    DecodeError::Invalid { field }.into()
}

/// Checks the vote that comes with entries and snapshots. It must be that of a leader; openraft
/// does not check this.
fn leader_vote(vote: Option<proto::Vote>) -> Result<Vote, Refusal> {
    let vote = Vote::from(required(vote, "vote")?);
    if vote.committed && is_valid_vote(&vote) { Ok(vote) } else { Err(invalid("vote")) }
}

/// Upper limit of terms and indexes. Real ones never reach it, and arithmetic on larger numbers
/// could overflow and end the process.
const NUMBER_LIMIT: u64 = u64::MAX / 2;

fn is_valid_vote(vote: &Vote) -> bool {
    vote.leader_id.term < NUMBER_LIMIT
}

fn is_valid_id(id: &LogId) -> bool {
    id.index < NUMBER_LIMIT && id.leader_id.term < NUMBER_LIMIT
}

fn vote_request(request: proto::VoteRequest) -> Result<VoteRequest<TypeConfig>, Refusal> {
    let vote = Vote::from(required(request.vote, "vote")?);
    let last = request.last.map(LogId::from);
    // The vote of a candidate is never committed. openraft would accept a committed one as the
    // leader's, without an election.
    if vote.committed || !is_valid_vote(&vote) || !last.as_ref().is_none_or(is_valid_id) {
        return Err(invalid("vote"));
    }
    Ok(VoteRequest::new(vote, last))
}

fn append_request(request: proto::Append) -> Result<AppendEntriesRequest<TypeConfig>, Refusal> {
    let vote = leader_vote(request.vote)?;
    let prev_log_id = request.previous.map(LogId::from);
    let committed = request.committed.map(LogId::from);
    if ![&prev_log_id, &committed].into_iter().flatten().all(is_valid_id) {
        return Err(invalid("previous"));
    }
    let entries = request.entries.into_iter().map(wire::entry);
    let entries: Vec<Entry> = entries.collect::<Result<_, _>>()?;
    let first = prev_log_id.map_or(0, |id| id.index + 1);
    if !entries.iter().zip(first..).all(|(entry, index)| entry.log_id.index == index) {
        return Err(invalid("entries"));
    }
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit: committed })
}
