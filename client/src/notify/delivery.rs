//! What a receiver is told, and when. Pure.
//!
//! A message is the difference between the problems that last and those that the receiver knows. So one that fails or has to
//! wait needs no queue, and a new leader goes on where the former one has stopped.
//!
//! Each problem has its own limits. The start of a problem is never held back. If it keeps recurring, its end is,
//! so the last word about a problem that lasts is never "resolved".

use std::cmp::Reverse;
use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

pub use super::news::{Entry, News};
use super::news::{Impact, Key};
pub use super::pending::PendingAlerts;
use crate::clock::span;
use crate::rate::Rate;

/// A problem that begins more often than this is flapping.
const STARTS: Rate = Rate { interval_ms: 2 * 3_600_000, burst: 3 };
/// How long the end of a flapping problem is held back.
const HOLD_MS: u64 = 30 * 60_000;
/// For a problem that becomes worse, but not much worse than it has been before.
const GROWTH: Rate = Rate { interval_ms: HOLD_MS, burst: 3 };
/// Some services take one request for each change. Further changes follow in the next message.
const CHANGES_MAX: usize = 50;

/// What a receiver was told.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct DeliveryState {
    #[n(0)]
    open: BTreeMap<Key, Entry>,
    /// Only version 0.2.0 uses it, and cannot decode a delivery state without it.
    #[n(1)]
    rested_ms: u64,
    /// Of the problems that are open, or have begun recently.
    #[n(2)]
    #[cbor(default)]
    histories: BTreeMap<Key, History>,
    /// What is told once, as it is over already.
    #[n(3)]
    #[cbor(default)]
    announcements: BTreeMap<Key, Entry>,
}

/// What limits the messages about one problem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct History {
    /// The states of [`STARTS`] and [`GROWTH`].
    #[n(0)]
    starts_ms: u64,
    #[n(1)]
    growth_ms: u64,
    /// When the receiver was told that the problem is flapping.
    #[n(2)]
    flapping_ms: Option<u64>,
    /// The worst that the receiver was told since the problem began.
    #[n(3)]
    peak: Option<Impact>,
    /// The least since the last message, if the problem has eased.
    #[n(4)]
    low: Option<Impact>,
}

impl DeliveryState {
    /// The message that is due, and the delivery state once it is delivered. `now_ms` is the time since 1970.
    pub fn next(&self, pending: &PendingAlerts, now_ms: u64) -> Option<(News, Self)> {
        let (mut news, mut then) = (News::default(), self.clone());
        then.histories.retain(|key, history| {
            !history.is_ahead_of(now_ms)
                && (self.open.contains_key(key) || history.starts_ms > now_ms)
        });
        let mut unchanged = self.known(pending);
        let mut due: Vec<_> = pending.seen.iter().filter(|(_, seen)| seen.is_due).collect();
        due.sort_by_key(|(_, seen)| Reverse(seen.entry.severity()));
        news.began.extend(std::mem::take(&mut then.announcements).into_values());
        for (key, seen) in due {
            if news.changes() >= CHANGES_MAX {
                break;
            }
            let history = then.histories.entry(key.clone()).or_default();
            let entry = match unchanged.get(key) {
                None => history.begin(seen.entry.clone(), now_ms),
                Some(told) if history.admit_worse(told.impact(), seen.entry.impact(), now_ms) => {
                    news.replaced.push(told.clone());
                    seen.entry.clone()
                }
                // It may have ended and begun again during the hold.
                Some(told) if history.flapping_ms.is_some() && !history.is_held(now_ms) => {
                    history.flapping_ms = None;
                    told.clone()
                }
                Some(_) => continue,
            };
            unchanged.remove(key);
            then.open.insert(key.clone(), entry.clone());
            news.began.push(entry);
        }
        for (key, told) in unchanged {
            let is_held = then.histories.get(&key).is_some_and(|history| history.is_held(now_ms));
            if pending.has_ended(&key) && !is_held && news.changes() < CHANGES_MAX {
                then.open.remove(&key);
                news.ended.push(told);
            } else {
                news.open.push(told);
            }
        }
        for list in [&mut news.ended, &mut news.open] {
            list.sort_by_key(|entry| Reverse(entry.severity()));
        }
        for (key, _) in pending.seen.iter().filter(|(_, seen)| seen.is_due) {
            let is_told = then.open.contains_key(key) || news.changes() >= CHANGES_MAX;
            assert!(is_told, "a problem that lasts is held back, or reported as resolved");
        }
        (news.changes() > 0).then_some((news, then))
    }

