//! A leaf of a volume's map: where 1,024 pages are stored.
//!
//! Encoded as 12 bytes per extent, in page order, integers little-endian:
//!
//! | offset | size | field  | meaning                                            |
//! |-------:|-----:|--------|----------------------------------------------------|
//! |      0 |    2 | start  | first page, relative to the leaf                   |
//! |      2 |    2 | count  | pages                                              |
//! |      4 |    4 | block  | number in the volume's block table                 |
//! |      8 |    4 | where  | the [`Position`] of the first page in the block    |

use std::ops::Range;

use torus_blockstore::BlockRef;

use crate::position::Position;
use crate::record::{Header, RecordExtent};

/// Pages in a leaf: 4 MiB of the volume.
pub(crate) const LEAF_PAGES: u64 = 1024;
/// Encoded size of an extent, in bytes.
const EXTENT_LEN: usize = 12;
/// Encoded size of the largest leaf, in bytes.
pub(crate) const LEAF_LENGTH_MAX: u64 = LEAF_PAGES * EXTENT_LEN as u64;

/// Where a page is stored, in the eight bytes that the map has for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    /// Number in the volume's block table.
    pub(crate) block: u32,
    pub(crate) position: Position,
}

impl Location {
    /// The location of the page that follows this one by `pages`.
    pub(crate) fn advanced(self, pages: u16) -> Self {
        Self { position: self.position.advanced(pages), ..self }
    }
}

/// Consecutive pages that are stored consecutively in one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    start: u16,
    count: u16,
    location: Location,
}

impl Extent {
    fn end(&self) -> u16 {
        self.start + self.count
    }

    fn part(&self, from: u16, to: u16) -> Self {
        Self { start: from, count: to - from, location: self.location.advanced(from - self.start) }
    }
}

/// A run of pages that a change unmapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Displaced {
    /// The former location of one of the pages.
    pub(crate) location: Location,
    pub(crate) pages: u32,
}

/// A run of pages in the result of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) page: u64,
    pub(crate) count: u32,
    /// `None` if the pages are unmapped and read as zeros.
    pub(crate) location: Option<Location>,
}

impl Run {
    fn in_leaf(start: u16, count: u16, location: Option<Location>) -> Self {
        Self { page: start.into(), count: count.into(), location }
    }
}

/// Pages that are stored consecutively in one record. Code outside of the map uses this form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredRun {
    /// The first page, in the volume.
    pub page: u64,
    pub count: u32,
    pub block: BlockRef,
    /// The position of the first page.
    pub(crate) position: Position,
}

impl StoredRun {
    /// `count` of its pages, after the first `skipped`.
    pub(crate) fn part(self, skipped: u32, count: u32) -> Self {
        let position = self.position.advanced(skipped as u16);
        Self { page: self.page + u64::from(skipped), count, position, ..self }
    }

    /// The block and the offset of its record.
    pub(crate) fn record(&self) -> (BlockRef, u32) {
        (self.block, self.position.header())
    }

    /// Whether its record is compressed.
    pub fn is_compressed(&self) -> bool {
        self.position.is_compressed()
    }

    /// Its pages, one by one.
    pub(crate) fn pages(self) -> impl Iterator<Item = Self> {
        (0..self.count).map(move |index| self.part(index, 1))
    }
}

impl Header {
    /// The extents of the record, each with its place if it has data.
    pub(crate) fn runs(&self) -> impl Iterator<Item = (Range<u64>, Option<StoredRun>)> {
        let block = self.place.block;
        self.first().of_extents(&self.extents).map(
            move |(RecordExtent { page, count, .. }, position)| {
                let run = position.map(|position| StoredRun { page, count, block, position });
                (page..page.saturating_add(count.into()), run)
            },
        )
    }
}

/// A leaf with more extents keeps one location per page, which then takes less memory.
const DENSE: usize = 512;

/// Memory use of a dense leaf, in bytes.
pub(crate) const LEAF_MEMORY_MAX: usize =
    size_of::<Leaf>() + LEAF_PAGES as usize * size_of::<Location>();

/// Marks an unmapped page in a dense leaf.
pub(crate) const UNMAPPED: Location = Location { block: u32::MAX, position: Position::plain(0, 0) };

