//! Takes a request to its operation. Operations run on a thread of their own, and go on if the caller leaves.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{RawPathParams, Request};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, IF_MATCH, LOCATION, RETRY_AFTER};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use axum::{Extension, Router};
use futures::future::OptionFuture;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_local;
use tokio::time::timeout;
use tokio_util::task::LocalPoolHandle;
use torus_base::Foreign;
use torus_client::cluster::wait_for;
use torus_client::{Code, Failure};
use torus_dial::{Caller, fingerprint_of};
use uuid::Uuid;

use crate::PREFIX;
use crate::backend::{Backend, user_of};
use crate::call::Call;
use crate::jobs::Record;
use crate::limits::Limits;
use crate::operation::{Input, Operation};
use crate::operations::{self, in_own_words};
use crate::precondition::Precondition;
use crate::reply::{Reply, refusal};
use crate::takeover::Takeover;

const BODY_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// A change that takes longer is answered with its job.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Only the response has a secret, so it waits for longer than the metadata does.
const SECRET_TIMEOUT: Duration = Duration::from_secs(120);
const MERGE_PATCH: &str = "application/merge-patch+json";
/// Changes between two searches for old jobs.
const PRUNE_EVERY: u64 = 64;

struct Server {
    backend: Arc<Backend>,
    limits: Limits,
    thread: LocalPoolHandle,
    changes: AtomicU64,
}

/// A request within the limits.
struct Admitted {
    operation: &'static Operation,
    caller: Caller,
    head: Parts,
    input: Input,
    permit: OwnedSemaphorePermit,
}

/// The routes below [`PREFIX`]. Each request needs a [`Caller`] as an extension.
pub fn routes(backend: Backend) -> Result<Router, Failure> {
    let server = Arc::new(Server {
        backend: Arc::new(backend),
        limits: Limits::new(),
        thread: LocalPoolHandle::new(1),
        changes: AtomicU64::new(0),
    });
    let backend = Arc::clone(&server.backend);
    server.thread.spawn_pinned(async move || {
        let Some(secure) = &backend.secure else { return };
        secure.workers.drive(Takeover::new(&backend, secure)).await;
    });
    let mut router = Router::new();
    for operation in operations::all() {
        let (server, path) = (Arc::clone(&server), operation.route.path);
        let method = MethodFilter::try_from(operation.route.method.clone())?;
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

impl Server {
    async fn receive(
        self: Arc<Self>,
        operation: &'static Operation,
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
        let path = path.map_err(Failure::usage)?;
        let query: Vec<_> = serde_urlencoded::from_str(head.uri.query().unwrap_or_default())?;
        let path = path.iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        let input = Input { parameters: path.chain(query).collect(), body };
        let request = Admitted { operation, caller, head, input, permit };
        self.thread.clone().spawn_pinned(|| self.answer(request)).await?
    }

    async fn answer(self: Arc<Self>, request: Admitted) -> Result<Response, Failure> {
        let Admitted { operation, caller, head, input, permit } = request;
        let media_type = header(&head, CONTENT_TYPE.as_str()).to_ascii_lowercase();
        let is_merge_patch = media_type.starts_with(MERGE_PATCH);
        let call = Rc::new(Call { is_merge_patch, ..self.backend.call(caller) });
        call.require(operation.route.needs).inspect_err(|_| {
            let change = operation
                .is_change()
                .then(|| format!("{} {}", head.method, Foreign::new(head.uri.path())));
            call.credentials.iter().for_each(|it| it.note_refusal(&call.caller, change.as_deref()));
        })?;
        let work = (operation.prepare)(Rc::clone(&call), &input)?;
        let work = async move { in_own_words(work.await, operation) };
        if !operation.is_change() {
            return Ok(work.await.into_response());
        }
        call.cluster.require(operation.route.level).await?;
        let key = head.headers.get("idempotency-key").filter(|key| !key.is_empty());
        let id = key.map_or_else(Uuid::new_v4, |key| fingerprint_of(key.as_bytes()));
        let (limit, mut record) =
            (limit(operation, &head), record(operation, &call, &head, &input)?);
        let reply = if call.jobs.begin(id, &record).await? {
            self.prune_now_and_then(Rc::clone(&call));
            let tags =
                head.headers.contains_key(IF_MATCH).then(|| header(&head, IF_MATCH.as_str()));
            let condition =
                tags.map(|it| Precondition::new(it, operation, &input, operations::all()));
            let running = spawn_local(async move {
                let checked = async {
                    match OptionFuture::from(condition.as_ref().map(|it| it.check(&call, id))).await
                    {
                        Some(Err(refusal)) => in_own_words(refusal, operation),
                        _ => work.await,
                    }
                };
                (call.jobs.run((id, 0), &call.progress, checked).await, permit).0
            });
            timeout(limit, running).await.ok().transpose()?.flatten()
        } else {
            wait_for(limit, async || {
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

/// The values of all lines with this name, as one list.
fn header(head: &Parts, name: &str) -> String {
    let values = head.headers.get_all(name).iter().map(|it| String::from_utf8_lossy(it.as_bytes()));
    values.collect::<Vec<_>>().join(",")
}

/// How long a request waits for the end of its job.
fn limit(operation: &Operation, head: &Parts) -> Duration {
    // RFC 7240, section 4.1.
    let is_async = header(head, "prefer").split(',').any(|it| it.trim() == "respond-async");
    match is_async {
        _ if operation.route.has_secret => SECRET_TIMEOUT,
        true => Duration::ZERO,
        false => RESPONSE_TIMEOUT,
    }
}

fn record(
    operation: &Operation,
    call: &Call,
    head: &Parts,
    input: &Input,
) -> Result<Record, Failure> {
    // A repeated request may reach version 0.2.0, which must get the same digest.
    let query = head.uri.query().unwrap_or_default();
    let in_path = &input.parameters[..operation.route.path.matches('{').count()];
    let text = format!("{}&{query} {}", serde_urlencoded::to_string(in_path)?, input.json()?);
    let request = format!("{} {}", head.method, head.uri.path());
    Ok(Record::new(operation.route.id, fingerprint_of(text.as_bytes()), &call.caller, request))
}
