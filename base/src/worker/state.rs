//! What is known about a worker: its runs, and what keeps them from succeeding.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::time::Duration;

use minicbor::{Decode, Encode};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::{Panic, chain};

/// A worker *keeps failing* after a panic, or when something has failed this often in a row, and for this long. An
/// election or the restart of a peer is over sooner.
const FAILURES: u32 = 3;
const FAILING_TIME: Duration = Duration::from_secs(300);

/// Why work was not done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkerError {
    /// It waits for something that is reported elsewhere, such as a peer that is down. This is no failure.
    Postponed(String),
    Failed(String),
    Panicked(String),
}

impl WorkerError {
    pub fn postponed(why: impl Into<String>) -> Self {
        Self::Postponed(why.into())
    }

    /// The work needs a later version of some other process.
    pub fn until_upgraded() -> Self {
        Self::postponed("some hosts must be upgraded first")
    }

    pub(super) fn is_failure(&self) -> bool {
        !matches!(self, Self::Postponed(_))
    }
}

impl<E: Error> From<E> for WorkerError {
    fn from(error: E) -> Self {
        Self::Failed(chain(&error))
    }
}

impl From<Panic> for WorkerError {
    fn from(Panic(message): Panic) -> Self {
        Self::Panicked(message)
    }
}

impl fmt::Display for WorkerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Postponed(why) | Self::Failed(why) => f.write_str(why),
            Self::Panicked(message) => {
                write!(f, "Torus has a bug ({message}); please report it with the daemon's log")
            }
        }
    }
}

/// A worker at one moment. Programs of different versions exchange it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct WorkerStatus {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub is_paused: bool,
    #[n(2)]
    pub is_running: bool,
    #[n(3)]
    pub keeps_failing: bool,
    /// Why work is left undone now.
    #[n(4)]
    pub setback: Option<String>,
    /// Runs that have ended.
    #[n(5)]
    pub runs: u64,
    /// Failed runs, and failed attempts within runs.
    #[n(6)]
    pub failures: u64,
    /// Milliseconds since a run has left nothing undone.
    #[n(7)]
    pub success_age_ms: Option<u64>,
    /// The last failure, also if it is over, and the milliseconds since.
    #[n(8)]
    pub last_error: Option<String>,
    #[n(9)]
    pub error_age_ms: Option<u64>,
}

/// What an error is about: the name of a subject, or `None` for a run as a whole.
pub(super) type Subject = Option<String>;

/// The errors of one subject since its last success.
pub(super) struct Streak {
    last: WorkerError,
    pub(super) count: u32,
    /// How many of the last ones were failures, and when the first of those was.
    failures: Option<(u32, Instant)>,
    keeps_failing: bool,
    pub(super) retry_at: Instant,
}

#[derive(Default)]
pub(super) struct RunState {
    pub(super) is_paused: bool,
    pub(super) is_running: bool,
    /// The worker was paused after the present run began.
    pub(super) must_stop: bool,
    /// Each waits for the result of a run that has not begun yet.
    pub(super) requests: Vec<oneshot::Sender<Result<(), String>>>,
    pub(super) streaks: BTreeMap<Subject, Streak>,
    pub(super) runs: u64,
    pub(super) succeeded: Option<Instant>,
    failures: u64,
    failed: Option<(Instant, String)>,
}

impl RunState {
    pub(super) fn may_run(&self) -> bool {
        !self.is_paused || !self.requests.is_empty()
    }

    /// Remembers an error. Logs it if it begins a streak, or makes it a problem.
    pub(super) fn note(
        &mut self,
        worker: &str,
        subject: Subject,
        last: WorkerError,
        pause: Duration,
    ) {
        let now = Instant::now();
        let error = line(&subject, &last);
        let former = self.streaks.remove(&subject);
        let (earlier, since) = former.as_ref().and_then(|it| it.failures).unwrap_or((0, now));
        let failures = last.is_failure().then_some((earlier.saturating_add(1), since));
        let kept_failing = former.as_ref().is_some_and(|it| it.keeps_failing);
        let keeps_failing = matches!(last, WorkerError::Panicked(_))
            || (kept_failing && last.is_failure())
            || failures.is_some_and(|(count, _)| count >= FAILURES && now - since >= FAILING_TIME);
        if keeps_failing && !kept_failing {
            tracing::warn!(worker, error, "a worker keeps failing");
        } else if last.is_failure() && earlier == 0 {
            tracing::info!(worker, error, "a worker has failed; retrying later");
        } else {
            tracing::debug!(worker, error, "a worker has left work undone");
        }
        if last.is_failure() {
            self.failures += 1;
            self.failed = Some((now, error));
        }
        let count = former.map_or(1, |it| it.count.saturating_add(1));
        let streak = Streak { last, count, failures, keeps_failing, retry_at: now + pause };
        self.streaks.insert(subject, streak);
    }

    /// The worst of the present errors.
    pub(super) fn worst_error(&self) -> Option<String> {
        let worst = self.streaks.iter().max_by_key(|(_, it)| (it.keeps_failing, it.failures));
        worst.map(|(subject, streak)| line(subject, &streak.last))
    }

    pub(super) fn status(&self, name: &str) -> WorkerStatus {
        let age_ms = |at: Instant| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        WorkerStatus {
            name: name.to_owned(),
            is_paused: self.is_paused,
            is_running: self.is_running,
            keeps_failing: self.streaks.values().any(|streak| streak.keeps_failing),
            setback: self.worst_error(),
            runs: self.runs,
            failures: self.failures,
            success_age_ms: self.succeeded.map(age_ms),
            last_error: self.failed.as_ref().map(|(_, error)| error.clone()),
            error_age_ms: self.failed.as_ref().map(|(at, _)| age_ms(*at)),
        }
    }
}

fn line(subject: &Subject, error: &WorkerError) -> String {
    match subject {
        Some(subject) => format!("{subject}: {error}"),
        None => error.to_string(),
    }
}
