//! Runs each call to its end.
//!
//! Kubernetes gives up on a slow call and repeats it. The first one goes on here, and the second waits for its lock and finds its
//! result. So no call is refused because "the operation exists already", and none stops halfway.

use std::sync::Arc;

use tokio_util::task::{LocalPoolHandle, TaskTracker};
use tonic::{Request, Response, Status};

pub(crate) type Answer<T> = Result<Response<T>, Status>;

/// The controller or the node, with the thread of its calls.
pub(crate) struct Service<T> {
    inner: Arc<T>,
    thread: LocalPoolHandle,
    calls: TaskTracker,
}

impl<T> Clone for Service<T> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            thread: self.thread.clone(),
            calls: self.calls.clone(),
        }
    }
}

impl<T: Send + Sync + 'static> Service<T> {
    pub(crate) fn new(inner: T) -> Self {
        Self { inner: Arc::new(inner), thread: LocalPoolHandle::new(1), calls: TaskTracker::new() }
    }

    /// Starts a task beside the calls.
    pub(crate) fn spawn(&self, task: impl AsyncFnOnce(&T) + Send + 'static) {
        let inner = Arc::clone(&self.inner);
        self.thread.spawn_pinned(async move || task(&inner).await);
    }

    /// The same for one that counts as a call.
    pub(crate) fn spawn_as_call(&self, task: impl AsyncFnOnce(&T) + Send + 'static) {
        let running = self.calls.token();
        self.spawn(async move |inner| {
            task(inner).await;
            drop(running);
        });
    }

    /// Waits for the calls that are running.
    pub(crate) async fn settle(&self) {
        self.calls.close();
        self.calls.wait().await;
    }

    /// `name` is for the log, which never has a request: some contain secrets.
    pub(crate) async fn call<Q: Send + 'static, A: Send + 'static>(
        &self,
        name: &'static str,
        request: Request<Q>,
        call: impl AsyncFnOnce(&T, Q) -> Result<A, Status> + Send + 'static,
    ) -> Answer<A> {
        let (inner, request) = (Arc::clone(&self.inner), request.into_inner());
        let token = self.calls.token();
        if self.calls.is_closed() {
            return Err(Status::unavailable("the driver is stopping"));
        }
        let running = self.thread.spawn_pinned(async move || {
            let _token = token;
            let result = call(&inner, request).await;
            result.inspect_err(|status| {
                let (code, error) = (status.code(), status.message());
                tracing::warn!(call = name, ?code, error, "failed");
            })
        });
        running.await.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
    }
}

/// Implements a gRPC service: `features` answers the first call, and each other one is a method of `$inner`.
macro_rules! serve_calls {
    (
        $service:path, $inner:ty, $list:ident => $features:expr;
        $($call:ident($request:ty) -> $answer:ty = $method:ident;)*
    ) => {
        #[tonic::async_trait]
        impl $service for $crate::service::Service<$inner> {
            async fn $list(&self, _: tonic::Request<wire::Nothing>) -> $crate::service::Answer<wire::Features> {
                Ok(tonic::Response::new($features))
            }

            $(async fn $call(&self, request: tonic::Request<$request>) -> $crate::service::Answer<$answer> {
                self.call(stringify!($call), request, <$inner>::$method).await
            })*
        }
    };
}
pub(crate) use serve_calls;
