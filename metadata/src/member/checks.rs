//! The admission checks that are running on the leader. A call times out within seconds, and a check can take minutes. So
//! it runs by itself, and the repeated calls of its request wait for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::model::RequestId;
use crate::rpc::{Failure, Reply};

/// How long a call waits for a verdict. A member that relays it waits a little longer.
const PATIENCE: Duration = Duration::from_millis(1500);
/// A check is cancelled when nobody has asked for it for this long. Its result is kept as long.
const ABANDONED: Duration = Duration::from_secs(5);

type Outcome = Result<Reply, Failure>;

#[derive(Clone, Default)]
pub(super) struct Checks(Arc<Mutex<BTreeMap<RequestId, Check>>>);

struct Check {
    outcome: watch::Receiver<Option<Outcome>>,
    asked_at: Instant,
}

impl Checks {
    /// Starts `check` with `spawn`, unless an earlier call of this request has done so. Returns [`Reply::Pending`] if it
    /// takes long.
    pub(super) async fn join(
        &self,
        request: RequestId,
        check: impl Future<Output = Outcome> + Send + 'static,
        spawn: impl FnOnce(BoxFuture<'static, ()>),
    ) -> Outcome {
        let mut outcome = {
            let mut checks = self.0.lock();
            let known = checks.entry(request).or_insert_with(|| {
                let (sender, outcome) = watch::channel(None);
                spawn(self.clone().run(request, check, sender).boxed());
                Check { outcome, asked_at: Instant::now() }
            });
            known.asked_at = Instant::now();
            known.outcome.clone()
        };
        match timeout(PATIENCE, outcome.wait_for(Option::is_some)).await {
            Ok(ended) => ended.ok().and_then(|it| it.clone()).unwrap_or(Err(Failure::Unavailable)),
            Err(_) => Ok(Reply::Pending),
        }
    }

    async fn run(
        self,
        request: RequestId,
        check: impl Future<Output = Outcome>,
        sender: watch::Sender<Option<Outcome>>,
    ) {
        let end = || Some(self.0.lock().get(&request)?.asked_at + ABANDONED);
        let abandoned = async {
            while let Some(end) = end().filter(|end| Instant::now() < *end) {
                sleep_until(end).await;
            }
        };
        tokio::select! {
            outcome = check => {
                // After a failure, the next call begins anew.
                let is_final = outcome.is_ok();
                sender.send_replace(Some(outcome));
                if is_final {
                    sleep(ABANDONED).await;
                }
            }
            () = abandoned => {}
        }
        self.0.lock().remove(&request);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const REQUEST: RequestId = RequestId { client: uuid::Uuid::nil(), sequence: 1 };

    /// Asks once for a check that takes a minute. Returns whether it has ended.
    async fn ask(checks: &Checks, ended: &Arc<AtomicUsize>) -> bool {
        let ended = Arc::clone(ended);
        let check = async move {
            sleep(Duration::from_secs(60)).await;
            ended.fetch_add(1, Ordering::Relaxed);
            Ok(Reply::Objections(Ok(Vec::new())))
        };
        let reply = checks.join(REQUEST, check, |task| drop(tokio::spawn(task))).await;
        !matches!(reply.unwrap(), Reply::Pending)
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_runs_once_for_all_calls_of_its_request() {
        let (checks, ended) = Default::default();
        while !ask(&checks, &ended).await {}
        assert!(ask(&checks, &ended).await);
        sleep(2 * ABANDONED).await;
        assert_eq!((ended.load(Ordering::Relaxed), checks.0.lock().len()), (1, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_that_nobody_waits_for_is_not_made() {
        let (checks, ended) = Default::default();
        assert!(!ask(&checks, &ended).await);
        sleep(Duration::from_secs(120)).await;
        assert_eq!((ended.load(Ordering::Relaxed), checks.0.lock().len()), (0, 0));
    }
}
