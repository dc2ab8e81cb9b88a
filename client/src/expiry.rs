//! Says in words and in the log that something expires soon, or has expired.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use torus_dial::expiry::{Lifetime, Phase};

use crate::clock::{now_ms, utc};

/// The log repeats an announcement after this time.
const REPEAT_MS: u64 = 24 * 3_600_000;
/// With more subjects than this, those that are due to be repeated are forgotten.
const SUBJECTS: usize = 1000;

/// The last announcement of each subject and end, and its time.
static ANNOUNCED: Mutex<BTreeMap<(String, u64), (Phase, u64)>> = Mutex::new(BTreeMap::new());

/// A sentence about `subject`, unless there is nothing to say in this phase.
pub fn describe(subject: &str, lifetime: Lifetime, phase: Phase) -> Option<String> {
    let [begin, end] = [lifetime.begin_ms, lifetime.end_ms].map(utc);
    match phase {
        Phase::Valid => None,
        Phase::NotYetValid => Some(format!("{subject} cannot be used before {begin}")),
        Phase::Expiring => Some(format!("{subject} will expire at {end}")),
        Phase::Expired => Some(format!("{subject} expired at {end}")),
    }
}

/// Logs that `subject` is not valid, or not for much longer: when its phase changes, and then once a day.
pub fn announce(subject: &str, lifetime: Lifetime, advice: &str) {
    let now_ms = now_ms();
    let phase = lifetime.phase(now_ms);
    let Some(text) = describe(subject, lifetime, phase) else { return };
    let mut announced = ANNOUNCED.lock();
    let is_recent = |at_ms: u64| at_ms.abs_diff(now_ms) < REPEAT_MS;
    let key = (subject.to_owned(), lifetime.end_ms);
    if announced.get(&key).is_some_and(|(last, at_ms)| *last == phase && is_recent(*at_ms)) {
        return;
    }
    if announced.len() > SUBJECTS {
        announced.retain(|_, (_, at_ms)| is_recent(*at_ms));
    }
    announced.insert(key, (phase, now_ms));
    match phase {
        Phase::Expiring => tracing::warn!("{text}: {advice}"),
        _ => tracing::error!("{text}: {advice}"),
    }
}
