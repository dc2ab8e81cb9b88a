//! openraft's network, on the links to the other members.

use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{self, BoxFuture};
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use tokio::time::{Instant, timeout};

use super::appends::AppendResult;
use super::link::{Link, Network, RpcError, unexpected};
use crate::config::{LeaderId, LogId, TypeConfig, Vote};
use crate::log::Comparison;
use crate::snapshot::SnapshotFile;
use crate::wire::proto;
use crate::wire::proto::request::Call;
use crate::wire::proto::response::Outcome;

const CHUNK_SIZE: u64 = 512 << 10;

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Link {
        self.link(target, &node.addr)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> Link {
        let mut link = self.link(target, &node.addr);
        link.last_heartbeat = Some(Instant::now());
        self.heartbeat_answered(target);
        link
    }
}

impl Link {
    async fn request_vote(
        &mut self,
        call: fn(proto::VoteRequest) -> Call,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        if self.network.abstains() {
            return Err(self.unreachable("this node has to get lost entries first"));
        }
        let candidate = request.vote.leader_id;
        let request = proto::VoteRequest {
            vote: Some(request.vote.into()),
            last: request.last_log_id.map(Into::into),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        };
        self.resume_election();
        let outcome = self.call(RPCTypes::Vote, option.soft_ttl(), call(request)).await;
        self.keep_for_election();
        match outcome? {
            Outcome::Voted(proto::response::Voted { vote: Some(vote), granted, last, excerpt }) => {
                if let Some(excerpt) = excerpt
                    && !matches!(
                        self.network.compare(excerpt, candidate).await,
                        Ok(Comparison::Compatible | Comparison::FalseTail(_))
                    )
                {
                    return Err(self.unreachable("it has changes that this node does not know"));
                }
                let vote = VoteOf::<TypeConfig>::from(vote);
                Ok(VoteResponse::new(vote, last.map(LogId::from), granted))
            }
            _ => Err(unexpected()),
        }
    }

    /// The newest vote that the member has given; `None` if it does not answer. `own` is this node as
    /// the leader.
    pub(crate) async fn vote(
        &mut self,
        own: LeaderId,
        last: Option<LogId>,
        limit: Duration,
    ) -> Option<Vote> {
        // A pre-vote changes nothing at the receiver, and its response contains the receiver's vote.
        let call = Call::PreVote(proto::VoteRequest {
            vote: Some(Vote::new(own.term, own.node_id).into()),
            last: last.map(Into::into),
            leadership_transfer: false,
        });
        match self.call(RPCTypes::Vote, limit, call).await {
            Ok(Outcome::Voted(proto::response::Voted { vote, .. })) => vote.map(Into::into),
            Ok(_) | Err(_) => None,
        }
    }

    /// Tells a member that it has lost entries before `end`. Returns whether it follows `own`, and does
    /// not vote until it has them again.
    pub(crate) async fn readmit(&mut self, own: LeaderId, end: LogId, limit: Duration) -> bool {
        let vote = Some(Vote::new_committed(own.term, own.node_id).into());
        let call = Call::Readmission(proto::Readmission { vote, end: Some(end.into()) });
        matches!(self.call(RPCTypes::Vote, limit, call).await, Ok(Outcome::Done(_)))
    }

    /// Converts a member's `vote` so that `leader` steps down if the vote is newer.
    pub(super) fn deposing(&self, leader: LeaderId, vote: Vote) -> Vote {
        // This node was restored, and has forgotten that it asked for this vote. openraft steps down only for the vote
        // of another node (`VoteHandler::update_internal_server_state`), so it would neither lead nor let others.
        if vote.leader_id > leader && vote.leader_id.node_id == leader.node_id {
            return Vote::new(vote.leader_id.term.saturating_add(1), self.target);
        }
        vote
    }

    /// Sends a snapshot file. Each chunk may take `limit`, and so may the installation.
    async fn send_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        file: File,
        limit: Duration,
    ) -> Result<SnapshotResponse<TypeConfig>, RpcError> {
        let action = RPCTypes::InstallSnapshot;
        let file_error = |err: io::Error| RPCError::Network(NetworkError::new(&err));
        let size = file.metadata().map_err(file_error)?.len();
        let start = proto::Snapshot { vote: Some(vote.into()), size };
        self.call(action, limit, Call::Snapshot(start)).await?;
        let mut connection = self.connection.take().ok_or_else(unexpected)?;
        let file = Arc::new(file);
        for _ in 0..size.div_ceil(CHUNK_SIZE) {
            let from = Arc::clone(&file);
            let chunk = self.network.blocking.run(move || read_chunk(&from)).await;
            let data = chunk.map_err(io::Error::other).flatten().map_err(file_error)?.into();
            let sent = timeout(limit, connection.send(&proto::Chunk { data })).await;
            self.in_time(action, limit, sent)?;
        }
        let response = timeout(limit, connection.response()).await;
        match self.outcome(self.in_time(action, limit, response)?)? {
            Outcome::Vote(newest) => {
                Ok(SnapshotResponse::new(self.deposing(vote.leader_id, newest.into())))
            }
            _ => Err(unexpected()),
        }
    }
}

fn read_chunk(file: &File) -> io::Result<Vec<u8>> {
    let mut chunk = Vec::new();
    file.take(CHUNK_SIZE).read_to_end(&mut chunk)?;
    Ok(chunk)
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> AppendResult {
        self.append(request, option.soft_ttl()).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResult>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.skips_heartbeat() {
            // An empty stream confirms nothing to openraft (`HeartbeatSend::call`).
            return future::ready(Ok(futures::stream::empty().boxed())).boxed();
        }
        future::ready(Ok(self.appends(input, option.hard_ttl()).boxed())).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(Call::Vote, request, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(Call::PreVote, request, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sent = tokio::select! {
            sent = self.send_snapshot(vote, snapshot.snapshot.file, option.soft_ttl()) => sent?,
            closed = cancel => return Err(closed.into()),
        };
        if let Some(last) = snapshot.meta.last_log_id.filter(|_| sent.vote == vote) {
            self.network.confirmed().confirm(self.target, vote.leader_id, last);
        }
        Ok(sent)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let call = Call::TransferLeader(proto::Transfer {
            from: Some((*request.from_leader()).into()),
            to: *request.to_node_id(),
            last: request.last_log_id().copied().map(Into::into),
        });
        self.call(RPCTypes::TransferLeader, option.soft_ttl(), call).await.map(|_| Ok(()))
    }
}
