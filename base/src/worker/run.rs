//! One run of a worker.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::control::Control;
use super::state::{Subject, WorkerError};
use crate::{Backoff, catch_panic};

/// An attempt that fails late is followed by a pause of this many times its duration, up to a limit.
const REST_FACTOR: u32 = 10;
const REST_MAX: Duration = Duration::from_secs(600);

/// A run in progress.
pub struct Run<'a> {
    control: &'a Control,
    requests: Vec<oneshot::Sender<Result<(), String>>>,
    /// The subjects that still need work. The errors of others are forgotten.
    subjects: BTreeSet<Subject>,
}

impl<'a> Run<'a> {
    /// Whether an operator has asked for this run. Then it should also do what could wait.
    pub fn is_requested(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Whether an operator has paused the worker, and waits for the end of this run.
    pub fn must_stop(&self) -> bool {
        self.control.read(|state| state.must_stop)
    }

    /// Asks [`must_stop`](Self::must_stop) from within an [attempt](Self::attempt).
    pub fn stop_signal(&self) -> impl Fn() -> bool + use<'a> {
        let control = self.control;
        move || control.read(|state| state.must_stop)
    }

    /// Does the work for one of several subjects, such as `volume db`. An error or a panic holds up only that subject: it
    /// is skipped until its pause is over. So each run must offer all subjects that need work.
    pub async fn attempt<T>(
        &mut self,
        subject: String,
        backoff: Backoff,
        work: impl Future<Output = Result<T, WorkerError>>,
    ) -> Option<T> {
        let subject = Some(subject);
        let began = Instant::now();
        self.subjects.insert(subject.clone());
        let streak = self.control.read(|state| {
            state.streaks.get(&subject).map(|streak| (streak.count, streak.retry_at))
        });
        let (count, retry_at) = streak.unwrap_or((0, began));
        if self.must_stop() || (began < retry_at && !self.is_requested()) {
            return None;
        }
        let result = catch_panic(work).await.unwrap_or_else(|panic| Err(panic.into()));
        self.control.change(|state| match result {
            Ok(done) => {
                state.streaks.remove(&subject);
                Some(done)
            }
            Err(error) => {
                let pause = backoff.after(count).max(REST_MAX.min(began.elapsed() * REST_FACTOR));
                state.note(self.control.name, subject, error, pause);
                None
            }
        })
    }

    /// `None` if the worker is paused.
    pub(super) fn begin(control: &'a Control) -> Option<Self> {
        control.change(|state| {
            if !state.may_run() {
                return None;
            }
            let requests = std::mem::take(&mut state.requests);
            state.is_running = true;
            state.must_stop = false;
            Some(Self { control, requests, subjects: BTreeSet::new() })
        })
    }

    pub(super) fn end(self, result: Result<(), WorkerError>) {
        let error = self.control.change(|state| {
            match result {
                Err(error) => state.note(self.control.name, None, error, Duration::ZERO),
                Ok(()) if state.must_stop => {}
                Ok(()) => state.streaks.retain(|subject, _| self.subjects.contains(subject)),
            }
            let stopped = state.must_stop.then(|| "it was paused before the end".to_owned());
            let error = stopped.or_else(|| state.worst_error());
            if error.is_none() {
                state.succeeded = Some(Instant::now());
            }
            state.runs += 1;
            state.is_running = false;
            error
        });
        for request in self.requests {
            // The caller may be gone.
            drop(request.send(error.clone().map_or(Ok(()), Err)));
        }
    }
}
