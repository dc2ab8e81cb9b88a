//! The audit trail: what users have changed. Entries are numbered from 1.

use torus_dial::Caller;

use super::{Change, State};
use crate::model::{Answer, AuditEntry, FeatureLevel, Refusal};

/// The entries of one answer. This many are always kept.
const PAGE: usize = 1000;
/// Further entries are kept for this time, while the text of all fits into the size.
const AGE_MS: u64 = 400 * 24 * 3_600_000;
const SIZE_MAX: usize = 8 << 20;

impl State {
    /// Several daemons report the same change.
    pub(super) fn record_change(&mut self, entry: AuditEntry) -> Result<Change, Refusal> {
        let what = |it: &AuditEntry| (it.user.clone(), it.host.clone(), it.change.clone());
        if !self.audit.iter().rev().take(PAGE).any(|known| what(known) == what(&entry)) {
            self.add_audit_entry(entry);
        }
        Change::nothing()
    }

    /// Not a change for watches, so there is no new revision.
    pub(crate) fn add_audit_entry(&mut self, entry: AuditEntry) {
        self.audit_size += entry.size();
        self.audit.push_back(entry);
        let older = self.audit.len().saturating_sub(PAGE);
        if self.level < FeatureLevel(5) {
            // As old members do, so that all have the same state.
            self.audit_size -= self.audit.drain(..older).map(|it| it.size()).sum::<usize>();
            return;
        }
        while self.audit.len() > PAGE
            && let Some(oldest) = self.audit.front()
            && (self.audit_size > SIZE_MAX || self.is_expired(oldest))
        {
            self.audit_size -= oldest.size();
            self.audit.pop_front();
            self.audit_dropped += 1;
        }
    }

    /// All of the last page must agree: one entry from a clock that is ahead must not remove others.
    fn is_expired(&self, entry: &AuditEntry) -> bool {
        self.audit.iter().rev().take(PAGE).all(|it| it.at_ms.saturating_sub(entry.at_ms) > AGE_MS)
    }

    /// The entries after a number, or the last ones.
    pub(super) fn audit_page(&self, after: Option<u64>) -> Answer {
        let index = |after: u64| {
            usize::try_from(after.saturating_sub(self.audit_dropped)).unwrap_or(usize::MAX)
        };
        let start =
            after.map_or(self.audit.len().saturating_sub(PAGE), index).min(self.audit.len());
        let entries = self.audit.range(start..).take(PAGE).cloned().collect();
        Answer::Audit { entries, revision: self.revision, after: self.audit_dropped + start as u64 }
    }
}

impl AuditEntry {
    /// A change that a daemon has made for a caller.
    pub fn by(caller: &Caller, at_ms: u64, change: String) -> Self {
        Self { at_ms, user: caller.to_string(), host: caller.address.to_string(), change }
    }

    /// Bytes of text.
    pub(crate) fn size(&self) -> usize {
        self.user.len() + self.host.len() + self.change.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use crate::model::Command;

    /// A state with entries of these times, each of `size` bytes.
    fn trail(level: u32, times: impl Iterator<Item = u64>, size: usize) -> State {
        let mut state = State { level: FeatureLevel(level), ..State::default() };
        for at_ms in times {
            let (user, host) = Default::default();
            state.add_audit_entry(AuditEntry { at_ms, user, host, change: "x".repeat(size) });
        }
        state
    }

    #[test]
    fn the_trail_is_limited_by_time_and_size() {
        assert_eq!(trail(4, 0..3000, 1).audit.len(), 1000);
        assert_eq!(trail(5, 0..3000, 1).audit.len(), 3000);
        assert_eq!(trail(5, 0..3000, 4096).audit.len(), 2048);
        assert_eq!(trail(5, (0..3000).map(|day| day * 24 * 3_600_000), 1).audit.len(), 1400);
        assert_eq!(trail(5, (0..3000).chain([u64::MAX]), 1).audit.len(), 3001, "a wrong clock");
    }

    #[test]
    fn entries_keep_their_numbers() {
        let state = trail(5, 1..=3000, 4096);
        let page = |after| match state.audit_page(after) {
            Answer::Audit { entries, after, .. } => {
                (after, entries.first().map(|it| it.at_ms), entries.len())
            }
            other => panic!("{other:?}"),
        };
        assert_eq!(page(None), (2000, Some(2001), 1000));
        assert_eq!(page(Some(0)), (952, Some(953), 1000));
        assert_eq!(page(Some(2990)), (2990, Some(2991), 10));
        assert_eq!(page(Some(u64::MAX)), (3000, None, 0));
    }

    #[test]
    fn a_change_that_several_daemons_report_is_recorded_once() {
        let mut state = State { level: FeatureLevel::OWN, ..State::default() };
        state.apply(fixtures::init()).0.unwrap();
        for (at_ms, change) in [(1, "a"), (2, "a"), (3, "b")] {
            let [user, host, change] = ["admin/ann", "10.0.0.1", change].map(str::to_owned);
            let entry = AuditEntry { at_ms, user, host, change };
            state.apply(Command::RecordChange(entry)).0.unwrap();
        }
        assert_eq!(state.audit.iter().map(|it| it.at_ms).collect::<Vec<_>>(), [1, 3]);
    }
}