/// The locations of a leaf's pages.
#[derive(Clone, Debug)]
pub(crate) enum Leaf {
    /// Sorted extents without overlap.
    Sparse(Vec<Extent>),
    /// The location of every page, or [`UNMAPPED`].
    Dense(Box<[Location; LEAF_PAGES as usize]>),
}

impl Default for Leaf {
    fn default() -> Self {
        Self::Sparse(Vec::new())
    }
}

impl Leaf {
    /// Maps pages `start..start + count` to consecutive locations from `location` on, or unmaps
    /// them. Calls `displaced` for each run that was mapped before.
    pub(crate) fn set(
        &mut self,
        start: u16,
        count: u16,
        location: Option<Location>,
        displaced: impl FnMut(Displaced),
    ) {
        match self {
            Self::Sparse(extents) => {
                set_extent(extents, start, count, location, displaced);
                if extents.len() > DENSE {
                    *self = dense(extents);
                }
            }
            Self::Dense(locations) => set_locations(locations, start, count, location, displaced),
        }
    }

    /// Calls `found` for each run of pages `start..start + count`, in order. Pages count from the start of the leaf.
    pub(crate) fn lookup(&self, start: u16, count: u16, mut found: impl FnMut(Run)) {
        let end = start + count;
        match self {
            Self::Sparse(extents) => {
                let mut at = start;
                let first = extents.partition_point(|extent| extent.end() <= start);
                for extent in extents[first..].iter().take_while(|extent| extent.start < end) {
                    if at < extent.start {
                        found(Run::in_leaf(at, extent.start - at, None));
                    }
                    let part = extent.part(extent.start.max(start), extent.end().min(end));
                    let location = Some(part.location);
                    found(Run::in_leaf(part.start, part.count, location));
                    at = part.end();
                }
                if at < end {
                    found(Run::in_leaf(at, end - at, None));
                }
            }
            Self::Dense(locations) => {
                let mut at = start;
                while at < end {
                    let run = run_of(locations, at, end);
                    at += run.count as u16;
                    found(run);
                }
            }
        }
    }

    /// A location in each run, or more. Quicker than a [lookup](Self::lookup) of all pages.
    pub(crate) fn locations(&self) -> Vec<Location> {
        match self {
            Self::Sparse(extents) => extents.iter().map(|extent| extent.location).collect(),
            Self::Dense(all) => all.iter().copied().filter(|it| *it != UNMAPPED).collect(),
        }
    }

    /// Whether nothing is mapped.
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Sparse(extents) => extents.is_empty(),
            Self::Dense(locations) => locations.iter().all(|place| *place == UNMAPPED),
        }
    }

    /// Frees unused capacity.
    pub(crate) fn shrink(&mut self) {
        if let Self::Sparse(extents) = self {
            extents.shrink_to_fit();
        }
    }

    /// Memory use in bytes.
    pub(crate) fn memory(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Sparse(extents) => extents.capacity() * size_of::<Extent>(),
                Self::Dense(locations) => size_of_val(&**locations),
            }
    }

    /// Appends the encoded extents.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.lookup(0, LEAF_PAGES as u16, |Run { page, count, location }| {
            let start = page as u16;
            let count = count as u16;
            let Some(Location { block, position }) = location else { return };
            let [offset, header] = position.encode();
            let mut extent = [0; EXTENT_LEN];
            extent[..2].copy_from_slice(&start.to_le_bytes());
            extent[2..4].copy_from_slice(&count.to_le_bytes());
            extent[4..8].copy_from_slice(&block.to_le_bytes());
            extent[8..10].copy_from_slice(&offset.to_le_bytes());
            extent[10..].copy_from_slice(&header.to_le_bytes());
            out.extend_from_slice(&extent);
        });
    }

    /// Decodes what [`encode`](Self::encode) wrote; `None` if the bytes are not a valid leaf.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut extents = Vec::with_capacity(bytes.len() / EXTENT_LEN);
        let (chunks, rest) = bytes.as_chunks::<EXTENT_LEN>();
        let mut free_from = 0;
        for chunk in chunks {
            let half = |at: usize| u16::from_le_bytes([chunk[at], chunk[at + 1]]);
            let start = half(0);
            let count = half(2);
            let block = u32::from_le_bytes([chunk[4], chunk[5], chunk[6], chunk[7]]);
            let end = start.checked_add(count)?;
            if count == 0 || start < free_from || u64::from(end) > LEAF_PAGES {
                return None;
            }
            free_from = end;
            let position = Position::decode([half(8), half(10)], count.into())?;
            if block == UNMAPPED.block {
                return None;
            }
            extents.push(Extent { start, count, location: Location { block, position } });
        }
        if !rest.is_empty() {
            return None;
        }
        Some(if extents.len() > DENSE { dense(&extents) } else { Self::Sparse(extents) })
    }
}

