//! The long part of a change. Its job keeps it, so any daemon can finish or cancel it.

use std::time::Duration;

use axum::http::StatusCode;
use futures::future::LocalBoxFuture;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::sleep;
use torus_client::observer::Observer;
use torus_client::{Code, Failure};

use crate::call::Call;
use crate::reply::Reply;

/// How often a task begins anew because a peer did not answer.
const ATTEMPTS: u32 = 3;
const PAUSE: Duration = Duration::from_secs(1);

/// Other versions of the daemon may read its JSON, so it can only gain fields with defaults.
pub(crate) trait Task: Serialize + DeserializeOwned + 'static {
    type Result: Serialize + JsonSchema;

    /// It may be stopped at any point, be repeated, and run on two daemons at once.
    async fn finish(&self, call: &Call) -> Result<Self::Result, Failure>;

    /// Stops what the peers do for it.
    async fn cancel(&self, _: &Call, _force: bool) -> Result<(), Failure> {
        Err(not_cancellable())
    }
}

type Step<'a, T> = LocalBoxFuture<'a, Result<T, Failure>>;

/// The functions of a [`Task`], for its JSON.
pub(crate) struct Continuation {
    pub(crate) finish: for<'a> fn(&'a Call, &'a str) -> Step<'a, Reply>,
    pub(crate) cancel: for<'a> fn(&'a Call, &'a str, bool) -> Step<'a, ()>,
}

impl Continuation {
    pub(crate) fn of<T: Task>() -> Self {
        Self {
            finish: |call, json| {
                Box::pin(async move { finish(call, &serde_json::from_str::<T>(json)?).await })
            },
            cancel: |call, json, force| {
                Box::pin(async move { serde_json::from_str::<T>(json)?.cancel(call, force).await })
            },
        }
    }
}

pub(crate) fn not_cancellable() -> Failure {
    Failure::new(Code::WrongState, "this job cannot be cancelled").with_hint("wait for its end")
}

/// The peers go on while this daemon stops or gets no answer from the metadata. So that is no failure of the task: it is left to
/// a takeover, which may be by this daemon.
pub(crate) async fn finish(call: &Call, task: &impl Task) -> Result<Reply, Failure> {
    let is_silence = |failure: &Failure| failure.code() == Code::Unavailable;
    let mut attempts = 1..ATTEMPTS;
    while let Some(result) = call.stop.run_until_cancelled(task.finish(call)).await {
        match result {
            _ if call.stop.is_cancelled() => break,
            Err(failure) if is_silence(&failure) => {
                call.step(format!("waiting: {}", failure.line()));
                if call.cluster.ring().await.as_ref().is_err_and(is_silence) {
                    break;
                }
                attempts.next().ok_or(failure)?;
            }
            result => return Ok(Reply::new(StatusCode::OK, result?)),
        }
        sleep(PAUSE).await;
    }
    call.progress.give_up().await
}
