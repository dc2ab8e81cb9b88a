//! Serves a member over gRPC. The modules below are what `member` and `temp` have in common.

pub(crate) mod access;
pub(crate) mod activity;
pub(crate) mod admission;
pub(crate) mod deadlines;
mod relay;
pub(crate) mod watches;

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use torus_dial::Dial;
use torus_metadata_core::access::with_stored_rights;
use uuid::Uuid;

use self::relay::Relay;
use crate::model::{Command, Privilege, Refusal};
use crate::replica::Replica;
use crate::rpc::{
    Backend, Call, CallReply, CallRequest, Failure, MESSAGE_MAX, Metadata, MetadataServer, Reply,
    WatchReply, WatchRequest, caller, for_older_program,
};
use crate::service::{Filter, WatchItem};

/// The addresses of the group's members, which replies include. They change with the group.
#[derive(Clone)]
pub(crate) struct Members(watch::Receiver<Vec<String>>);

impl From<Vec<String>> for Members {
    fn from(addresses: Vec<String>) -> Self {
        Self(watch::channel(addresses).1)
    }
}

impl From<watch::Receiver<Vec<String>>> for Members {
    fn from(addresses: watch::Receiver<Vec<String>>) -> Self {
        Self(addresses)
    }
}

impl Members {
    fn addresses(&self) -> Vec<String> {
        self.0.borrow().clone()
    }
}

/// The tonic service. `replica` says what callers may do, `dial` is for connections to the leader.
pub(crate) fn service(
    backend: Arc<dyn Backend>,
    replica: Arc<Replica>,
    members: Members,
    dial: Dial,
) -> MetadataServer<Server> {
    let server = Server { backend, replica, members, relay: Relay::new(dial) };
    MetadataServer::new(server).max_decoding_message_size(MESSAGE_MAX)
}

pub(crate) struct Server {
    backend: Arc<dyn Backend>,
    replica: Arc<Replica>,
    members: Members,
    relay: Relay,
}

#[tonic::async_trait]
impl Metadata for Server {
    async fn call(&self, request: Request<CallRequest>) -> Result<Response<CallReply>, Status> {
        let caller = caller(&request);
        let CallRequest { mut call, relay } = request.into_inner();
        let is_older_program = matches!(call, Call::Execute(.., None));
        access::check_attempt(&self.replica, caller.as_ref(), Privilege::Any)?;
        if let Some(caller) = &caller {
            let state = &self.replica.read().state;
            let allowed = access::authorize(state, &with_stored_rights(state, caller), &mut call);
            allowed.inspect_err(|_| {
                self.replica
                    .outbox
                    .refuse(caller, access::attempt(state, caller, &call).as_deref());
            })?;
        }
        let mut reply = self.answer(call, relay).await;
        if let Ok(reply) = &mut reply.result
            && let Some(caller) = &caller
        {
            let caller = with_stored_rights(&self.replica.read().state, caller);
            access::hide_from_reply(&caller, reply);
        }
        match &reply.result {
            Ok(Reply::Response(Err(refusal))) if is_older_program => for_older_program(refusal)?,
            // It repeats the call, too.
            Ok(Reply::Pending) if is_older_program => reply.result = Err(Failure::Unavailable),
            _ => {}
        }
        Ok(Response::new(reply))
    }

    type WatchStream = BoxStream<'static, Result<WatchReply, Status>>;

    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let caller = caller(&request);
        let WatchRequest { from, kinds, volumes } = request.into_inner();
        let filter = Filter { kinds, volumes };
        let members = self.members.clone();
        let replica = Arc::clone(&self.replica);
        let replies = self.backend.watch(from, filter).map(move |mut item| {
            if let Some(caller) = &caller {
                // Again for each item, as credentials may be revoked. There is one every two seconds.
                access::check(&replica, Some(caller), Privilege::Any)?;
                if let Ok(item) = &mut item {
                    let caller = with_stored_rights(&replica.read().state, caller);
                    access::hide_from_watch(&caller, item);
                }
            }
            let members = match item {
                Ok(WatchItem::Progress(_) | WatchItem::Listed(_)) => members.addresses(),
                _ => Vec::new(),
            };
            Ok(WatchReply { item, members })
        });
        Ok(Response::new(replies.boxed()))
    }
}

impl Server {
    fn cluster(&self) -> Option<Uuid> {
        self.replica.read().state.global().map(|global| global.cluster)
    }

    async fn answer(&self, call: Call, relay: bool) -> CallReply {
        let relayed = relay.then(|| call.clone());
        let mut result = match call {
            Call::Execute(_, Command::ExpireSessions(_), ..) => {
                Ok(Reply::Response(Err(Refusal::NOT_FOR_CLIENTS)))
            }
            call => self.backend.call(call).await,
        };
        if let (Err(Failure::NotLeader { leader: Some(leader) }), Some(call)) = (&result, relayed)
            && let Some(cluster) = self.cluster()
        {
            match self.relay.call(cluster, leader, call).await {
                Some(reply) => return reply,
                None => result = Err(Failure::Unavailable),
            }
        }
        let time_micros = crate::cluster_time::announced_micros();
        CallReply { result, members: self.members.addresses(), time_micros }
    }
}
