//! The entries that a daemon has yet to add to the audit trail: those of logins, which must work without a majority,
//! and those of refusals, which anybody can cause.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use torus_dial::Caller;

use crate::clock::now_ms;
use crate::model::AuditEntry;

/// Of one user. Further ones are only counted.
const WAITING_MAX: usize = 100;

#[derive(Default)]
pub struct AuditOutbox(Mutex<Content>);

#[derive(Default)]
struct Content {
    /// By user.
    entries: BTreeMap<String, VecDeque<Repeated>>,
    /// The first refusal that was not released yet: of each user, and for strangers of each attempt.
    refusals: BTreeMap<String, Repeated>,
    refused: u64,
}

/// An entry that also stands for some later ones.
#[derive(Clone)]
struct Repeated {
    entry: AuditEntry,
    more: u64,
}

impl Content {
    fn add(&mut self, new: Repeated) {
        let own = self.entries.entry(new.entry.user.clone()).or_default();
        let is_full = own.len() >= WAITING_MAX;
        match own.back_mut() {
            Some(last) if is_full => last.more += 1 + new.more,
            _ => own.push_back(new),
        }
    }
}

impl AuditOutbox {
    pub fn add(&self, entry: AuditEntry) {
        self.0.lock().add(Repeated { entry, more: 0 });
    }

    /// Counts a refusal. `attempt` is `None` for one that is not worth an entry, as programs ask for what they may see.
    pub fn refuse(&self, caller: &Caller, attempt: Option<&str>) {
        let mut content = self.0.lock();
        content.refused += 1;
        let Some(attempt) = attempt else { return };
        let first = || Repeated {
            entry: AuditEntry::by(caller, now_ms(), format!("refused: {attempt}")),
            more: 0,
        };
        // Otherwise a script with an old token would hide the guessing of a password. Strangers choose none of these texts.
        let key = caller.user.as_ref().map_or_else(|| attempt.to_owned(), |_| caller.to_string());
        content.refusals.entry(key).and_modify(|it| it.more += 1).or_insert_with(first);
    }

    /// How many requests this daemon has refused.
    pub fn refused(&self) -> u64 {
        self.0.lock().refused
    }

    /// Makes entries of the refusals for whose key that `is_due`.
    pub fn release_refusals(&self, mut is_due: impl FnMut(&str) -> bool) {
        let mut content = self.0.lock();
        let due: Vec<_> = content.refusals.extract_if(.., |user, _| is_due(user)).collect();
        due.into_iter().for_each(|(_, refusal)| content.add(refusal));
    }

    /// The oldest entry. It stays until it is [removed](Self::remove).
    pub fn oldest(&self) -> Option<AuditEntry> {
        let content = self.0.lock();
        let fronts = content.entries.values().filter_map(VecDeque::front);
        let Repeated { mut entry, more } = fronts.min_by_key(|it| it.entry.at_ms)?.clone();
        if more > 0 {
            entry.change += &format!(" (and {more} more)");
        }
        Some(entry)
    }

    pub fn remove(&self, oldest: &AuditEntry) {
        let mut content = self.0.lock();
        content.entries.get_mut(&oldest.user).and_then(VecDeque::pop_front);
        content.entries.retain(|_, own| !own.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(outbox: &AuditOutbox) -> Vec<String> {
        let next = || outbox.oldest().inspect(|it| outbox.remove(it));
        std::iter::from_fn(next).map(|it| it.change).collect()
    }

    #[test]
    fn floods_are_counted_and_take_no_room() {
        let (outbox, caller) =
            (AuditOutbox::default(), Caller { user: None, address: [10, 0, 0, 1].into() });
        (0..1000).for_each(|at| outbox.refuse(&caller, (at % 2 == 0).then_some("a")));
        outbox.release_refusals(|_| false);
        assert_eq!((outbox.refused(), outbox.oldest()), (1000, None));
        outbox.release_refusals(|_| true);
        assert_eq!(drain(&outbox), ["refused: a (and 499 more)"]);

        (0..1000).for_each(|at| outbox.add(AuditEntry::by(&caller, at, "flood".to_owned())));
        outbox.add(AuditEntry::by_peer("a", 1000, "other".to_owned()));
        assert_eq!(drain(&outbox)[WAITING_MAX - 1..], ["flood (and 900 more)", "other"]);
    }
}
