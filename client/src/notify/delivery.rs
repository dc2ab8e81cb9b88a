//! What a receiver is told, and when. Pure.
//!
//! A message is the difference between the problems that last and those that the receiver knows. So one that fails or has to
//! wait needs no queue, and a new leader goes on where the former one has stopped.
//!
//! Each problem has its own limits. The start of a problem is never held back. If it keeps recurring, its end is,
//! so the last word about a problem that lasts is never "resolved".
//!
//! A message that fails may have arrived, whole or in part. So each alert counts as *loose* from before its first attempt, until
//! the receiver has confirmed its start or its end.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use super::message::what;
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
/// Further changes follow in the next message.
const CHANGES_MAX: usize = 50;
/// Keeps the record small while a receiver fails for weeks.
const LOOSE_MAX: usize = 256;
/// The longest pause that a receiver can ask for.
pub(super) const PAUSE_MAX_MS: u64 = 3_600_000;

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
    /// The alerts that the receiver may have open besides those above, the oldest first.
    #[n(4)]
    #[cbor(default)]
    loose: Vec<Loose>,
    /// The end of the pause that the receiver has asked for.
    #[n(5)]
    #[cbor(default)]
    paused_until_ms: u64,
}

/// An alert that has to be resolved, unless it becomes the open one of its problem.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct Loose {
    #[n(0)]
    entry: Entry,
    /// When it was sent, if it stands for no problem. People get some time to see it.
    #[n(1)]
    announced_ms: Option<u64>,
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
        // With one event in each message, the receiver confirms each.
        let most = if pending.takes_events { 1 } else { CHANGES_MAX };
        while news.changes() < most
            && let Some((_, entry)) = then.announcements.pop_first()
        {
            then.note_announcement(&entry, pending, now_ms);
            news.began.push(entry);
        }
        let mut unchanged = self.known(pending);
        let mut due: Vec<_> = pending.seen.iter().filter(|(_, seen)| seen.is_due).collect();
        due.sort_by_key(|(_, seen)| Reverse(seen.entry.severity()));
        for (key, seen) in due {
            let history = then.histories.entry(key.clone()).or_default();
            let entry = match unchanged.get(key) {
                _ if news.changes() >= most => break,
                None => history.begin(seen.entry.clone(), now_ms),
                Some(told) if history.admit_worse(told.impact(), seen.entry.impact(), now_ms) => {
                    news.replaced.extend((!pending.takes_events).then(|| told.clone()));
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
            news.began.push(then.raise(entry, pending));
        }
        for (key, told) in unchanged {
            let is_held = then.histories.get(&key).is_some_and(|history| history.is_held(now_ms));
            if pending.has_ended(&key) && !is_held && news.changes() < most {
                then.open.remove(&key);
                then.loose.retain(|it| pending.takes_events || it.entry.key() != key);
                news.ended.push(told);
            } else {
                news.open.push(told);
            }
        }
        then.resolve_loose(&mut news, pending, most, now_ms);
        for list in [&mut news.ended, &mut news.open] {
            list.sort_by_key(|entry| Reverse(entry.severity()));
        }
        for (key, _) in pending.seen.iter().filter(|(_, seen)| seen.is_due) {
            let is_told = then.open.contains_key(key) || news.changes() >= most;
            assert!(is_told, "a problem that lasts is held back, or reported as resolved");
        }
        (news.changes() > 0).then_some((news, then))
    }

    /// Makes this the open alert of its problem. It keeps the name that the cluster had for the former ones.
    fn raise(&mut self, mut entry: Entry, pending: &PendingAlerts) -> Entry {
        let key = entry.key();
        let loose = self.loose.iter().map(|it| &it.entry).find(|it| it.key() == key);
        let former = self.open.get(&key).or(loose).and_then(|it| it.cluster.clone());
        entry.cluster = former.or_else(|| pending.cluster.clone());
        if let Some(replaced) = self.open.insert(key.clone(), entry.clone()) {
            self.loosen(&Entry { subject: key.1.clone(), ..replaced }, None);
        }
        // Other services forget an alert that is not repeated, or have none.
        let stays = |it: &Entry| it.key() != key || (pending.takes_events && !it.is_alert(&entry));
        self.loose.retain(|it| stays(&it.entry));
        entry
    }

    fn resolve_loose(
        &mut self,
        news: &mut News,
        pending: &PendingAlerts,
        most: usize,
        now_ms: u64,
    ) {
        self.loose.retain(|Loose { entry, announced_ms }| {
            let is_over = match (announced_ms, self.open.get(&entry.key())) {
                (Some(at_ms), _) => now_ms.abs_diff(*at_ms) >= HOLD_MS,
                (None, Some(open)) => pending.takes_events && !open.is_alert(entry),
                (None, None) => pending.has_ended(&entry.key()),
            };
            let is_told = news.ended.iter().any(|it| it.key() == entry.key());
            let is_resolved = is_over && news.changes() < most;
            news.ended.extend((is_resolved && !is_told).then(|| entry.clone()));
            !is_resolved
        });
    }

    fn loosen(&mut self, entry: &Entry, announced_ms: Option<u64>) {
        if let Some(known) = self.loose.iter_mut().find(|it| it.entry.is_alert(entry)) {
            known.announced_ms = announced_ms.or(known.announced_ms);
        } else {
            // A resolution gives no advice.
            let entry = Entry { message: what(entry), ..entry.clone() };
            self.loose.push(Loose { entry, announced_ms });
            self.loose.drain(..self.loose.len().saturating_sub(LOOSE_MAX));
        }
    }

    /// Notes an alert that no end of a problem will resolve.
    pub(super) fn note_announcement(
        &mut self,
        entry: &Entry,
        pending: &PendingAlerts,
        now_ms: u64,
    ) {
        if pending.takes_events {
            self.loosen(entry, Some(now_ms));
        }
    }

    /// Notes that a message is about to be sent, and so may arrive even if it fails.
    pub(super) fn attempt(&mut self, news: &News, pending: &PendingAlerts, now_ms: u64) {
        for entry in &news.began {
            match self.announcements.contains_key(&entry.key()) {
                true => self.note_announcement(entry, pending, now_ms),
                false => self.loosen(entry, None),
            }
        }
        // If such a problem returns, the receiver has to be told again.
        for entry in &news.ended {
            if self.open.get(&entry.key()).is_some_and(|open| open.impact() == entry.impact()) {
                self.open.remove(&entry.key());
            }
            self.loosen(entry, None);
        }
    }

    /// A pause that seems longer than any can be was noted by a clock that was ahead.
    pub(super) fn is_paused(&self, now_ms: u64) -> bool {
        (1..=2 * PAUSE_MAX_MS).contains(&self.paused_until_ms.saturating_sub(now_ms))
    }

    #[cfg(test)]
    pub(super) fn forget_loose(&mut self) {
        self.loose.clear();
    }

    pub(super) fn pause_until(&mut self, until_ms: u64) {
        self.paused_until_ms = until_ms;
    }

    /// How many alerts the receiver may have open.
    pub fn alerts(&self) -> usize {
        self.open.len() + self.loose.len()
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
        let own = self.open.clone();
        merge(&mut self.open, &before.open, &after.open);
        self.loose.retain(|it| after.loose.contains(it) || !before.loose.contains(it));
        for it in after.loose.iter().filter(|it| !before.loose.contains(it)) {
            self.loosen(&it.entry, it.announced_ms);
        }
        // The daemon could not resolve the alerts that it did not know of.
        for (key, entry) in &own {
            let is_in = |state: &Self| state.open.get(key).is_some_and(|it| it.is_alert(entry));
            if !is_in(before) && !is_in(self) {
                self.loosen(entry, None);
            }
        }
        if after.paused_until_ms != before.paused_until_ms {
            self.paused_until_ms = after.paused_until_ms;
        }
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
