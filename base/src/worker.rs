//! The one form of background work.
//!
//! A [`Worker`] says when there is work, and does it in *runs*. [`Workers::drive`] does the rest: it catches panics,
//! remembers failures, backs off after them, and obeys an operator who pauses the worker or asks for a run.
//!
//! The future of `drive` is `Send` if those of the worker are. It wakes tasks in a fixed order, as simulations need.

mod control;
mod run;
mod state;
#[cfg(test)]
mod tests;

use std::time::Duration;

use tokio::time::sleep;

use self::control::Control;
pub use self::control::{WorkerHandle, Workers};
pub use self::run::Run;
use self::state::RunState;
pub use self::state::{WorkerError, WorkerStatus};
use crate::{Backoff, catch_panic};

/// The pauses after a run has failed as a whole.
const RETRY: Backoff = Backoff::new(Duration::from_millis(400), Duration::from_secs(5));

/// Background work. A worker is used again after a panic, so it must be able to go on from any state of its fields.
#[expect(async_fn_in_trait, reason = "only some workers are Send")]
pub trait Worker {
    /// Operators and their scripts use it, so it never changes.
    fn name(&self) -> &'static str;

    /// Returns when a run is due. It is cancelled when an operator asks for one.
    async fn wait(&mut self);

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError>;

    /// A run is due but has to wait, because the worker is paused or its last run has failed.
    fn hold(&mut self) {}
}

impl Workers {
    /// Lists the worker from this call on, and runs it until the future is dropped.
    pub fn drive<W: Worker>(&self, mut worker: W) -> impl Future<Output = ()> + use<W> {
        let registration = self.register(worker.name());
        async move {
            let control = registration.control();
            let mut backoff = RETRY;
            let mut pause = None;
            loop {
                let waited = catch_panic(wait_for_turn(&mut worker, control, pause)).await;
                let mut run = begin(&mut worker, control).await;
                let work = async {
                    waited?;
                    assert!(!control.must_panic, "a test has asked for this");
                    worker.run(&mut run).await
                };
                let result = catch_panic(work).await.unwrap_or_else(|panic| Err(panic.into()));
                let has_failed = result.as_ref().is_err_and(WorkerError::is_failure);
                run.end(result);
                pause = has_failed.then(|| backoff.pause());
                if !has_failed {
                    backoff.reset();
                }
            }
        }
    }
}

/// `pause` follows a failure, and takes the place of the worker's own wait.
async fn wait_for_turn(worker: &mut impl Worker, control: &Control, pause: Option<Duration>) {
    let due = async {
        match pause {
            Some(pause) => {
                worker.hold();
                sleep(pause).await;
            }
            None => worker.wait().await,
        }
    };
    tokio::select! {
        biased;
        () = control.until(|state| !state.requests.is_empty()) => {}
        () = due => {}
    }
}

/// Begins a run as soon as the worker is not paused, or one is requested.
async fn begin<'a>(worker: &mut impl Worker, control: &'a Control) -> Run<'a> {
    loop {
        if let Some(run) = Run::begin(control) {
            return run;
        }
        worker.hold();
        control.until(RunState::may_run).await;
    }
}
