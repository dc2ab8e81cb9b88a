//! A patch: changes of a branch that its leaves lack.
//!
//! Encoded as 16 bytes per change, in page order, integers little-endian:
//!
//! | offset | size | field  | meaning                                                |
//! |-------:|-----:|--------|--------------------------------------------------------|
//! |      0 |    4 | start  | first page, relative to the branch                     |
//! |      4 |    4 | count  | pages                                                  |
//! |      8 |    4 | block  | number in the block table; 2^32-1 if they are unmapped |
//! |     12 |    4 | where  | the [`Position`] of the first page in the block        |

use bytes::{Buf, BufMut};

use super::{BRANCH_PAGES, Change, clip};
use crate::extent::{Location, UNMAPPED};
use crate::position::Position;

pub(super) const CHANGE_LEN: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    start: u32,
    count: u32,
    location: Location,
}

/// Changes without overlap. Their pages count from the start of the branch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Patch {
    entries: Vec<Entry>,
    pages: u64,
}

impl Entry {
    fn of(Change { page, count, location }: Change) -> Self {
        Self { start: page as u32, count, location: location.unwrap_or(UNMAPPED) }
    }

    fn change(&self) -> Change {
        let location = (self.location != UNMAPPED).then_some(self.location);
        Change { page: self.start.into(), count: self.count, location }
    }
}

impl Patch {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn pages(&self) -> u64 {
        self.pages
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = Change> {
        self.entries.iter().map(Entry::change)
    }

    /// The changes that overlap a range, clipped to it.
    pub(super) fn within(&self, page: u64, count: u32) -> impl Iterator<Item = Change> {
        let entries = &self.entries[self.overlapping(page, count)];
        entries.iter().filter_map(move |entry| clip(entry.change(), page, count.into()))
    }

    /// Adds a change. Passes what it replaces to `hidden`.
    pub(super) fn set(&mut self, change: Change, mut hidden: impl FnMut(Change)) {
        let replaced: u64 = self
            .within(change.page, change.count)
            .inspect(|it| hidden(*it))
            .map(|it| u64::from(it.count))
            .sum();
        self.pages = self.pages + u64::from(change.count) - replaced;
        let range = self.overlapping(change.page, change.count);
        let old = &self.entries[range.clone()];
        let left = old.first().and_then(|it| clip(it.change(), 0, change.page));
        let right = old.last().and_then(|it| clip(it.change(), change.end(), BRANCH_PAGES));
        let new = [left, Some(change), right].into_iter().flatten().filter(|it| it.count > 0);
        self.entries.splice(range, new.map(Entry::of));
    }

    /// Adds what an older patch changes and this one does not. Passes the rest of it to `hidden`.
    pub(super) fn underlay(&mut self, older: &Self, mut hidden: impl FnMut(Change)) {
        let mut visible = Vec::new();
        for old in older.changes() {
            let mut at = old.page;
            for new in self.within(old.page, old.count) {
                visible.extend(clip(old, at, new.page - at));
                clip(old, new.page, new.count.into()).into_iter().for_each(&mut hidden);
                at = new.end();
            }
            visible.extend(clip(old, at, old.end() - at));
        }
        visible.retain(|change| change.count > 0);
        self.pages += visible.iter().map(|change| u64::from(change.count)).sum::<u64>();
        self.entries.extend(visible.into_iter().map(Entry::of));
        // The stable sort merges two sorted runs in linear time.
        self.entries.sort_by_key(|entry| entry.start);
    }

    pub(super) fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for Entry { start, count, location } in &self.entries {
            [*start, *count, location.block].into_iter().for_each(|it| out.put_u32_le(it));
            location.position.encode().into_iter().for_each(|it| out.put_u16_le(it));
        }
    }

    /// `None` if the bytes are not a valid patch.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut patch = Self::default();
        let mut free_from = 0;
        patch.entries.reserve_exact(bytes.len() / CHANGE_LEN);
        while bytes.len() >= CHANGE_LEN {
            let [start, count, block] = [(); 3].map(|()| bytes.get_u32_le());
            let numbers = [(); 2].map(|()| bytes.get_u16_le());
            let location = match block == UNMAPPED.block {
                true => (numbers == [0, 0]).then_some(UNMAPPED)?,
                false => Location { block, position: Position::decode(numbers, count)? },
            };
            let entry = Entry { start, count, location };
            let change = entry.change();
            if count == 0 || change.page < free_from || change.end() > BRANCH_PAGES {
                return None;
            }
            free_from = change.end();
            patch.pages += u64::from(count);
            patch.entries.push(entry);
        }
        bytes.is_empty().then_some(patch)
    }

    fn overlapping(&self, page: u64, count: u32) -> std::ops::Range<usize> {
        let first = self.entries.partition_point(|it| u64::from(it.start + it.count) <= page);
        let end = page + u64::from(count);
        first
            ..first
                + self.entries[first..].iter().take_while(|it| u64::from(it.start) < end).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let (mut patch, mut hidden, mut bytes) = (Patch::default(), Vec::new(), Vec::new());
        let location = Some(Location::at(3, 4, 1));
        patch.set(Change { page: 1, count: 3, location }, |_| unreachable!());
        patch.set(Change { page: 0, count: 2, location: None }, |it| {
            hidden.push((it.page, it.count))
        });
        patch.encode(&mut bytes);
        #[rustfmt::skip]
        assert_eq!(bytes, [
            0, 0, 0, 0,  2, 0, 0, 0,  255, 255, 255, 255,  0, 0,   0, 0,
            2, 0, 0, 0,  2, 0, 0, 0,  3, 0, 0, 0,          12, 0,  1, 0,
        ]);
        assert_eq!((hidden, patch.pages()), (vec![(1, 1)], 4));
        assert_eq!([Patch::decode(&bytes), Patch::decode(&bytes[1..])], [Some(patch), None]);
    }
}
