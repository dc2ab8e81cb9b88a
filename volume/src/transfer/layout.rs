//! Which pages are in which record of a block. Pure.
//!
//! A layout needs only the numbers of the pages, and a map has all of it. So a block can be made long after the map,
//! by any peer, and always has the same bytes.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use torus_blockstore::{BlockRef, Epoch};

use crate::Error;
use crate::extent::StoredRun;
use crate::position::{Form, Position};
use crate::record::{
    ENVELOPE_TAGS, ExtentKind, MAX_EXTENTS, MAX_PAGES, PAGE, Place, RecordExtent, StoredPage,
    encode_header, header_length, max_header,
};

/// Merges consecutive pages into ranges.
pub fn page_ranges(pages: &[u64]) -> impl Iterator<Item = Range<u64>> + '_ {
    pages.chunk_by(|a, b| a + 1 == *b).map(|run| run[0]..run[0] + run.len() as u64)
}

/// The records of a block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockLayout(Vec<RecordLayout>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct RecordLayout {
    /// Offsets of the header and of the first page in the block, in bytes.
    header: u32,
    data: u32,
    pages: Vec<u64>,
}

impl BlockLayout {
    /// Fills one block with the first of these pages.
    pub(super) fn fill(mut pages: &[u64], block_size: u32, is_encrypted: bool) -> Self {
        let mut layout = Self::default();
        loop {
            let header = layout.length();
            let mut extents = 0;
            let mut fitting = None;
            for count in 1..=pages.len().min(MAX_PAGES) {
                extents += usize::from(count == 1 || pages[count - 2] + 1 != pages[count - 1]);
                let length = header_length(
                    extents,
                    count,
                    usize::from(is_encrypted) * count * ENVELOPE_TAGS,
                );
                let end = header + length + count as u32 * PAGE;
                if extents > MAX_EXTENTS || length > max_header(is_encrypted) || end > block_size {
                    break;
                }
                fitting = Some((header + length, pages.split_at(count)));
            }
            let Some((data, (taken, rest))) = fitting else { return layout };
            layout.0.push(RecordLayout { header, data, pages: taken.to_vec() });
            pages = rest;
        }
    }

    /// The layout of a block, from all its runs in the order of their positions. `None` if any is compressed.
    pub(super) fn of_runs(runs: &[StoredRun]) -> Option<Self> {
        let record = |runs: &[StoredRun]| {
            let Form::Plain { offset: data } = runs[0].position.form() else { return None };
            let pages = runs.iter().flat_map(|run| run.pages()).map(|run| run.page).collect();
            Some(RecordLayout { header: runs[0].position.header(), data, pages })
        };
        runs.chunk_by(|a, b| a.record() == b.record()).map(record).collect::<Option<_>>().map(Self)
    }

    /// The pages, in their order in the block.
    pub fn pages(&self) -> impl Iterator<Item = u64> + '_ {
        self.0.iter().flat_map(|record| record.pages.iter().copied())
    }

    /// In bytes.
    pub(super) fn length(&self) -> u32 {
        self.0.last().map_or(0, |last| last.data + last.pages.len() as u32 * PAGE)
    }

    /// The position of the first page of each record, and its extents.
    pub(super) fn records(&self) -> impl Iterator<Item = (Position, Vec<RecordExtent>)> {
        self.0.iter().map(|it| (Position::plain(it.header, it.data), it.extents()))
    }

    /// Encodes the block. [`Error::Misfit`] unless each page ends up at its position in the layout.
    pub(super) fn encode(&self, block: BlockRef, mut pages: &[StoredPage]) -> Result<Bytes, Error> {
        let is_whole = pages.iter().all(|page| page.data.len() == PAGE as usize);
        if !is_whole || !self.pages().eq(pages.iter().map(|page| page.number)) {
            return Err(Error::Misfit { block });
        }
        let mut out = BytesMut::with_capacity(self.length() as usize);
        for (record, sequence) in self.0.iter().zip(1..) {
            let own = pages.split_off(..record.pages.len()).ok_or(Error::Misfit { block })?;
            let crcs: Vec<_> = own.iter().map(|page| crc32fast::hash(&page.data)).collect();
            let envelopes: Vec<_> = own.iter().filter_map(|page| page.envelope).collect();
            // No recovery reads this block, so it is not a link of the log's chain.
            let place = Place {
                block,
                epoch: Epoch(0),
                sequence,
                offset: out.len() as u32,
                previous: None,
            };
            out.extend_from_slice(&encode_header(
                &place,
                &record.extents(),
                &crcs,
                envelopes.as_flattened().as_chunks().0,
            ));
            if (place.offset, out.len() as u32) != (record.header, record.data) {
                return Err(Error::Misfit { block });
            }
            own.iter().for_each(|page| out.extend_from_slice(&page.data));
        }
        Ok(out.freeze())
    }
}

impl RecordLayout {
    fn extents(&self) -> Vec<RecordExtent> {
        let extent = |Range { start, end }: Range<u64>| RecordExtent {
            page: start,
            count: (end - start) as u32,
            kind: ExtentKind::Data,
        };
        page_ranges(&self.pages).map(extent).collect()
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockIndex, BlockKind, INodeIndex, VolumeId};

    use super::*;
    use crate::recovery::whole_records;

    /// Fills a block with every `step`th page, and reads it back as a map would.
    #[track_caller]
    fn check(block_size: u32, step: usize, is_encrypted: bool, expected_pages: usize) {
        let volume = VolumeId::new(1).unwrap();
        let block =
            BlockRef { volume, kind: BlockKind::Data, inode: INodeIndex(1), index: BlockIndex(0) };
        let numbers: Vec<u64> = (0..).step_by(step).take(9000).collect();
        let layout = BlockLayout::fill(&numbers, block_size, is_encrypted);
        let page = |number: u64| StoredPage {
            number,
            data: vec![number as u8; PAGE as usize].into(),
            envelope: is_encrypted.then_some([!number as u8; 48]),
        };
        let pages: Vec<_> = layout.pages().map(page).collect();
        assert_eq!(pages.len(), expected_pages);
        assert!(matches!(layout.encode(block, &pages[1..]), Err(Error::Misfit { .. })));
        let bytes = layout.encode(block, &pages).unwrap();
        assert!(bytes.len() <= block_size as usize);
        let (headers, mut runs, mut read) =
            (whole_records(block, &bytes).unwrap(), Vec::new(), Vec::new());
        for ((first, extents), header) in layout.records().zip(&headers) {
            for (RecordExtent { page, count, .. }, position) in first.of_extents(&extents) {
                let run = StoredRun { page, count, block, position: position.unwrap() };
                read.extend(
                    run.stored_pages(header, run.in_block(&headers, &bytes).unwrap()).unwrap(),
                );
                runs.extend(run.pages());
            }
        }
        assert!(read == pages);
        assert_eq!(BlockLayout::of_runs(&runs), Some(layout));
    }

    #[test]
    fn a_map_finds_each_page_and_gives_the_layout_again() {
        check(64 << 10, 1, false, 15);
        check(512 << 10, 1, false, 127);
        check(512 << 10, 3, false, 127);
        check(512 << 10, 1, true, 126);
        check(512 << 10, 3, true, 125);
        check(32 << 20, 1, false, 8175);
    }
}
