//! Waits for a state with a time limit. Only this module reads the clock.

use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

use crate::process::run;
use crate::tools::binary;

/// The pause between two looks grows with the time waited. Most looks start a program, which takes the cores from the
/// work that the test waits for.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// Measures how long something takes.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    #[expect(clippy::disallowed_methods, reason = "the tests measure real processes")]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

/// What a busy or slow machine may need in addition to a limit that is a promise to users: ten times as long as
/// a program takes that does nothing.
#[track_caller]
pub fn slack() -> Duration {
    const BOUND: Duration = Duration::from_secs(60);
    let watch = Stopwatch::start();
    run(&binary("torusctl"), ["version"], BOUND).success();
    watch.elapsed() * 10
}

/// Calls `look` until it returns `Ok`. Its `Err` is the state that it saw instead.
///
/// Panics after `bound` with the last state seen.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "the pause between two checks of a state")]
pub fn wait_until<T, S: Display>(
    what: &str,
    bound: Duration,
    mut look: impl FnMut() -> Result<T, S>,
) -> T {
    let watch = Stopwatch::start();
    loop {
        match look() {
            Ok(value) => return value,
            Err(seen) if watch.elapsed() > bound => {
                panic!("timed out after {bound:?} waiting until {what}; last state: {seen}")
            }
            Err(_) => thread::sleep((watch.elapsed() / 3).clamp(PAUSE_MIN, PAUSE_MAX)),
        }
    }
}
