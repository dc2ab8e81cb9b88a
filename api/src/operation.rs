//! An operation: its route, its handler, and the types of that. Both the server and the description are made from it.

use std::rc::Rc;

use axum::body::Bytes;
use axum::http::{Method, StatusCode};
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::observer::Observer;
use torus_dial::Caller;

use crate::jobs::Jobs;
use crate::reply::Reply;

/// What a handler works with.
pub(crate) struct Call {
    /// With the rights of the caller.
    pub(crate) cluster: Cluster,
    pub(crate) caller: Caller,
    pub(crate) jobs: Jobs,
    pub(crate) progress: Mutex<Option<String>>,
}

impl Observer for Call {
    fn step(&self, description: String) {
        *self.progress.lock() = Some(description);
    }

    fn warn(&self, warning: &str) {
        self.step(warning.to_owned());
    }
}

pub(crate) struct Input {
    /// Those of the path and of the query, in the form of a query.
    pub(crate) parameters: String,
    pub(crate) body: Bytes,
}

pub(crate) type Work = LocalBoxFuture<'static, Reply>;
/// Checks the input. Nothing happens until the work is polled.
type Prepare = dyn Fn(Rc<Call>, &Input) -> Result<Work, Failure> + Send + Sync;

pub(crate) struct Operation {
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    /// The name of its function in generated clients. It never changes.
    pub(crate) id: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) parameters: fn(&mut SchemaGenerator) -> Schema,
    pub(crate) body: fn(&mut SchemaGenerator) -> Schema,
    pub(crate) result: fn(&mut SchemaGenerator) -> Schema,
    pub(crate) prepare: Box<Prepare>,
}

impl Operation {
    pub(crate) fn new<P, B, R>(
        (method, path): (Method, &'static str),
        id: &'static str,
        summary: &'static str,
        handler: impl AsyncFn(&Call, P, B) -> Result<R, Failure> + Copy + Send + Sync + 'static,
    ) -> Self
    where
        P: DeserializeOwned + JsonSchema + 'static,
        B: DeserializeOwned + JsonSchema + 'static,
        R: Serialize + JsonSchema,
    {
        let prepare = move |call: Rc<Call>, input: &Input| -> Result<Work, Failure> {
            let parameters = serde_urlencoded::from_str(&input.parameters).map_err(|error| {
                Failure::usage(format!("the path or the query is invalid: {error}"))
            })?;
            let body = input
                .json()
                .and_then(serde_json::from_value)
                .map_err(|error| Failure::usage(format!("the body is invalid: {error}")))?;
            Ok(Box::pin(async move {
                handler(&call, parameters, body)
                    .await
                    .map_or_else(Reply::from, |result| Reply::new(StatusCode::OK, result))
            }))
        };
        let (body, result) =
            (SchemaGenerator::subschema_for::<B>, SchemaGenerator::subschema_for::<R>);
        Self {
            method,
            path,
            id,
            summary,
            parameters: P::json_schema,
            body,
            result,
            prepare: Box::new(prepare),
        }
    }

    pub(crate) fn is_change(&self) -> bool {
        !self.method.is_safe()
    }
}

impl Input {
    /// The body, which must be an object. None at all counts as an empty one.
    pub(crate) fn json(&self) -> serde_json::Result<Value> {
        let text = self.body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.body);
        Ok(Value::Object(if text.is_empty() { Map::new() } else { serde_json::from_slice(text)? }))
    }
}
