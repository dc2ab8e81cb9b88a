//! Where a page is in its block, in the four bytes that the map has for that.
//!
//! Leaves and patches store two numbers of 16 bits: `header`, the start of the page's record in units of 512 bytes, and
//! `offset`. In a plain record, `offset` is the start of the page in the same units, so it is at most 1,024 above `header`.
//! From level 9 on, a larger difference (modulo 2^16) describes a compressed record:
//!
//! | bits     | meaning                                 |
//! |----------|-----------------------------------------|
//! | 0 to 3   | the number of the page in the record    |
//! | 4 to 6   | the pages of the record, less one       |
//! | 7 to 14  | its length in units of 512 bytes        |
//! | 15       | 1                                       |
//!
//! So a read fetches exactly the record, and the map alone tells how much space a page takes.

use crate::record::{ExtentKind, Header, PAGE, RecordExtent, UNIT};

const COMPRESSED: u16 = 1 << 15;
const UNITS_PER_PAGE: u16 = (PAGE / UNIT) as u16;
/// The size of the largest block.
const UNITS_MAX: u64 = 1 << 16;

/// Where a page is in its block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    header: u16,
    /// `offset` minus `header`.
    detail: u16,
}

/// How a page is stored in its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// At this offset in the block, in bytes.
    Plain { offset: u32 },
    /// As number `index` of `pages`, in a record of `length` bytes.
    Compressed { index: u32, pages: u32, length: u32 },
}

impl Position {
    /// The position of an uncompressed page. Both arguments are offsets in the block, in bytes.
    pub(crate) const fn plain(header: u32, offset: u32) -> Self {
        Self { header: (header / UNIT) as u16, detail: ((offset - header) / UNIT) as u16 }
    }

    /// The position of the first page of a compressed record.
    pub(crate) fn compressed(header: u32, length: u32, pages: usize) -> Self {
        let units = (length / UNIT) as u16;
        let pages = pages as u16;
        Self { header: (header / UNIT) as u16, detail: COMPRESSED | units << 7 | (pages - 1) << 4 }
    }

    /// The offset of the record in its block, in bytes.
    pub(crate) fn header(self) -> u32 {
        u32::from(self.header) * UNIT
    }

    pub(crate) fn is_compressed(self) -> bool {
        self.detail & COMPRESSED != 0
    }

    pub(crate) fn form(self) -> Form {
        let bits = |first: u32, count: u32| u32::from(self.detail) >> first & ((1 << count) - 1);
        match self.is_compressed() {
            true => Form::Compressed {
                index: bits(0, 4),
                pages: bits(4, 3) + 1,
                length: bits(7, 8) * UNIT,
            },
            false => Form::Plain { offset: self.header() + bits(0, 15) * UNIT },
        }
    }

    /// The position of the page that follows this one by `pages` in the same record.
    pub(crate) fn advanced(self, pages: u16) -> Self {
        let step = if self.is_compressed() { 1 } else { UNITS_PER_PAGE };
        Self { detail: self.detail + pages * step, ..self }
    }

    /// How many bytes compression saves on `count` pages of this record. All its pages have the same share.
    pub(crate) fn saved(self, count: u32) -> u32 {
        match self.form() {
            Form::Plain { .. } => 0,
            Form::Compressed { pages, length, .. } => count * (PAGE - length / pages),
        }
    }

    /// The extents of the record whose first page is here, each with its position if it has data.
    pub(crate) fn of_extents(
        mut self,
        extents: &[RecordExtent],
    ) -> impl Iterator<Item = (RecordExtent, Option<Self>)> {
        extents.iter().map(move |extent| {
            let position = (extent.kind == ExtentKind::Data).then_some(self);
            self = position.map_or(self, |it| it.advanced(extent.count as u16));
            (*extent, position)
        })
    }

    /// The stored form: `offset` and `header`.
    pub(crate) fn encode(self) -> [u16; 2] {
        [self.header.wrapping_add(self.detail), self.header]
    }

    /// Decodes the stored form. `None` if no record can have `count` pages from this position on.
    pub(crate) fn decode([offset, header]: [u16; 2], count: u32) -> Option<Self> {
        let position = Self { header, detail: offset.wrapping_sub(header) };
        let count = u64::from(count);
        let start = u64::from(header);
        let (is_in_record, units) = match position.form() {
            Form::Plain { .. } => {
                let units = u64::from(position.detail) + count * u64::from(UNITS_PER_PAGE);
                (units < COMPRESSED.into(), units)
            }
            Form::Compressed { index, pages, length } => (
                u64::from(index) + count <= pages.into() && (1..pages * PAGE).contains(&length),
                (length / UNIT).into(),
            ),
        };
        (is_in_record && start + units <= UNITS_MAX).then_some(position)
    }
}

impl Header {
    /// The position of the record's first page.
    pub(crate) fn first(&self) -> Position {
        let start = self.place.offset;
        match &self.frame {
            Some(frame) => Position::compressed(start, self.length, frame.pages),
            None => Position::plain(start, start + self.length),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_numbers() {
        assert_eq!(Position::plain(1024, 1536).advanced(2).encode(), [19, 2]);
        let third = Position::compressed(1024, 10_240, 8).advanced(2);
        assert_eq!(third.encode(), [0x8a74, 2]);
        assert_eq!(third.form(), Form::Compressed { index: 2, pages: 8, length: 10_240 });
        assert_eq!(third.saved(3), 3 * (4096 - 1280));
    }

    #[test]
    fn records_may_end_with_the_largest_block() {
        let end = 32 << 20;
        for last in
            [Position::plain(end - 4608, end - 4096), Position::compressed(end - 512, 512, 1)]
        {
            assert_eq!(Position::decode(last.encode(), 1), Some(last));
            assert_eq!(Position::decode(last.encode(), 2), None);
        }
    }

    proptest::proptest! {
        #[test]
        fn all_pages_of_a_valid_position_are_valid(numbers: [u16; 2], count in 1..9_u16) {
            if let Some(first) = Position::decode(numbers, count.into()) {
                assert_eq!(first.encode(), numbers);
                let last = first.advanced(count - 1);
                assert_eq!(Position::decode(last.encode(), 1), Some(last));
                assert_eq!(last.saved(count.into()), first.saved(count.into()));
            }
        }
    }
}
