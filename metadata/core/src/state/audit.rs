//! The audit trail: what users have changed. Entries are numbered from 1.

use std::collections::BTreeMap;

use super::{Change, State};
use crate::model::{Answer, AuditEntry, FeatureLevel, Refusal};

/// The entries of one answer. This many are always kept.
const PAGE: usize = 1000;
/// Further entries are kept for this time, while the text of all fits into the size.
const AGE_MS: u64 = 400 * 24 * 3_600_000;
const SIZE_MAX: usize = 8 << 20;
/// What a full trail frees at once, as that takes a walk over all entries.
const SLACK: usize = SIZE_MAX / 32;
/// Bytes of one change.
const CHANGE_MAX: usize = 2000;

impl State {
    /// A daemon may repeat its report, and several daemons report the same change.
    pub(super) fn record_change(&mut self, entry: AuditEntry) -> Result<Change, Refusal> {
        let is_same = |known: &AuditEntry| match entry.id {
            Some(_) if self.level >= FeatureLevel::AUDIT => known.id == entry.id,
            _ => {
                (&known.user, &known.host, &known.change)
                    == (&entry.user, &entry.host, &entry.change)
            }
        };
        if !self.audit.iter().rev().take(PAGE).any(is_same) {
            self.add_audit_entry(entry);
        }
        Change::nothing()
    }

