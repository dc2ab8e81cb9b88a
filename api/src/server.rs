//! Takes a request to its operation. Operations run on a thread of their own, and go on if the caller leaves.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{RawPathParams, Request};
use axum::http::header::{LOCATION, RETRY_AFTER};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use axum::{Extension, Router};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_local;
use tokio::time::timeout;
use tokio_util::task::LocalPoolHandle;
use torus_backup::Tables;
use torus_client::address::Address;
use torus_client::cluster::{Cluster, wait_for};
use torus_client::{Code, Failure};
use torus_dial::{Caller, Dial, fingerprint_of};
use torus_metadata::{FeatureLevel, MetadataService};
use uuid::Uuid;

use crate::jobs::{Jobs, Record};
use crate::limits::Limits;
use crate::operation::{Call, Input, Operation};
use crate::reply::{Reply, refusal};
use crate::{PREFIX, operations};

const BODY_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// A change that takes longer is answered with its job.
const PATIENCE: Duration = Duration::from_secs(10);
/// Changes between two searches for old jobs.
const PRUNE_EVERY: u64 = 64;

/// What the API needs of its daemon.
pub struct Backend {
    pub address: Address,
    /// With the rights of the daemon.
    pub metadata: Arc<dyn MetadataService>,
    /// Connects to the daemon as this caller.
    pub dial: Box<dyn Fn(Caller) -> Dial + Send + Sync>,
}

struct Server {
    backend: Backend,
    limits: Limits,
    thread: LocalPoolHandle,
    changes: AtomicU64,
}

/// A request within the limits.
struct Admitted {
    operation: Arc<Operation>,
    caller: Caller,
    headers: HeaderMap,
    input: Input,
    permit: OwnedSemaphorePermit,
}

/// The routes below [`PREFIX`]. Each request needs a [`Caller`] as an extension.
pub fn routes(backend: Backend) -> Result<Router, Failure> {
    let server = Arc::new(Server {
        backend,
        limits: Limits::new(),
        thread: LocalPoolHandle::new(1),
        changes: AtomicU64::new(0),
    });
    let mut router = Router::new();
    for operation in operations::all().map(Arc::new) {
        let (server, path, method) = (
            Arc::clone(&server),
            operation.path,
            MethodFilter::try_from(operation.method.clone())?,
        );
        let handler = move |Extension(caller), path, request| async move {
            server.receive(operation, caller, path, request).await.map_err(Reply::from)
        };
        router = router.route(path, on(method, handler));
    }
    const UNKNOWN: &str = "there is no such operation; openapi.json lists them";
    Ok(router
        .fallback(async || refusal(StatusCode::NOT_FOUND, Code::Usage, UNKNOWN))
        .method_not_allowed_fallback(async || {
            refusal(StatusCode::METHOD_NOT_ALLOWED, Code::Usage, UNKNOWN)
        }))
}

/// The ID of the credentials. An insecure cluster has none.
fn user_of(caller: &Caller) -> Uuid {
    caller.user.as_ref().map_or(Uuid::nil(), |user| user.0)
}

impl Server {
    async fn receive(
        self: Arc<Self>,
        operation: Arc<Operation>,
        caller: Caller,
        path: Result<RawPathParams, RawPathParamsRejection>,
        request: Request,
    ) -> Result<Response, Failure> {
        let Some(permit) = self.limits.admit(user_of(&caller), operation.is_change()) else {
            let why = "these credentials make too many requests, or have too many in progress";
            return Ok((
                [(RETRY_AFTER, "1")],
                refusal(StatusCode::TOO_MANY_REQUESTS, Code::Unavailable, why),
            )
                .into_response());
        };
        let (head, body) = request.into_parts();
        let Ok(Ok(body)) = timeout(BODY_TIMEOUT, to_bytes(body, BODY_MAX)).await else {
            return Ok(refusal(
                StatusCode::PAYLOAD_TOO_LARGE,
                Code::Usage,
                "a body can have up to 64 KiB, which must arrive within 10 s",
            ));
        };
        let path = serde_urlencoded::to_string(Vec::from_iter(&path.map_err(Failure::usage)?))?;
        let input =
            Input { parameters: format!("{path}&{}", head.uri.query().unwrap_or_default()), body };
        let request = Admitted { operation, caller, headers: head.headers, input, permit };
        self.thread.clone().spawn_pinned(|| self.answer(request)).await?
    }

    async fn answer(self: Arc<Self>, request: Admitted) -> Result<Response, Failure> {
        let Admitted { operation, caller, headers, input, permit } = request;
        let call = Rc::new(self.call(caller));
        let work = (operation.prepare)(Rc::clone(&call), &input)?;
        if !operation.is_change() {
            return Ok(work.await.into_response());
        }
        call.cluster.require(FeatureLevel::API).await?;
        let key = headers.get("idempotency-key").filter(|key| !key.is_empty());
        let id = key.map_or_else(Uuid::new_v4, |key| fingerprint_of(key.as_bytes()));
        // RFC 7240, section 4.1.
        let is_async = headers
            .get("prefer")
            .and_then(|it| it.to_str().ok())
            .is_some_and(|it| it.split(',').any(|it| it.trim() == "respond-async"));
        let patience = if is_async { Duration::ZERO } else { PATIENCE };
        let mut record = Record::new(
            operation.id,
            fingerprint_of(format!("{} {}", input.parameters, input.json()?).as_bytes()),
        );
        let reply = if call.jobs.begin(id, &record).await? {
            self.prune_now_and_then(Rc::clone(&call));
            let running =
                spawn_local(
                    async move { (call.jobs.run(id, &call.progress, work).await, permit).0 },
                );
            timeout(patience, running).await.ok().transpose()?
        } else {
            wait_for(patience, async || {
                record = call.jobs.find(id).await?;
                Ok(record.reply())
            })
            .await?
        };
        Ok(match reply {
            Some(reply) => reply.into_response(),
            None => (
                [(LOCATION, format!("{PREFIX}/jobs/{id}"))],
                Reply::new(StatusCode::ACCEPTED, record.job(id)?),
            )
                .into_response(),
        })
    }

    fn call(&self, caller: Caller) -> Call {
        let Backend { address, metadata, dial } = &self.backend;
        let jobs = Jobs { tables: Tables(Arc::clone(metadata)), user: user_of(&caller) };
        Call {
            cluster: Cluster::on_behalf(address, dial(caller.clone())),
            caller,
            jobs,
            progress: None.into(),
        }
    }

    fn prune_now_and_then(&self, call: Rc<Call>) {
        if self.changes.fetch_add(1, Ordering::Relaxed).is_multiple_of(PRUNE_EVERY) {
            spawn_local(async move {
                if let Err(failure) = call.jobs.prune().await {
                    tracing::debug!(error = failure.line(), "cannot forget old jobs yet");
                }
            });
        }
    }
}
