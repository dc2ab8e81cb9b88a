//! The administration of a service in memory: it says how it is, as a group of one member that leads,
//! and refuses to be changed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::stream::{self, BoxStream, StreamExt};
use tonic::{Request, Response as Reply, Status, Streaming};

use super::Core;
use crate::model::{FeatureLevel, GroupMember, NodeId};
use crate::now_ms;
use crate::rpc::Failure;
use crate::rpc::admin::{
    Admin as AdminService, BackupPart, Change, ChangeResult, Chunk, Denied, GroupStatus,
    InitOptions, InitResult, RestoreResult, StatusResult, Target,
};
use crate::rpc::workers::{self, TroubledWorkers, WorkersReply, WorkersRequest};

/// The only member.
const NODE: NodeId = NodeId(1);

pub(super) struct Admin {
    pub(super) core: Arc<Core>,
    /// Where the service listens, `HOST:PORT`.
    pub(super) address: String,
}

impl Admin {
    fn status(&self) -> Result<GroupStatus, Denied> {
        let machine = self.core.replica.read();
        let global = machine.state.global().ok_or(Failure::NotInitialised)?;
        // Every command is applied at once, and there is no log that would need a snapshot.
        let index = self.core.index.load(Ordering::Relaxed);
        Ok(GroupStatus {
            cluster: global.cluster,
            generation: machine.state.generation(),
            level: machine.state.level(),
            known_level: FeatureLevel::OWN,
            node: NODE,
            term: 1,
            last_log: index,
            applied: index,
            committed: index,
            quorum_acked_ms: Some(0),
            snapshot: index,
            snapshot_age_ms: None,
            snapshot_after: None,
            slow_vote_ms: None,
            is_full: false,
            is_exhausted: false,
            revision: machine.state.revision(),
            sessions: machine.state.sessions().count() as u64,
            members: vec![GroupMember { node: NODE, address: self.address.clone(), votes: true }],
            leader: Some(NODE),
            matched: [(NODE, index)].into(),
            joint: false,
            voters_max: machine.state.group().voters_max,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            clock_ms: now_ms(),
            late: Vec::new(),
            global: Some(global.clone()),
            rolled_back: Vec::new(),
            undecided: Vec::new(),
            first_contact_age_ms: None,
            majority_age_ms: None,
            recovery_age_ms: None,
            is_removed: false,
            certificates: torus_dial::expiry::served(),
            workers: TroubledWorkers::of(&self.core.workers),
            files: Default::default(),
        })
    }
}

#[tonic::async_trait]
impl AdminService for Admin {
    async fn status(&self, target: Request<Target>) -> Answer<StatusResult> {
        Ok(Reply::new(match target.into_inner() {
            None => self.status(),
            Some(_) => Err(Denied::Alone),
        }))
    }

    async fn workers(&self, request: Request<WorkersRequest>) -> Answer<WorkersReply> {
        Ok(Reply::new(workers::answer(&self.core.workers, request.into_inner()).await))
    }

    async fn init(&self, _: Request<InitOptions>) -> Answer<InitResult> {
        Ok(Reply::new(Err(Denied::Alone)))
    }

    async fn change(&self, _: Request<Change>) -> Answer<ChangeResult> {
        Ok(Reply::new(Err(Denied::Alone)))
    }

    async fn restore(&self, _: Request<Streaming<Chunk>>) -> Answer<RestoreResult> {
        Ok(Reply::new(Err(Denied::Alone)))
    }

    type BackupStream = BoxStream<'static, Result<BackupPart, Status>>;

    async fn backup(&self, _: Request<()>) -> Answer<Self::BackupStream> {
        Ok(Reply::new(stream::iter([Ok(Err(Denied::Alone))]).boxed()))
    }
}

type Answer<T> = Result<Reply<T>, Status>;
