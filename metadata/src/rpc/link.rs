//! Keeps the calls of a client in one cluster.
//!
//! The address of a former member may belong to another cluster by now, and a user may have credentials of both. So
//! each new connection is asked for its cluster before it carries a call. Daemons of all versions answer that.

use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::{BoxFuture, poll_fn};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use torus_dial::Dial;
use uuid::Uuid;

use super::admin::{AdminStub, StatusResult};
use super::channel::endpoint;

/// The ID of the cluster that some clients stay in. Unless they are told one, it is that of the first member that answers.
pub(crate) type OwnCluster = Arc<OnceLock<Uuid>>;

/// Makes the links of a client.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    pub(crate) dial: Dial,
    /// `None`: any daemon is accepted.
    pub(crate) cluster: Option<OwnCluster>,
}

impl Links {
    pub(crate) fn to_any_cluster(dial: &Dial) -> Self {
        Self { dial: dial.clone(), cluster: None }
    }

    /// The link to `HOST:PORT`, which connects when it is used; `None` if the address is not valid.
    pub(crate) fn to(&self, address: &str) -> Option<Link> {
        let endpoint = endpoint(address)?;
        let Some(cluster) = self.cluster.clone() else {
            return Some(Link::Unchecked(self.dial.channel(&endpoint)));
        };
        let dial = self.dial.clone();
        let last = Mutex::default();
        Some(Link::Checked(Arc::new(CheckedLink { dial, endpoint, cluster, last })))
    }
}

/// Carries gRPC calls to one address, and connects again when that is necessary.
#[derive(Clone)]
pub(crate) enum Link {
    Unchecked(Channel),
    Checked(Arc<CheckedLink>),
}

impl Link {
    /// The status of the daemon, whatever its cluster is. Later calls need not ask for that again.
    pub(crate) async fn introduce(&self) -> Result<tonic::Response<StatusResult>, Status> {
        match self {
            Self::Unchecked(channel) => AdminStub::new(channel.clone()).status(None).await,
            Self::Checked(link) => {
                let connection = link.connection();
                let reply = AdminStub::new(connection.channel.clone()).status(None).await?;
                if let Ok(status) = reply.get_ref() {
                    drop(connection.cluster.set(status.cluster));
                }
                Ok(reply)
            }
        }
    }
}

impl Service<Request<Body>> for Link {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let link = self.clone();
        async move {
            let mut channel = match link {
                Self::Unchecked(channel) => channel,
                Self::Checked(link) => link.channel().await?,
            };
            let broken = |error: tonic::transport::Error| Status::from_error(error.into());
            poll_fn(|context| channel.poll_ready(context)).await.map_err(broken)?;
            channel.call(request).await.map_err(broken)
        }
        .boxed()
    }
}

pub(crate) struct CheckedLink {
    dial: Dial,
    endpoint: Endpoint,
    cluster: OwnCluster,
    last: Mutex<Option<Arc<Connection>>>,
}

impl CheckedLink {
    fn connection(&self) -> Arc<Connection> {
        let mut last = self.last.lock();
        last.take_if(|last| last.open.strong_count() == 0);
        Arc::clone(last.get_or_insert_with(|| Connection::new(&self.dial, &self.endpoint)))
    }

    /// A channel to a daemon of the right cluster.
    async fn channel(&self) -> Result<Channel, Status> {
        let connection = self.connection();
        match connection.cluster.get_or_try_init(|| Self::cluster_of(&connection.channel)).await {
            // A daemon without a cluster says so itself, or is about to be given one.
            Err(Mismatch::NoCluster) if self.cluster.get().is_none() => {}
            Err(Mismatch::NoCluster) => {
                return Err(Status::unavailable("the daemon does not belong to the cluster now"));
            }
            Ok(found) if self.cluster.get_or_init(|| *found) != found => {
                let text = format!("the daemon belongs to another cluster, {found}");
                return Err(Status::unavailable(text));
            }
            Err(Mismatch::Failed(status)) => return Err(status),
            Ok(_) => {}
        }
        Ok(connection.channel.clone())
    }

    async fn cluster_of(channel: &Channel) -> Result<Uuid, Mismatch> {
        match AdminStub::new(channel.clone()).status(None).await.map(|reply| reply.into_inner()) {
            Ok(Ok(status)) => Ok(status.cluster),
            Ok(Err(_)) => Err(Mismatch::NoCluster),
            // A server of the metadata alone has no group.
            Err(status) if status.code() == Code::Unimplemented => Err(Mismatch::NoCluster),
            Err(status) => Err(Mismatch::Failed(status)),
        }
    }
}

enum Mismatch {
    NoCluster,
    Failed(Status),
}

struct Connection {
    channel: Channel,
    /// Has an owner while the channel can be used.
    open: Weak<()>,
    cluster: OnceCell<Uuid>,
}

impl Connection {
    fn new(dial: &Dial, endpoint: &Endpoint) -> Arc<Self> {
        let (channel, open) = dial.single_channel(endpoint);
        Arc::new(Self { channel, open, cluster: OnceCell::new() })
    }
}