    /// Not a change for watches, so there is no new revision.
    pub(crate) fn add_audit_entry(&mut self, mut entry: AuditEntry) {
        let (has_shares, at_ms) = (self.level >= FeatureLevel::AUDIT, entry.at_ms);
        (entry.id, entry.number) = (entry.id.filter(|_| has_shares), None);
        if has_shares && entry.change.len() > CHANGE_MAX {
            let rest = entry.change.split_off(entry.change.floor_char_boundary(CHANGE_MAX));
            entry.change = format!("{}... ({} more bytes)", entry.change, rest.len());
        }
        self.push_audit_entry(entry);
        if has_shares && self.audit_size > SIZE_MAX {
            self.drop_beyond_shares(at_ms);
        }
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

    fn push_audit_entry(&mut self, entry: AuditEntry) {
        self.audit_size += entry.size();
        self.audit.push_back(entry);
    }

    /// Drops the oldest entries of the users who have most, and says so in the trail.
    fn drop_beyond_shares(&mut self, at_ms: u64) {
        let mut sizes = BTreeMap::<String, usize>::new();
        for (place, entry) in (self.audit_dropped + 1..).zip(&mut self.audit) {
            entry.number.get_or_insert(place);
            *sizes.entry(entry.user.clone()).or_default() += entry.size();
        }
        let share = fair_share(sizes.values().copied().collect(), SIZE_MAX - SLACK);
        let mut dropped = BTreeMap::<String, u64>::new();
        self.audit.retain(|entry| {
            let Some(size) = sizes.get_mut(&entry.user).filter(|size| **size > share) else {
                return true;
            };
            *size -= entry.size();
            *dropped.entry(entry.user.clone()).or_default() += 1;
            false
        });
        self.audit_size = sizes.values().sum();
        self.audit_dropped += dropped.values().sum::<u64>();
        let counts: Vec<_> =
            dropped.iter().map(|(user, count)| format!("{count} of {user}")).collect();
        let mut change =
            format!("drop the oldest entries from the full trail: {}", counts.join(", "));
        change.truncate(change.floor_char_boundary(CHANGE_MAX));
        self.push_audit_entry(AuditEntry::by_peer("", at_ms, change));
    }

    /// All of the last page must agree: one entry from a clock that is ahead must not remove others.
    fn is_expired(&self, entry: &AuditEntry) -> bool {
        self.audit.iter().rev().take(PAGE).all(|it| it.at_ms.saturating_sub(entry.at_ms) > AGE_MS)
    }

    /// The entries after a number, or the last ones.
    pub(super) fn audit_page(&self, after: Option<u64>) -> Answer {
        let length = self.audit.len();
        // The entries without a number are at the end, behind the last gap.
        let numbered = self.audit.partition_point(|it| it.number.is_some());
        let index = |after: u64| match self
            .audit
            .partition_point(|it| it.number.is_some_and(|it| it <= after))
        {
            found if found < numbered => found,
            _ => usize::try_from(after.saturating_sub(self.audit_dropped))
                .map_or(length, |it| it.clamp(numbered, length)),
        };
        let start = after.map_or(length.saturating_sub(PAGE), index);
        let entries: Vec<_> = self.audit.range(start..).take(PAGE).cloned().collect();
        // Programs of all versions add the length of the page to this, and go on from there.
        let after = match entries.last().and_then(|it| it.number) {
            Some(last) => last - entries.len() as u64,
            None => self.audit_dropped + start as u64,
        };
        Answer::Audit { entries, revision: self.revision, after }
    }
}

/// The most that each may keep, so that all together keep no more than `total` (max-min fairness).
fn fair_share(mut sizes: Vec<usize>, mut total: usize) -> usize {
    sizes.sort_unstable();
    for (at, size) in sizes.iter().enumerate() {
        let even = total / (sizes.len() - at);
        if *size > even {
            return even;
        }
        total -= size;
    }
    usize::MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use crate::model::{AuditId, Command};

    /// A state with entries of these times, each of `size` bytes.
    fn trail(level: u32, times: impl Iterator<Item = u64>, size: usize) -> State {
        let mut state = State { level: FeatureLevel(level), ..State::default() };
        for at_ms in times {
            state.add_audit_entry(AuditEntry {
                at_ms,
                change: "x".repeat(size),
                ..Default::default()
            });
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
    fn a_report_is_recorded_once_and_a_repeated_change_each_time() {
        let recorded = |level| {
            let mut state = State { level: FeatureLevel(level), ..State::default() };
            state.apply(fixtures::init()).0.unwrap();
            let ids = [None, None, Some(1), Some(1), Some(2)];
            for (at_ms, id) in (1..).zip(ids) {
                let id = id.map(|id| AuditId(uuid::Uuid::from_u128(id)));
                let entry = AuditEntry { id, ..AuditEntry::by_peer("a", at_ms, "b".to_owned()) };
                state.apply(Command::RecordChange(entry)).0.unwrap();
            }
            state.audit.iter().map(|it| it.at_ms).collect::<Vec<_>>()
        };
        assert_eq!([10, 11].map(recorded), [vec![1], vec![1, 3, 5]]);
    }

    #[test]
    fn a_flood_costs_only_its_own_entries_and_no_number_changes() {
        let mut state = trail(11, 0..0, 0);
        let mut of_admin = Vec::new();
        for round in 0..20_000 {
            // Each entry knows its number.
            let at_ms = state.audit_dropped + state.audit.len() as u64 + 1;
            let (user, size) =
                if round % 100 == 0 { ("admin/ann", 50) } else { ("client/web", 9000) };
            of_admin.extend((size == 50).then_some(at_ms));
            let (user, change) = (user.to_owned(), "é".repeat(size));
            state.add_audit_entry(AuditEntry { at_ms, user, change, ..Default::default() });
        }
        let (mut read, mut position) = (Vec::new(), 0);
        while let Answer::Audit { entries, after, .. } = state.audit_page(Some(position))
            && !entries.is_empty()
        {
            read.extend(
                AuditEntry::numbered(after, &entries).map(|(number, it)| (number, it.clone())),
            );
            position = after + entries.len() as u64;
        }
        assert_eq!(read.len(), state.audit.len());
        assert!(read.is_sorted_by(|a, b| a.0 < b.0));
        let of = |user: &'static str| read.iter().filter(move |(_, it)| it.user == user);
        assert!(of("admin/ann").map(|(number, _)| number).eq(&of_admin));
        assert!(of("client/web").all(|(number, it)| *number == it.at_ms && it.size() < 2100));
        assert!(of("peer").next().unwrap().1.change.ends_with(" of client/web"));
        assert_eq!(state.audit_size, read.iter().map(|(_, it)| it.size()).sum());
        assert!((SIZE_MAX - 2 * SLACK..=SIZE_MAX).contains(&state.audit_size));
    }
}
