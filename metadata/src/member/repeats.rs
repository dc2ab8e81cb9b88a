//! Joins the repeats of a command to its first call. Clients repeat what is not answered soon, and a slow leader must
//! not get more entries for that.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;

use crate::model::{RequestId, Response};
use crate::rpc::Failure;

type Commit = BoxFuture<'static, Result<Response, Failure>>;

/// The commands that wait for their commit. Each is cancelled with its last call.
#[derive(Clone, Default)]
pub(super) struct Repeats(Arc<Mutex<BTreeMap<RequestId, WeakShared<Commit>>>>);

/// Removes a request when its commit has ended or is cancelled.
struct Pending(Repeats, RequestId);

impl Drop for Pending {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

impl Repeats {
    /// The commit that an earlier call of this request has begun, or else `commit`.
    pub(super) fn join(&self, request: RequestId, commit: Commit) -> Shared<Commit> {
        let mut all = self.0.lock();
        if let Some(earlier) = all.get(&request).and_then(WeakShared::upgrade) {
            return earlier;
        }
        let pending = Pending(self.clone(), request);
        let commit = commit.inspect(move |_| drop(pending)).boxed().shared();
        all.extend(commit.downgrade().map(|weak| (request, weak)));
        commit
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    const REQUEST: RequestId = RequestId { client: uuid::Uuid::nil(), sequence: 1 };

    #[tokio::test]
    async fn a_repeat_gets_the_result_of_the_first_call_and_nothing_is_left() {
        let repeats = Repeats::default();
        let first = repeats.join(REQUEST, ready(Err(Failure::NoSpace)).boxed());
        let repeat = repeats.join(REQUEST, pending().boxed());
        drop(first);
        assert!(matches!(repeat.await, Err(Failure::NoSpace)));
        assert!(repeats.0.lock().is_empty());
        drop(repeats.join(REQUEST, pending().boxed()));
        assert!(repeats.0.lock().is_empty(), "it was cancelled");
    }
}
