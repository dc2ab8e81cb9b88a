//! The trace of a run: a hash of every event with its time, counters of events that should occur,
//! and the first violation.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

/// The trace of one run.
pub(crate) struct Trace {
    started: Instant,
    is_verbose: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    hash: u64,
    events: u64,
    requests: u64,
    counters: BTreeMap<&'static str, u64>,
    violation: Option<String>,
}

/// More requests than any run needs that makes progress.
const MAX_REQUESTS: u64 = 3_000_000;

impl Trace {
    /// An empty trace that starts now. If `is_verbose`, every event is printed.
    pub(crate) fn new(is_verbose: bool) -> Self {
        Self { started: Instant::now(), is_verbose, state: Mutex::default() }
    }

    /// Milliseconds since the run started.
    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Counts a request, to detect a run that makes no progress.
    ///
    /// # Panics
    /// If there are too many requests.
    pub(crate) fn count_request(&self) {
        let mut state = self.lock();
        state.requests += 1;
        assert!(state.requests < MAX_REQUESTS, "the run makes no progress");
    }

    /// Records an event.
    pub(crate) fn note(&self, what: &'static str, numbers: &[u64]) {
        let now = self.now();
        let mut state = self.lock();
        let mut hash = state.hash;
        for number in [now, u64::from(number_of(what))].iter().chain(numbers) {
            hash = (hash ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        }
        state.hash = hash;
        state.events += 1;
        drop(state);
        if self.is_verbose {
            println!("{:>10} ms  {what} {numbers:?}", now);
        }
    }

    /// Counts an event that should occur in some runs.
    pub(crate) fn sometimes(&self, what: &'static str) {
        self.count(what, 1);
    }

    pub(crate) fn count(&self, what: &'static str, more: u64) {
        *self.lock().counters.entry(what).or_default() += more;
    }

    /// Records a violation. Only the first one is kept.
    pub(crate) fn violation(&self, what: String) {
        let now = self.now();
        if self.is_verbose {
            println!("{now:>10} ms  VIOLATION {what}");
        }
        self.lock().violation.get_or_insert(format!("at {now} ms: {what}"));
    }

    pub(crate) fn is_violated(&self) -> bool {
        self.lock().violation.is_some()
    }

    pub(crate) fn is_verbose(&self) -> bool {
        self.is_verbose
    }

    /// Hash, events, counters and violation.
    pub(crate) fn finish(&self) -> Finished {
        let state = self.lock();
        Finished {
            hash: state.hash,
            events: state.events,
            counters: state.counters.clone(),
            violation: state.violation.clone(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The results of a trace.
pub(crate) struct Finished {
    pub(crate) hash: u64,
    pub(crate) events: u64,
    pub(crate) counters: BTreeMap<&'static str, u64>,
    pub(crate) violation: Option<String>,
}

/// A number for a name.
fn number_of(name: &str) -> u32 {
    let fold = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    name.bytes().fold(0x811c_9dc5, fold)
}
