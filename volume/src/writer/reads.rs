//! Tracks reads in flight by when they started. Blocks that the map no longer refers to are deleted
//! only when all reads that started before have ended.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::read::ReadGuard;

/// A point in time between reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark(u64);

#[derive(Default)]
pub(super) struct Reads {
    /// For reads that start now.
    now: ReadGuard,
    /// For reads that started before each mark and after the previous one, oldest first.
    before: VecDeque<(Mark, ReadGuard)>,
    marks: u64,
}

impl Reads {
    pub(super) fn begin(&self) -> ReadGuard {
        Arc::clone(&self.now)
    }

    /// Sets a mark now.
    pub(super) fn mark(&mut self) -> Mark {
        while self.before.front().is_some_and(|(_, reads)| has_ended(reads)) {
            self.before.pop_front();
        }
        self.marks += 1;
        let mark = Mark(self.marks);
        self.before.push_back((mark, std::mem::take(&mut self.now)));
        mark
    }

    /// Whether all reads that started before the mark have ended.
    pub(super) fn is_passed(&self, mark: Mark) -> bool {
        self.before.iter().take_while(|(at, _)| *at <= mark).all(|(_, reads)| has_ended(reads))
    }
}

fn has_ended(reads: &ReadGuard) -> bool {
    Arc::strong_count(reads) == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_waits_for_all_reads_before_it() {
        let mut reads = Reads::default();
        let old = reads.begin();
        let first = reads.mark();
        let middle = reads.begin();
        let second = reads.mark();
        let _young = reads.begin();
        assert!(!reads.is_passed(first) && !reads.is_passed(second));
        drop(middle);
        assert!(!reads.is_passed(second), "the oldest read goes on");
        drop(old);
        assert!(reads.is_passed(first) && reads.is_passed(second));
        let third = reads.mark();
        assert!(reads.is_passed(second) && !reads.is_passed(third));
    }
}
