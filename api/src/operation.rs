//! An operation: its route, its handler, and the types of that. Both the server and the description are made from it.

use std::rc::Rc;

use axum::body::Bytes;
use axum::http::{Method, StatusCode};
use futures::future::LocalBoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use torus_client::Failure;
use torus_dial::fingerprint_of;
use torus_metadata::{FeatureLevel, Privilege};

use crate::call::Call;
use crate::reply::Reply;
use crate::task::{Continuation, Task, finish};

pub(crate) struct Input {
    /// Those of the path and of the query.
    pub(crate) parameters: Vec<(String, String)>,
    pub(crate) body: Bytes,
}

pub(crate) type Work = LocalBoxFuture<'static, Reply>;
/// Checks the input. Nothing happens until the work is polled.
type Prepare = dyn Fn(Rc<Call>, &Input) -> Result<Work, Failure> + Send + Sync;

/// A thing that `If-Match` can name.
pub(crate) trait Versioned {
    /// Which thing it is, and all that users can change about it. What changes by itself, like its use, is left out.
    fn version(&self) -> Value;
}

pub(crate) struct Route {
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    /// The name of its function in generated clients. It never changes.
    pub(crate) id: &'static str,
    pub(crate) summary: &'static str,
    /// Those of `torusctl` that do the same.
    pub(crate) commands: Vec<&'static str>,
    /// Each step checks the caller again. This also refuses a request that has no step, or that needs the daemon's rights.
    pub(crate) needs: Privilege,
    /// Whether its result has the field `secret`, which no job keeps.
    pub(crate) has_secret: bool,
    /// What a change needs of the cluster before it is recorded.
    pub(crate) level: FeatureLevel,
}

pub(crate) struct Operation {
    pub(crate) route: Route,
    pub(crate) parameters: fn(&mut SchemaGenerator) -> Schema,
    pub(crate) body: fn(&mut SchemaGenerator) -> Schema,
    pub(crate) result: fn(&mut SchemaGenerator) -> Schema,
    pub(crate) prepare: Box<Prepare>,
    /// Whether its reply has an `ETag`, for the changes of its thing.
    pub(crate) is_versioned: bool,
    pub(crate) continuation: Option<Continuation>,
}

/// Declares a function for each method. A change needs an admin unless its route says otherwise.
macro_rules! methods {
    ($($function:ident $method:ident $needs:ident),*) => {$(
        pub(crate) fn $function(path: &'static str, id: &'static str, summary: &'static str) -> Route {
            let (method, needs, level) = (Method::$method, Privilege::$needs, FeatureLevel::API);
            Route { method, path, id, summary, commands: Vec::new(), needs, has_secret: false, level }
        }
    )*};
}
methods!(get GET Any, post POST Admin, put PUT Admin, patch PATCH Admin, delete DELETE Admin);

/// What a handler takes, as parameters or as a body.
pub(crate) trait Given: DeserializeOwned + JsonSchema + 'static {}
impl<T: DeserializeOwned + JsonSchema + 'static> Given for T {}

impl Route {
    pub(crate) fn like(mut self, command: &'static str) -> Self {
        self.commands.push(command);
        self
    }

    pub(crate) fn needs(self, needs: Privilege) -> Self {
        Self { needs, ..self }
    }

    /// Its job has a digest of the body, which version 0.2.0 would put into backups of the metadata.
    pub(crate) fn takes_secret(self) -> Self {
        Self { level: FeatureLevel::CONSOLE, ..self }
    }

    pub(crate) fn with_secret(self) -> Self {
        Self { has_secret: true, ..self }
    }

    pub(crate) fn calls<P: Given, B: Given, R: Serialize + JsonSchema>(
        self,
        handler: impl AsyncFn(&Call, P, B) -> Result<R, Failure> + Copy + Send + Sync + 'static,
    ) -> Operation {
        self.with::<P, B, R>(async move |call, parameters, body| {
            Ok(Reply::new(StatusCode::OK, handler(call, parameters, body).await?))
        })
    }

