//! Where the pages of a backup are, and what the next backup must send. Pure.
//!
//! A volume is cut into *segments* of 256 MiB. The [`Root`] of a backup names a [`Segment`] for each that has data. That
//! names *packs*, and says which of their pages count. A pack has pages of 4 KiB, each followed by its envelope if the
//! volume is encrypted. Roots and segments are CBOR.
//!
//! A backup puts what has changed into new packs, and names those of the backup before for the rest.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use minicbor::{Decode, Encode};
use torus_volume::{Change, Envelope, PAGE, StoredPage, page_ranges};

use crate::ids::ObjectId;

pub(crate) const SEGMENT_PAGES: u64 = 1 << 16;
/// About 2 MiB: the pages of four blocks of the default size. A read of a restored volume may wait for a whole pack.
pub(crate) const PACK_PAGES: usize = 508;
/// A pack with fewer pages is small. When a segment has more than this many of them, they are sent again as few.
const SMALL: usize = 32;
/// The packs of a segment have at most this many times its pages. A lower limit would send more pages again.
const STORED_PER_LIVE: usize = 3;
/// The rest of a pack is also sent again when it is less than this part of it, which is nearly free.
const DEAD_PER_LIVE: usize = 31;

/// The segments of a backup, by their numbers.
pub(crate) type Root = BTreeMap<u64, ObjectId>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Segment {
    #[n(0)]
    pub(crate) packs: Vec<Pack>,
    /// Only in the changes that a mirror sends: pages that were trimmed.
    #[n(1)]
    pub(crate) zeros: Vec<Range<u64>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) struct Pack {
    #[n(0)]
    pub(crate) id: ObjectId,
    /// Its pages, in ascending order.
    #[n(1)]
    ranges: Vec<Range<u64>>,
    /// The positions of those that do not count any more, in ascending order.
    #[n(2)]
    dead: Vec<u16>,
}

pub(crate) fn pages_of(segment: u64) -> Range<u64> {
    segment * SEGMENT_PAGES..(segment + 1) * SEGMENT_PAGES
}

impl Pack {
    pub(crate) fn new(id: ObjectId, pages: &[u64]) -> Self {
        Self { id, ranges: page_ranges(pages).collect(), dead: Vec::new() }
    }

    pub(crate) fn content(pages: &[StoredPage]) -> Vec<u8> {
        let parts =
            pages.iter().flat_map(|page| [&page.data[..], page.envelope.as_slice().as_flattened()]);
        parts.collect::<Vec<_>>().concat()
    }

    fn pages(&self) -> impl Iterator<Item = (u64, u16)> + '_ {
        self.ranges.iter().cloned().flatten().zip(0..u16::MAX)
    }

    /// Of all its pages, before compression.
    pub(crate) fn bytes(&self) -> u64 {
        self.ranges.iter().map(|it| (it.end - it.start) * u64::from(PAGE)).sum()
    }

    /// The pages that count, with their positions.
    pub(crate) fn live(&self) -> impl Iterator<Item = (u64, u16)> + '_ {
        self.pages().filter(|(_, at)| self.dead.binary_search(at).is_err())
    }

    /// The pages that count, from its content. `None` if that has another length.
    pub(crate) fn unpack(&self, content: &Bytes, is_encrypted: bool) -> Option<Vec<StoredPage>> {
        let length = PAGE as usize + usize::from(is_encrypted) * size_of::<Envelope>();
        let page = |(number, at)| {
            let mut rest = content.slice(usize::from(at) * length..).slice(..length);
            StoredPage {
                number,
                data: rest.split_to(PAGE as usize),
                envelope: rest.first_chunk().copied(),
            }
        };
        (content.len() == self.pages().count() * length).then(|| self.live().map(page).collect())
    }
}

impl Segment {
    /// Whether all its pages belong to the segment with this number, and none counts twice.
    pub(crate) fn is_valid(&self, number: u64) -> bool {
        let is_inside = |it: &Range<u64>| {
            !it.is_empty() && [it.start, it.end - 1].map(|page| page / SEGMENT_PAGES) == [number; 2]
        };
        let all = self.pages().chain(self.zeros.iter().cloned().flatten());
        let mut pages: Vec<_> = all.zip(0..=SEGMENT_PAGES).map(|(page, _)| page).collect();
        pages.sort_unstable();
        self.packs.iter().flat_map(|pack| &pack.ranges).chain(&self.zeros).all(is_inside)
            && self.packs.iter().all(|pack| pack.pages().is_sorted())
            && pages.is_sorted_by(|a, b| a < b)
    }