fn set_extent(
    extents: &mut Vec<Extent>,
    start: u16,
    count: u16,
    location: Option<Location>,
    mut displaced: impl FnMut(Displaced),
) {
    let end = start + count;
    let first = extents.partition_point(|extent| extent.end() <= start);
    let last = first + extents[first..].partition_point(|extent| extent.start < end);
    let mut insert: [Option<Extent>; 3] = [None; 3];
    for extent in &extents[first..last] {
        let from = extent.start.max(start);
        let to = extent.end().min(end);
        displaced(Displaced { location: extent.location, pages: u32::from(to - from) });
    }
    if first < last {
        let left = extents[first];
        let right = extents[last - 1];
        insert[0] = (left.start < start).then(|| left.part(left.start, start));
        insert[2] = (right.end() > end).then(|| right.part(end, right.end()));
    }
    insert[1] = location.map(|location| Extent { start, count, location });
    extents.splice(first..last, insert.into_iter().flatten());
    merge_at(extents, first);
}

/// Merges extents from `first` on that are stored consecutively.
fn merge_at(extents: &mut Vec<Extent>, first: usize) {
    let mut index = first.saturating_sub(1);
    while index + 1 < extents.len() && index <= first + 2 {
        let left = extents[index];
        let right = extents[index + 1];
        if left.end() == right.start && left.location.advanced(left.count) == right.location {
            extents[index].count += right.count;
            extents.remove(index + 1);
        } else {
            index += 1;
        }
    }
}

fn dense(extents: &[Extent]) -> Leaf {
    let mut locations = Box::new([UNMAPPED; LEAF_PAGES as usize]);
    for extent in extents {
        set_locations(&mut locations, extent.start, extent.count, Some(extent.location), |_| ());
    }
    Leaf::Dense(locations)
}

fn set_locations(
    locations: &mut [Location; LEAF_PAGES as usize],
    start: u16,
    count: u16,
    location: Option<Location>,
    mut displaced: impl FnMut(Displaced),
) {
    for page in 0..count {
        let place = &mut locations[usize::from(start + page)];
        if *place != UNMAPPED {
            displaced(Displaced { location: *place, pages: 1 });
        }
        *place = location.map_or(UNMAPPED, |location| location.advanced(page));
    }
}

