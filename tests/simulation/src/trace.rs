//! The trace of a run: a hash of every event with its time, counters of events that should occur,
//! and the first violation or panic.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic;
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::Duration;

use crate::Report;

thread_local! {
    /// The first panic of the code under test, as tokio catches panics of tasks.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// The trace of the run on this thread.
pub struct Trace {
    clock: Box<dyn Fn() -> Duration + Send + Sync>,
    is_verbose: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    hash: u64,
    events: u64,
    counters: BTreeMap<&'static str, u64>,
    violation: Option<String>,
}

impl Trace {
    /// An empty trace. `clock` returns the simulated time. If `is_verbose`, every event is printed.
    pub fn new(clock: impl Fn() -> Duration + Send + Sync + 'static, is_verbose: bool) -> Self {
        watch_for_panics();
        Self { clock: Box::new(clock), is_verbose, state: Mutex::default() }
    }

    /// The simulated time since the run started.
    pub fn now(&self) -> Duration {
        (self.clock)()
    }

    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.now().as_millis()).unwrap_or(u64::MAX)
    }

    /// Records an event that consists of a name and numbers. It is formatted only if it is printed.
    pub fn note(&self, what: &'static str, numbers: &[u64]) {
        let fold = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        let head = [self.now_ms(), u64::from(what.bytes().fold(0x811c_9dc5, fold))];
        self.record(format_args!("{what} {numbers:?}"), |hash| {
            head.iter().chain(numbers).fold(hash, |hash, number| mix(hash ^ number))
        });
    }

    /// Records an event; returns its number, which orders it among all events.
    pub fn note_text(&self, event: &str) -> u64 {
        let fold = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        self.record(event, |hash| mix(event.bytes().fold(hash ^ self.now_ms(), fold)))
    }

    /// Counts an event that should occur in some runs.
    pub fn sometimes(&self, what: &'static str) {
        self.count(what, 1);
    }

    pub fn count(&self, what: &'static str, more: u64) {
        *self.lock().counters.entry(what).or_default() += more;
    }

    /// Records a violation. Only the first one is kept.
    pub fn violation(&self, what: impl Display) {
        self.print(format_args!("VIOLATION {what}"));
        self.lock().violation.get_or_insert(format!("at {} ms: {what}", self.now_ms()));
    }

    /// Whether there was a violation or a panic.
    pub fn has_failed(&self) -> bool {
        self.lock().violation.is_some() || PANIC.with_borrow(Option::is_some)
    }

    pub fn is_verbose(&self) -> bool {
        self.is_verbose
    }

    /// The result of the run of `seed`, which has ended after `simulated_ms`.
    pub fn finish(&self, seed: u64, simulated_ms: u64) -> Report {
        let State { hash, events, counters, violation } = std::mem::take(&mut *self.lock());
        let counters = counters.into_iter().map(|(what, count)| (what.to_owned(), count)).collect();
        let violation = PANIC.take().map(|panic| format!("a panic: {panic}")).or(violation);
        Report { seed, hash, events, simulated_ms, counters, violation }
    }

    fn record(&self, event: impl Display, next_hash: impl FnOnce(u64) -> u64) -> u64 {
        self.print(event);
        let mut state = self.lock();
        state.hash = next_hash(state.hash);
        state.events += 1;
        state.events
    }

    fn print(&self, line: impl Display) {
        if self.is_verbose {
            println!("{:>10} ms  {line}", self.now_ms());
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn mix(hash: u64) -> u64 {
    hash.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}

/// Turns all checks of invariants on, and records the panics of this thread from now on. Only those outside the simulated code are printed.
fn watch_for_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        torus_base::enable_checks();
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            PANIC.with_borrow_mut(|panic| panic.get_or_insert(info.to_string()).len());
            if tokio::runtime::Handle::try_current().is_err() {
                before(info);
            }
        }));
    });
    PANIC.take();
}
