//! The administrative calls of a daemon.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response as Reply, Status, Streaming};
use torus_base::{chain, poll_while};
use torus_blockstore::PeerId;

use super::core::Core;
use super::operator::OperatorRequest;
use super::{audit, backup, group, joining, leadership, moving};
use crate::Privilege;
use crate::client::admin::AdminClient;
use crate::machine::backup::Backup;
use crate::model::NodeId;
use crate::rpc::admin::{
    Admin as AdminService, Applicant, BackupPart, Change, ChangeResult, Chunk, Denied, InitOptions,
    InitResult, Initialised, Membership, Mode, RestoreResult, Restored, StatusResult, Target,
};
use crate::rpc::workers::{self, WorkersReply, WorkersRequest};
use crate::rpc::{DAMAGED, Failure, caller, for_older_program};
use crate::server::access;

/// How often `init` checks whether the members are voters.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// A daemon that asked to join within this time is considered alive.
const RECENT_JOIN: Duration = Duration::from_secs(3);
/// How long `init` waits for these daemons to join.
const INIT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an invited daemon may take to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for the next part of a backup.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Admin(pub(super) Arc<Core>);

impl Admin {
    async fn send_request(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<Membership, Denied>>) -> OperatorRequest,
        timeout: Duration,
    ) -> Result<Membership, Denied> {
        let (answer, result) = oneshot::channel();
        let gone = || Denied::from(Failure::Unavailable);
        self.0.requests.send(request(answer)).await.map_err(|_| gone())?;
        match tokio::time::timeout(timeout, result).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(gone()),
        }
    }

    async fn init_cluster(&self, options: InitOptions) -> Result<Initialised, Denied> {
        let mut expected = self.recently_joining();
        expected.insert(self.0.options.peer);
        let membership = self
            .send_request(|answer| OperatorRequest::Init(options, answer), INIT_TIMEOUT)
            .await?;
        let registered = self.wait_for_peers(&expected).await;
        self.wait_for_voters(registered).await;
        let peers = u32::try_from(registered).unwrap_or(u32::MAX);
        Ok(Initialised { cluster: membership.cluster, peers })
    }

    fn recently_joining(&self) -> BTreeSet<PeerId> {
        let joins = self.0.recent_joins.lock();
        let recent = joins.iter().filter(|(_, asked)| asked.elapsed() < RECENT_JOIN);
        recent.map(|(peer, _)| *peer).collect()
    }

    /// Waits until all of `expected` are registered, or for [`INIT_TIMEOUT`]; returns how many
    /// peers there are.
    async fn wait_for_peers(&self, expected: &BTreeSet<PeerId>) -> usize {
        let replica = &self.0.replica;
        let registered = async {
            loop {
                // Registered before the check, so that no change is missed.
                let changed = replica.changed();
                if replica.read().state.has_peers(expected) {
                    return;
                }
                changed.await;
            }
        };
        // A timeout is not an error: the caller sees the number.
        drop(tokio::time::timeout(INIT_TIMEOUT, registered).await);
        replica.read().state.peers().len()
    }

    /// Waits until `members` have joined, and the votes are spread over them. Until then, the loss of this daemon
    /// would be the end of the group.
    async fn wait_for_voters(&self, members: usize) {
        let voters_ready = async {
            let is_ready = |status: &torus_raft::Status| {
                status.members.len() >= members && group::are_voters_settled(&self.0, status)
            };
            poll_while(CHECK_INTERVAL, || {
                self.0.node().is_some_and(|node| !is_ready(&node.status()))
            })
            .await;
        };
        // A timeout is not an error: the status shows who is not a voter.
        drop(tokio::time::timeout(INIT_TIMEOUT, voters_ready).await);
    }

    async fn add_member(&self, applicant: Applicant) -> Result<Membership, Denied> {
        if self.0.node().is_none() {
            let mut joins = self.0.recent_joins.lock();
            joins.insert(applicant.peer, Instant::now());
        }
        joining::join(&self.0, applicant).await
    }

    /// Receives a backup and restores it.
    async fn restore(&self, chunks: &mut Streaming<Chunk>) -> Result<Restored, Denied> {
        if let Some(node) = self.0.node() {
            return Err(Denied::AlreadyMember(self.0.cluster(&node)));
        }
        let unusable = |why: &dyn std::error::Error| Denied::UnusableBackup(chain(why));
        let mut bytes = Vec::new();
        loop {
            let chunk = tokio::time::timeout(CHUNK_TIMEOUT, chunks.message()).await;
            let chunk = chunk
                .map_err(|_| Denied::UnusableBackup("timed out waiting for its data".to_owned()))?;
            let Some(chunk) = chunk.map_err(|err| unusable(&err))? else { break };
            bytes.extend_from_slice(&chunk);
            Backup::check_size(bytes.len()).map_err(|err| unusable(&err))?;
        }
        let backup = Backup::decode(&bytes).map_err(|err| unusable(&err))?;
        let (answer, result) = oneshot::channel();
        let gone = || Denied::from(Failure::Unavailable);
        let request = OperatorRequest::Restore(Box::new(backup), answer);
        self.0.requests.send(request).await.map_err(|_| gone())?;
        result.await.map_err(|_| gone())?
    }

    async fn invite(&self, address: String) -> Result<Membership, Denied> {
        joining::check_hosts(&self.0.member()?.status().members, &address)?;
        let members = self.0.members().borrow().clone();
        match AdminClient::join_cluster(&self.0.tuning.dial, &address, members).await {
            Some(result) => result,
            None => Err(Denied::Unreachable(address)),
        }
    }

    /// Fails if the caller may not do this. Logs who does it.
    fn check<T: Debug>(&self, request: &Request<T>, needs: Privilege) -> Result<(), Status> {
        let caller = caller(request);
        access::check_attempt(&self.0.replica, caller.as_ref(), needs)?;
        if let Some(caller) = caller.filter(|_| needs != Privilege::Any) {
            let change = request.get_ref();
            let host = caller.address;
            tracing::info!(user = %caller, %host, ?change, "administration");
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl AdminService for Admin {
    async fn init(&self, options: Request<InitOptions>) -> Answer<InitResult> {
        self.check(&options, Privilege::Admin)?;
        Ok(Reply::new(self.0.unless_stopped(self.init_cluster(options.into_inner())).await))
    }

    async fn status(&self, target: Request<Target>) -> Answer<StatusResult> {
        self.check(&target, Privilege::Any)?;
        let Some(address) = target.into_inner() else {
            let mut reply = Reply::new(self.0.status());
            if self.0.is_damaged() {
                reply.metadata_mut().insert(DAMAGED, MetadataValue::from_static("1"));
            }
            return Ok(reply);
        };
        let found = AdminClient::probe(&self.0.tuning.dial, &address).await;
        Ok(Reply::new(match found {
            Some(Err(Denied::Damaged)) => Err(Failure::Unavailable.into()),
            found => found.unwrap_or(Err(Denied::Unreachable(address))),
        }))
    }

    async fn change(&self, change: Request<Change>) -> Answer<ChangeResult> {
        let needs = match change.get_ref() {
            Change::Join(_) | Change::JoinCluster(_) | Change::Move(..) => Privilege::Peer,
            Change::Invite(_)
            | Change::Remove(..)
            | Change::Transfer(_)
            | Change::Promote(..)
            | Change::Log(_) => Privilege::Operator,
        };
        self.check(&change, needs)?;
        let core = &self.0;
        let caller = caller(&change);
        let asked = change.get_ref().clone();
        let change = async {
            match change.into_inner() {
                Change::Join(applicant) => self.add_member(applicant).await,
                Change::Invite(address) => self.invite(address).await,
                Change::JoinCluster(members) => {
                    let join = |answer| OperatorRequest::Join(members, answer);
                    self.send_request(join, JOIN_TIMEOUT).await
                }
                Change::Move(node, address) => moving::accept(core, node, address).await,
                Change::Log(filter) => {
                    let node = core.member()?;
                    core.log_filter.send_replace(filter);
                    Ok(core.membership(&node, NodeId(node.identity().node)))
                }
                Change::Remove(node, _) => group::remove(core, node).await,
                Change::Transfer(to) => leadership::transfer(core, to).await,
                Change::Promote(node, instead_of, mode) => {
                    group::promote_one(core, node, instead_of, mode.unwrap_or(Mode::Apply)).await
                }
            }
        };
        let result = core.unless_stopped(change).await;
        match (&result, &asked) {
            (Ok(done), _) => audit::record(core, caller, &asked, done.node),
            (
                Err(Denied::Refused(refusal)),
                Change::Remove(_, false) | Change::Promote(.., None),
            ) => {
                for_older_program(refusal)?;
            }
            (Err(_), _) => {}
        }
        Ok(Reply::new(result))
    }

    async fn workers(&self, request: Request<WorkersRequest>) -> Answer<WorkersReply> {
        let core = &self.0;
        let caller = caller(&request);
        match request.get_ref() {
            None => access::check(&core.replica, caller.as_ref(), Privilege::Viewer)?,
            Some((action, name)) => {
                self.check(&request, Privilege::Admin)?;
                // Before the action, as the caller may not wait for its end.
                if core.workers.find(name).is_some() {
                    audit::record_action(core, caller, *action, name);
                }
            }
        }
        let answer = async { Ok(workers::answer(&core.workers, request.into_inner()).await) };
        let stopped = |_: Failure| Status::unavailable("the daemon is shutting down");
        core.unless_stopped(answer).await.map(Reply::new).map_err(stopped)
    }

    type BackupStream = BoxStream<'static, Result<BackupPart, Status>>;

    async fn backup(&self, request: Request<()>) -> Answer<Self::BackupStream> {
        self.check(&request, Privilege::Operator)?;
        audit::add(&self.0, caller(&request), "back up the metadata".to_owned());
        Ok(Reply::new(match self.0.unless_stopped(backup::create(&self.0)).await {
            Ok(chunks) => ReceiverStream::new(chunks).map(|chunk| Ok(Ok(chunk.into()))).boxed(),
            Err(denied) => stream::iter([Ok(Err(denied))]).boxed(),
        }))
    }

    async fn restore(&self, chunks: Request<Streaming<Chunk>>) -> Answer<RestoreResult> {
        self.check(&chunks, Privilege::Admin)?;
        let mut chunks = chunks.into_inner();
        Ok(Reply::new(self.0.unless_stopped(self.restore(&mut chunks)).await))
    }
}

type Answer<T> = Result<Reply<T>, Status>;