    /// A message that only repeats the open problems, if there are any.
    pub fn reminder(&self, pending: &PendingAlerts) -> Option<News> {
        let open: Vec<_> = self.known(pending).into_values().collect();
        (!open.is_empty()).then(|| News { open, ..News::default() })
    }

    /// The open problems in their newest words. They keep the impact that was told, by which services identify them.
    fn known(&self, pending: &PendingAlerts) -> BTreeMap<Key, Entry> {
        let mut known = self.open.clone();
        for (key @ (_, subject), entry) in &mut known {
            // Version 0.2.0 stores it only in the key.
            entry.subject.clone_from(subject);
            if let Some(seen) = pending.seen.get(key) {
                entry.message.clone_from(&seen.entry.message);
            }
        }
        known
    }

    /// Notes the problems that have eased. That is worth no message, but a relapse is.
    pub fn note_easing(&mut self, pending: &PendingAlerts) {
        for (key, told) in &self.open {
            if let Some(seen) = pending.seen.get(key)
                && pending.is_conclusive
                && seen.entry.impact() < told.impact()
            {
                let history = self.histories.entry(key.clone()).or_default();
                history.low = Some(history.low.unwrap_or(told.impact()).min(seen.entry.impact()));
            }
        }
    }

    /// Adds something to the next message that is over already.
    pub fn announce(&mut self, entry: Entry) {
        self.announcements.insert(entry.key(), entry);
        if self.announcements.len() > CHANGES_MAX {
            self.announcements.pop_first();
        }
    }

    /// Takes over what a daemon has told since it read `before`. Another one may have told something else meanwhile.
    pub fn merge(&mut self, before: &Self, after: &Self) {
        merge(&mut self.open, &before.open, &after.open);
        merge(&mut self.histories, &before.histories, &after.histories);
        merge(&mut self.announcements, &before.announcements, &after.announcements);
    }
}

fn merge<T: Clone + PartialEq>(
    into: &mut BTreeMap<Key, T>,
    before: &BTreeMap<Key, T>,
    after: &BTreeMap<Key, T>,
) {
    into.retain(|key, _| after.contains_key(key) || !before.contains_key(key));
    into.extend(after.clone().into_iter().filter(|(key, value)| before.get(key) != Some(value)));
}

impl History {
    /// Counts a start of the problem, and returns what the receiver is told.
    fn begin(&mut self, mut entry: Entry, now_ms: u64) -> Entry {
        *self = Self { starts_ms: self.starts_ms, ..Self::default() };
        if !STARTS.admit(&mut self.starts_ms, now_ms) {
            self.flapping_ms = Some(now_ms);
            let hold = span(HOLD_MS);
            entry.message += &format!("; this keeps recurring, so the next update is in {hold}");
        }
        entry
    }

    /// Counts a message that says that the problem has become worse, if one is due.
    fn admit_worse(&mut self, told: Impact, seen: Impact, now_ms: u64) -> bool {
        let peak @ (severity, extent) = self.peak.unwrap_or(told);
        // An extent can double only a few times, so this needs no limit.
        let is_much_worse = seen > peak && seen >= (severity, extent.saturating_mul(2));
        let is_worse = seen > self.low.unwrap_or(told);
        let is_admitted = is_much_worse || (is_worse && GROWTH.admit(&mut self.growth_ms, now_ms));
        if is_admitted {
            self.peak = Some(peak.max(seen));
            self.low = None;
        }
        is_admitted
    }

    fn is_held(&self, now_ms: u64) -> bool {
        self.flapping_ms.is_some_and(|since_ms| now_ms.abs_diff(since_ms) < HOLD_MS)
    }

    /// Whether it was written by a clock that was far ahead, which must not silence the problem.
    fn is_ahead_of(&self, now_ms: u64) -> bool {
        let limit = |rate: Rate| now_ms + (rate.burst + 1) * rate.interval_ms;
        self.starts_ms > limit(STARTS) || self.growth_ms > limit(GROWTH)
    }
}

// The names of earlier releases.
#[doc(hidden)]
pub use self::{DeliveryState as Ledger, PendingAlerts as Sightings};

#[cfg(test)]
mod tests;
