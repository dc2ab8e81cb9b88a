//! The newest changes, which watches read. Each member has its own; snapshots do not include it.

use std::borrow::Cow;
use std::collections::VecDeque;

use crate::codec::Packed;
use crate::model::{Event, Revision};

/// Maximum number of revisions.
const REVISIONS_MAX: usize = 100_000;
/// Limit for the size of the packed ones.
const BYTES_MAX: usize = 32 << 20;
/// The newest are also kept unpacked, because every watch reads them. This is the limit for their packed size.
const RECENT_BYTES: usize = 64 << 10;

/// Consecutive revisions and their events.
#[derive(Debug, Default)]
pub struct History {
    compacted: Revision,
    /// The first is revision `compacted + 1`.
    packed: VecDeque<Packed<Vec<Event>>>,
    bytes: usize,
    /// The last of them.
    recent: VecDeque<Vec<Event>>,
    recent_bytes: usize,
}

impl History {
    /// An empty history that starts after `revision`.
    pub(crate) fn starting_at(revision: Revision) -> Self {
        Self { compacted: revision, ..Self::default() }
    }

    pub(crate) fn push(&mut self, revision: Revision, events: Vec<Event>) {
        let next = self.newest().0 + 1;
        assert_eq!(revision.0, next, "revisions follow one another");
        let packed = Packed::of(&events);
        self.bytes += packed.bytes();
        self.recent_bytes += packed.bytes();
        self.packed.push_back(packed);
        self.recent.push_back(events);
        while self.recent_bytes > RECENT_BYTES && self.recent.len() > 1 {
            self.recent_bytes -= self.packed[self.older()].bytes();
            self.recent.pop_front();
        }
        while (self.packed.len() > REVISIONS_MAX || self.bytes > BYTES_MAX) && self.older() > 0 {
            let Some(oldest) = self.packed.pop_front() else { break };
            self.bytes -= oldest.bytes();
            self.compacted.0 += 1;
        }
    }

    /// The changes after `from`; `None` if some of them are no longer available.
    pub fn after(
        &self,
        from: Revision,
    ) -> Option<impl Iterator<Item = (Revision, Cow<'_, [Event]>)>> {
        let skipped = usize::try_from(from.0.checked_sub(self.compacted.0)?).unwrap_or(usize::MAX);
        let packed = self.packed.range(skipped.min(self.older())..self.older());
        let recent = self.recent.iter().skip(skipped.saturating_sub(self.older()));
        let changes = packed.map(|it| Cow::Owned(it.unpack())).chain(recent.map(Cow::from));
        // A client may send any revision. After the newest one there are no changes yet.
        let first = from.0.saturating_add(1);
        Some((first..u64::MAX).map(Revision).zip(changes))
    }

    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    fn newest(&self) -> Revision {
        Revision(self.compacted.0 + self.packed.len() as u64)
    }

    /// The number of revisions before the recent ones.
    fn older(&self) -> usize {
        self.packed.len() - self.recent.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::SessionId;

    fn ended(number: u64) -> Vec<Event> {
        vec![Event::SessionEnded(SessionId(number))]
    }

    fn after(
        history: &History,
        from: u64,
        limit: usize,
    ) -> Option<VecDeque<(Revision, Vec<Event>)>> {
        Some(history.after(Revision(from))?.take(limit).map(|(at, it)| (at, it.to_vec())).collect())
    }

    #[test]
    fn changes_are_in_order_and_without_gaps() {
        let mut history = History::starting_at(Revision(10));
        for number in 11..=13 {
            history.push(Revision(number), ended(number));
        }
        let after = |from, limit| after(&history, from, limit);
        assert_eq!(after(9, 9), None);
        assert_eq!(after(12, 9), Some([(Revision(13), ended(13))].into()));
        assert_eq!(after(10, 1), Some([(Revision(11), ended(11))].into()));
        assert_eq!(after(13, 9), Some(VecDeque::new()));
        // A member that lags behind the previously watched one has no new changes yet.
        assert_eq!(after(99, 9), Some(VecDeque::new()));
    }

    #[test]
    fn large_changes_are_not_kept_unpacked() {
        let mut history = History::default();
        let large = |number| (Revision(number), vec![ended(number); RECENT_BYTES].concat());
        (1..=3).map(large).for_each(|(revision, events)| history.push(revision, events));
        assert_eq!(history.recent.len(), 1);
        assert_eq!(after(&history, 1, 9), Some([2, 3].map(large).into()));
    }

    #[test]
    fn the_oldest_changes_are_compacted() {
        let mut history = History::default();
        for number in 1..=REVISIONS_MAX as u64 + 5 {
            history.push(Revision(number), ended(number));
        }
        assert_eq!(history.compacted(), Revision(5));
        assert_eq!(after(&history, 4, 1), None);
        assert_eq!(after(&history, 5, 1), Some([(Revision(6), ended(6))].into()));
    }
}