/// The longest run of consecutively stored pages from `at` on and before `end`.
fn run_of(locations: &[Location; LEAF_PAGES as usize], at: u16, end: u16) -> Run {
    let first = locations[usize::from(at)];
    let continues = |page: u16| {
        let expected = if first == UNMAPPED { first } else { first.advanced(page - at) };
        locations[usize::from(page)] == expected
    };
    let stop = (at + 1..end).find(|&page| !continues(page)).unwrap_or(end);
    let location = (first != UNMAPPED).then_some(first);
    Run::in_leaf(at, stop - at, location)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::record::UNIT;

    impl Location {
        /// In a plain record. Both offsets are in units of 512 bytes.
        pub(crate) fn at(block: u32, offset: u16, header: u16) -> Self {
            let [header, offset] = [header, offset].map(|it| u32::from(it) * UNIT);
            Self { block, position: Position::plain(header, offset) }
        }

        pub(crate) fn offset(self) -> u16 {
            self.position.encode()[0]
        }
    }

    impl Leaf {
        /// The extents, in order.
        fn extents(&self) -> Vec<Extent> {
            let mut extents = Vec::new();
            self.lookup(0, LEAF_PAGES as u16, |Run { page, count, location }| {
                let (start, count) = (page as u16, count as u16);
                extents.extend(location.map(|location| Extent { start, count, location }));
            });
            extents
        }
    }

    fn at(block: u32, offset: u16) -> Option<Location> {
        Some(Location::at(block, offset, 0))
    }

    fn pages(leaf: &Leaf) -> Vec<Option<(u32, u16)>> {
        let mut pages = Vec::new();
        leaf.lookup(0, LEAF_PAGES as u16, |run| {
            for page in 0..run.count as u16 {
                pages.push(run.location.map(|l| (l.block, l.offset() + page * 8)));
            }
        });
        pages
    }

    #[test]
    fn consecutive_runs_are_merged() {
        let mut leaf = Leaf::default();
        leaf.set(10, 2, at(1, 8), |_| ());
        leaf.set(12, 2, at(1, 24), |_| ());
        leaf.set(8, 2, at(1, 100), |_| ());
        assert_eq!(leaf.extents().len(), 2);
    }

    #[test]
    fn the_last_page_of_the_largest_block_can_be_mapped() {
        let mut leaf = Leaf::default();
        leaf.set(0, 1, Some(Location::at(1, 65_528, 65_527)), |_| ());
        leaf.set(1, 1, at(1, 8), |_| ());
        let mut bytes = Vec::new();
        leaf.encode(&mut bytes);
        assert_eq!(Leaf::decode(&bytes).map(|leaf| leaf.extents()), Some(leaf.extents()));
    }

    #[test]
    fn unmapping_the_middle_of_an_extent_splits_it() {
        let mut leaf = Leaf::default();
        let mut displaced = Vec::new();
        leaf.set(0, 10, at(1, 8), |_| ());
        leaf.set(3, 4, None, |run| displaced.push(run));
        assert_eq!(displaced, [Displaced { location: Location::at(1, 8, 0), pages: 4 }]);
        assert_eq!(pages(&leaf)[2..8], [Some((1, 24)), None, None, None, None, Some((1, 64))]);
    }

    #[test]
    fn a_dense_leaf_takes_eight_bytes_per_page() {
        let mut leaf = Leaf::default();
        for page in 0..LEAF_PAGES as u16 {
            leaf.set(page, 1, at(u32::from(page), 8), |_| ());
        }
        assert!(leaf.memory() <= 8 * LEAF_PAGES as usize + 64, "{}", leaf.memory());
        assert_eq!(pages(&leaf)[700], Some((700, 8)));
    }

    #[test]
    fn golden_bytes() {
        let mut leaf = Leaf::default();
        leaf.set(2, 3, Some(Location::at(4, 7, 6)), |_| ());
        let mut bytes = Vec::new();
        leaf.encode(&mut bytes);
        assert_eq!(bytes, [2, 0, 3, 0, 4, 0, 0, 0, 7, 0, 6, 0]);
        assert_eq!(Leaf::decode(&bytes).map(|leaf| leaf.extents()), Some(leaf.extents()));
        assert!(Leaf::decode(&bytes[..11]).is_none());
    }

    proptest! {
        /// Compares a leaf with a plain array of one entry per page.
        #[test]
        fn a_leaf_behaves_like_an_array(
            changes in proptest::collection::vec((0..1000_u16, 1..24_u16, 0..4_u32, 0..2000_u16), 1..80),
            dense_from_the_start: bool,
        ) {
            let mut leaf = if dense_from_the_start { dense(&[]) } else { Leaf::default() };
            let mut model = vec![None; LEAF_PAGES as usize];
            for (start, count, block, offset) in changes {
                let mut displaced = 0;
                let location = (block > 0).then_some(Location::at(block, offset, 0));
                leaf.set(start, count, location, |run| displaced += run.pages);
                let mut expected = 0;
                for page in 0..count {
                    let slot = &mut model[usize::from(start + page)];
                    expected += u32::from(slot.is_some());
                    *slot = location.map(|l| (l.block, l.offset() + page * 8));
                }
                prop_assert_eq!(displaced, expected);
            }
            prop_assert_eq!(&pages(&leaf), &model);
            let mut bytes = Vec::new();
            leaf.encode(&mut bytes);
            let decoded = Leaf::decode(&bytes).map(|leaf| leaf.extents());
            prop_assert_eq!(decoded, Some(leaf.extents()));
            prop_assert_eq!(leaf.is_empty(), model.iter().all(Option::is_none));
        }
    }
}
