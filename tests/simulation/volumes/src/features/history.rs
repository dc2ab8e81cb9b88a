//! The oracle: what a volume has contained, and until when. Pure.
//!
//! Each page is filled with the number of the write that has made it. One write is in flight at a time, so the
//! contents form a sequence.

use std::ops::Range;

use super::{Checked, PAGES, require};

/// The number in each page; 0 for one that was never written.
pub(super) type Content = [u64; PAGES];

#[derive(Debug)]
pub(super) struct History {
    /// Each with the time at which a later one was known to be durable.
    contents: Vec<(Content, Option<u64>)>,
    /// While both sides of a mirror were primaries, one had an older content.
    splits: Vec<Range<u64>>,
}

impl History {
    pub(super) fn new() -> Self {
        Self { contents: vec![([0; PAGES], None)], splits: Vec::new() }
    }

    pub(super) fn newest(&self) -> Content {
        self.contents.last().expect("there is a first content").0
    }

    /// The volume may have this content from now on, or still a former one.
    pub(super) fn add(&mut self, content: Content) {
        self.contents.push((content, None));
    }

    /// The volume has this content for certain.
    pub(super) fn settle(&mut self, content: Content, now_ms: u64) {
        self.contents.iter_mut().for_each(|(_, until)| _ = until.get_or_insert(now_ms));
        self.add(content);
    }

    pub(super) fn split(&mut self, during: Range<u64>) {
        self.splits.push(during);
    }

    /// Checks what was read of the volume itself.
    pub(super) fn check_present(&self, found: &Content) -> Checked {
        let is_possible = self.contents.iter().any(|(it, until)| until.is_none() && it == found);
        require(is_possible, format!("the volume has {found:?}, not {:?}", self.newest()))
    }

    /// Checks some pages of a snapshot, a backup or another copy that was requested at this time.
    pub(super) fn check_copy(
        &self,
        what: &str,
        found: &Content,
        pages: Range<usize>,
        at_ms: u64,
    ) -> Checked {
        // Schedules round the time down to a second.
        let split = self.splits.iter().find(|it| (it.start - 1000..it.end).contains(&at_ms));
        let since_ms = split.map_or(at_ms, |_| 0);
        let matches = |(content, until): &(Content, Option<u64>)| {
            content[pages.clone()] == found[pages.clone()] && until.is_none_or(|it| it >= since_ms)
        };
        require(
            self.contents.iter().any(matches),
            format!("{what} has {found:?}, which is not from {at_ms} or later"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_must_not_be_older_than_its_request() {
        let mut history = History::new();
        history.settle([1; PAGES], 5000);
        history.add([2; PAGES]);
        let is_copy =
            |number, at_ms| history.check_copy("it", &[number; PAGES], 0..PAGES, at_ms).is_ok();
        assert_eq!(
            [is_copy(0, 5000), is_copy(0, 5001), is_copy(2, 9000), is_copy(3, 0)],
            [true, false, true, false]
        );
        assert_eq!(
            [0, 1, 2].map(|number| history.check_present(&[number; PAGES]).is_ok()),
            [false, true, true]
        );
    }
}