    /// For a handler that returns one thing.
    pub(crate) fn shows<P: Given, B: Given, R: Serialize + JsonSchema + Versioned>(
        self,
        handler: impl AsyncFn(&Call, P, B) -> Result<R, Failure> + Copy + Send + Sync + 'static,
    ) -> Operation {
        let path = self.path;
        let operation = self.with::<P, B, R>(async move |call, parameters, body| {
            let thing = handler(call, parameters, body).await?;
            let version = Some(fingerprint_of(format!("{path} {}", thing.version()).as_bytes()));
            Ok(Reply { version, ..Reply::new(StatusCode::OK, thing) })
        });
        Operation { is_versioned: true, ..operation }
    }

    /// For a handler that returns the long part of its work.
    pub(crate) fn begins<P: Given, B: Given, T: Task>(
        self,
        handler: impl AsyncFn(&Call, P, B) -> Result<T, Failure> + Copy + Send + Sync + 'static,
    ) -> Operation {
        let operation = self.with::<P, B, T::Result>(async move |call, parameters, body| {
            let task = handler(call, parameters, body).await?;
            call.progress.note_task(serde_json::to_string(&task)?);
            finish(call, &task).await
        });
        Operation { continuation: Some(Continuation::of::<T>()), ..operation }
    }

    fn with<P: Given, B: Given, R: JsonSchema>(
        self,
        handler: impl AsyncFn(&Call, P, B) -> Result<Reply, Failure> + Copy + Send + Sync + 'static,
    ) -> Operation {
        let prepare = move |call: Rc<Call>, input: &Input| -> Result<Work, Failure> {
            let parameters = serde_urlencoded::from_str(&input.query()?).map_err(|error| {
                Failure::usage(format!("the path or the query is invalid: {error}"))
            })?;
            let body = input
                .body()
                .map_err(|error| Failure::usage(format!("the body is invalid: {error}")))?;
            Ok(Box::pin(async move {
                handler(&call, parameters, body).await.unwrap_or_else(Reply::from)
            }))
        };
        Operation {
            route: self,
            parameters: P::json_schema,
            body: SchemaGenerator::subschema_for::<B>,
            result: SchemaGenerator::subschema_for::<R>,
            prepare: Box::new(prepare),
            is_versioned: false,
            continuation: None,
        }
    }
}

impl Operation {
    pub(crate) fn is_change(&self) -> bool {
        !self.route.method.is_safe()
    }

    /// The names of its parameters and of the fields of its body, also of inner objects.
    pub(crate) fn fields(&self) -> Vec<String> {
        let mut generator = SchemaGenerator::default();
        let own = [(self.parameters)(&mut generator), (self.body)(&mut generator)];
        let inner = generator.take_definitions(false).into_iter().map(|(_, schema)| schema);
        let names = |schema: Value| -> Vec<String> {
            schema["properties"].as_object().into_iter().flat_map(Map::keys).cloned().collect()
        };
        own.into_iter().map(Schema::to_value).chain(inner).flat_map(names).collect()
    }
}

impl Input {
    fn query(&self) -> Result<String, Failure> {
        Ok(serde_urlencoded::to_string(&self.parameters)?)
    }

    fn body<B: Given>(&self) -> serde_json::Result<B> {
        let json = self.json()?;
        // serde would take a list for the fields of an object, in their order.
        for (name, _) in json.as_object().into_iter().flatten().filter(|(_, it)| it.is_array()) {
            let schema = B::json_schema(&mut SchemaGenerator::default()).to_value();
            if schema["properties"].get(name).is_some_and(|it| it["type"] != "array") {
                return Err(serde::de::Error::custom(format!("`{name}` cannot be a list")));
            }
        }
        serde_json::from_value(json)
    }

    /// The body, which must be an object. None at all counts as an empty one.
    pub(crate) fn json(&self) -> serde_json::Result<Value> {
        let text = self.body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.body);
        Ok(Value::Object(if text.is_empty() { Map::new() } else { serde_json::from_slice(text)? }))
    }
}
