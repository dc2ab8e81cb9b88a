//! Runs each call to its end, and calls about the same thing one after another.
//!
//! Kubernetes gives up on a slow call and repeats it. The first one goes on here, and the second waits for it and finds its
//! result. So no call is refused because "the operation exists already", and none stops halfway.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::OwnedMutexGuard;
use tokio_util::task::LocalPoolHandle;
use tonic::{Request, Response, Status};

pub(super) type Answer<T> = Result<Response<T>, Status>;

/// The controller or the node, with the thread of its calls.
pub(super) struct Service<T> {
    inner: Arc<T>,
    thread: LocalPoolHandle,
}

impl<T> Clone for Service<T> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), thread: self.thread.clone() }
    }
}

impl<T: Send + Sync + 'static> Service<T> {
    pub(super) fn new(inner: T) -> Self {
        Self { inner: Arc::new(inner), thread: LocalPoolHandle::new(1) }
    }

    /// Starts a task beside the calls.
    pub(super) fn spawn(&self, task: impl AsyncFnOnce(&T) + Send + 'static) {
        let inner = Arc::clone(&self.inner);
        self.thread.spawn_pinned(async move || task(&inner).await);
    }

    /// `name` is for the log, which never has a request: some contain secrets.
    pub(super) async fn call<Q: Send + 'static, A: Send + 'static>(
        &self,
        name: &'static str,
        request: Request<Q>,
        call: impl AsyncFnOnce(&T, Q) -> Result<A, Status> + Send + 'static,
    ) -> Answer<A> {
        let (inner, request) = (Arc::clone(&self.inner), request.into_inner());
        let running = self.thread.spawn_pinned(async move || {
            let result = call(&inner, request).await;
            result.inspect_err(|status| tracing::warn!(call = name, code = ?status.code(), error = status.message(), "failed"))
        });
        running.await.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
    }
}

/// A lock for each name that is in use.
#[derive(Default)]
pub(super) struct Turns(Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl Turns {
    pub(super) async fn take(&self, name: impl ToString) -> OwnedMutexGuard<()> {
        self.lock_of(name.to_string()).lock_owned().await
    }

    /// `None` if somebody has the turn.
    pub(super) fn try_take(&self, name: impl ToString) -> Option<OwnedMutexGuard<()>> {
        self.lock_of(name.to_string()).try_lock_owned().ok()
    }

    fn lock_of(&self, name: String) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, lock| lock.strong_count() > 0);
        let lock = all.get(&name).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(name, Arc::downgrade(&lock));
        lock
    }
}

/// Implements a gRPC service: `features` answers the first call, and each other one is a method of `$inner`.
macro_rules! serve_calls {
    ($service:path, $inner:ty, $list:ident => $features:expr; $($call:ident($request:ty) -> $answer:ty = $method:ident;)*) => {
        #[tonic::async_trait]
        impl $service for $crate::csi::turns::Service<$inner> {
            async fn $list(&self, _: tonic::Request<wire::Nothing>) -> $crate::csi::turns::Answer<wire::Features> {
                Ok(tonic::Response::new($features))
            }

            $(async fn $call(&self, request: tonic::Request<$request>) -> $crate::csi::turns::Answer<$answer> {
                self.call(stringify!($call), request, <$inner>::$method).await
            })*
        }
    };
}
pub(super) use serve_calls;