    /// Its pages, pack by pack.
    pub(crate) fn pages(&self) -> impl Iterator<Item = u64> + '_ {
        self.packs.iter().flat_map(Pack::live).map(|(page, _)| page)
    }

    /// Removes what has changed. Returns the pages to send: the changed ones, and the rest of the emptiest packs and
    /// of those that are too small. So a restore reads at most three times its data, however many backups came before.
    pub(crate) fn advance(&mut self, changes: &[(Range<u64>, Change)]) -> Vec<u64> {
        let is_changed = |page: u64| {
            let next = changes.partition_point(|(range, _)| range.end <= page);
            changes.get(next).is_some_and(|(range, _)| range.contains(&page))
        };
        for pack in &mut self.packs {
            let died: Vec<_> =
                pack.live().filter(|(page, _)| is_changed(*page)).map(|(_, at)| at).collect();
            pack.dead.extend(died);
            pack.dead.sort_unstable();
        }
        let is_small = |pack: &Pack| pack.live().count() < SMALL;
        let merges = self.packs.iter().filter(|pack| is_small(pack)).count() > SMALL;
        let written = changes.iter().filter(|(_, change)| *change == Change::Data);
        let mut pages: Vec<_> = written.flat_map(|(range, _)| range.clone()).collect();
        let mut dead: usize = self.packs.iter().map(|pack| pack.dead.len()).sum();
        let allowed = (STORED_PER_LIVE - 1) * (self.pages().count() + pages.len());
        self.packs
            .sort_by_cached_key(|pack| pack.live().count() * PACK_PAGES / (pack.dead.len() + 1));
        self.packs.retain(|pack| {
            let is_nearly_dead = pack.live().count() * DEAD_PER_LIVE < pack.dead.len();
            let is_sent = dead > allowed || is_nearly_dead || (merges && is_small(pack));
            if is_sent {
                dead -= pack.dead.len();
                pages.extend(pack.live().map(|(page, _)| page));
            }
            !is_sent
        });
        self.packs.sort_by_key(|pack| (pack.id.number, pack.ranges.first().map(|it| it.start)));
        pages.sort_unstable();
        pages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes the backup with this number. Returns how many pages it sends.
    fn back_up(segment: &mut Segment, number: u64, changes: &[(Range<u64>, Change)]) -> usize {
        let pages = segment.advance(changes);
        segment.packs.extend(
            pages.chunks(PACK_PAGES).map(|it| Pack::new(ObjectId { number, hash: [0; 32] }, it)),
        );
        assert!(segment.is_valid(0));
        pages.len()
    }

    #[test]
    fn only_changes_are_sent_until_two_thirds_of_a_segment_are_dead() {
        let mut segment = Segment::default();
        assert_eq!(back_up(&mut segment, 1, &[(0..1016, Change::Data)]), 1016);
        assert_eq!(back_up(&mut segment, 2, &[(0..4, Change::Data), (4..254, Change::Zero)]), 4);
        assert_eq!(
            back_up(&mut segment, 3, &[(254..400, Change::Zero), (508..784, Change::Zero)]),
            0
        );
        assert_eq!(back_up(&mut segment, 4, &[(400..410, Change::Zero)]), 98);
        assert!(!segment.is_valid(1));
        segment.packs.push(segment.packs[0].clone());
        assert!(!segment.is_valid(0));
    }

    #[test]
    fn after_many_backups_each_page_is_the_newest_and_packs_are_few() {
        let (mut segment, mut written) = (Segment::default(), BTreeMap::new());
        for number in 0..1000_u64 {
            let start = number * number * 7919 % 4000;
            let range = start..start + if number % 97 == 0 { 900 } else { 1 + number % 5 };
            let change = if number % 7 == 3 { Change::Zero } else { Change::Data };
            written.retain(|page, _| !range.contains(page));
            written.extend(
                range.clone().filter(|_| change == Change::Data).map(|page| (page, number)),
            );
            back_up(&mut segment, number, &[(range, change)]);
            assert_eq!(segment.pages().count(), written.len());
            assert!(
                segment
                    .packs
                    .iter()
                    .all(|pack| pack.live().all(|(page, _)| pack.id.number >= written[&page]))
            );
            assert!(segment.packs.iter().flat_map(Pack::pages).count() <= 2 * written.len());
            assert!(segment.packs.len() < 80);
        }
    }
}
