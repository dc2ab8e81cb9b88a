//! `If-Match` (RFC 9110, section 13.1.1): a change is made only if its thing is still as the caller has read it.

use std::rc::Rc;

use axum::body::Bytes;
use axum::http::StatusCode;
use torus_client::{Code, Failure};
use uuid::Uuid;

use crate::call::Call;
use crate::operation::{Input, Operation};
use crate::reply::{Reply, tag};

/// The value of the header, and the operation that shows the thing.
pub(crate) struct Precondition {
    tags: String,
    reader: Option<(&'static Operation, Input)>,
}

impl Precondition {
    /// The thing of a change is the nearest one on its path.
    pub(crate) fn new(
        tags: String,
        change: &Operation,
        input: &Input,
        all: &'static [Operation],
    ) -> Self {
        let path = format!("{}/", change.route.path);
        let above = |it: &&Operation| path.starts_with(&format!("{}/", it.route.path));
        let readers = all.iter().filter(|it| it.is_versioned).filter(above);
        let reader = readers.max_by_key(|it| it.route.path.len()).map(|reader| {
            let (known, mut parameters) = (reader.fields(), input.parameters.clone());
            parameters.retain(|(name, _)| known.contains(name));
            (reader, Input { parameters, body: Bytes::new() })
        });
        Self { tags, reader }
    }

    /// Of the jobs that name the same version, one at a time gets past this.
    pub(crate) async fn check(&self, call: &Rc<Call>, job: Uuid) -> Result<(), Reply> {
        if self.tags.trim() == "*" {
            // A collection always exists.
            return if self.reader.is_some() { self.version(call).await.map(drop) } else { Ok(()) };
        }
        let version = self.matching_version(call).await?;
        if !call.jobs.claim(job, version).await? {
            return Err(failed("another request is changing it"));
        }
        // The job that had the claim may have ended a moment ago.
        match self.matching_version(call).await? == version {
            true => Ok(()),
            false => Err(failed("it has changed")),
        }
    }

    async fn version(&self, call: &Rc<Call>) -> Result<Uuid, Reply> {
        let (reader, input) =
            self.reader.as_ref().ok_or_else(|| failed("this path has no ETag"))?;
        let reply = (reader.prepare)(Rc::clone(call), input)?.await;
        reply.version.ok_or(reply)
    }

    async fn matching_version(&self, call: &Rc<Call>) -> Result<Uuid, Reply> {
        let version = self.version(call).await?;
        match self.tags.split(',').any(|it| it.trim() == tag(version)) {
            true => Ok(version),
            false => Err(failed("it has changed")),
        }
    }
}

fn failed(why: &str) -> Reply {
    let failure = Failure::new(Code::Conflict, format!("If-Match does not hold, as {why}"))
        .with_hint("read it again, and send its ETag with the quotes");
    Reply { status: StatusCode::PRECONDITION_FAILED.as_u16(), ..failure.into() }
}
