//! The content of a backup, as its volume had it.

use std::ops::Range;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use torus_volume::{Content, PAGE, StoredPage, VolumeKey, page_ranges};

use crate::cache::Cache;
use crate::error::Result;
use crate::segment::{SEGMENT_PAGES, pages_of};
use crate::series::Folder;
use crate::source::{BackupSource, Packs, Source};
use crate::store::IN_FLIGHT;
use crate::{Error, Manifest};

const PAGE_BYTES: u64 = PAGE as u64;
/// The indexes in memory, of about 2 MiB each.
const SEGMENTS: usize = 32;

pub struct BackupReader<'a> {
    source: BackupSource<'a>,
    key: Option<VolumeKey>,
    size: u64,
}

/// Bytes of a volume, after their offset.
type Piece = (u64, Bytes);

impl<'a> BackupReader<'a> {
    pub(super) async fn open(
        folder: Folder<'a>,
        backup: &Manifest,
        packs: &'a Packs,
        key: Option<VolumeKey>,
    ) -> Result<Self> {
        let (root, is_encrypted) = (folder.root(backup.root).await?, backup.volume.key.is_some());
        let source =
            BackupSource { folder, root, is_encrypted, packs, segments: Cache::new(SEGMENTS) };
        Ok(Self { source, key, size: backup.volume.size })
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    /// The plain bytes of a page that lie in this range. They do not keep their pack in memory.
    fn piece(&self, page: &StoredPage, range: &Range<u64>) -> Result<Piece> {
        let data = match self.source.is_encrypted {
            true => self
                .key
                .as_ref()
                .and_then(|key| key.decrypt_page(page))
                .ok_or(Error::Undecryptable { page: page.number })?,
            false => Bytes::copy_from_slice(&page.data),
        };
        let first = page.number * PAGE_BYTES;
        let [start, end] =
            [range.start, range.end].map(|at| at.saturating_sub(first).min(PAGE_BYTES));
        Ok((
            first + start,
            data.slice(usize::try_from(start).unwrap_or(0)..usize::try_from(end).unwrap_or(0)),
        ))
    }

    /// All data in ascending order, up to 256 MiB at a time. Each pack is read once.
    pub fn pieces(&self) -> impl Stream<Item = Result<Vec<Piece>>> {
        stream::iter(self.source.segments()).then(async |number| {
            let (folder, is_encrypted) = (self.source.folder, self.source.is_encrypted);
            let packs = self.source.segment(number).await?.packs;
            let mut reads = stream::iter(&packs)
                .map(|pack| folder.pages(pack, is_encrypted))
                .buffer_unordered(IN_FLIGHT);
            let mut pieces = Vec::new();
            while let Some(pages) = reads.try_next().await? {
                for page in pages.iter().filter(|page| page.number * PAGE_BYTES < self.size) {
                    pieces.push(self.piece(page, &(0..self.size))?);
                }
            }
            pieces.sort_unstable_by_key(|(offset, _)| *offset);
            Ok(pieces)
        })
    }

    pub async fn read(&self, offset: u64, length: u32) -> Result<Vec<Content>> {
        let (range, mut position, mut parts) =
            (offset..offset + u64::from(length), offset, Vec::new());
        let hole = |from: u64, to: u64| {
            u32::try_from(to - from).ok().filter(|it| *it > 0).map(Content::Hole)
        };
        let pages: Vec<_> = (range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES)).collect();
        for pages in pages.chunk_by(|a, b| a / SEGMENT_PAGES == b / SEGMENT_PAGES) {
            for page in self.source.read(pages[0] / SEGMENT_PAGES, pages).await? {
                let (start, data) = self.piece(&page, &range)?;
                parts.extend(hole(position, start));
                position = start + data.len() as u64;
                parts.push(Content::Data(data));
            }
        }
        parts.extend(hole(position, range.end));
        Ok(parts)
    }

    /// The ranges with data from `offset` on, and up to where that is all. It looks at one segment.
    pub async fn data_from(&self, offset: u64) -> Result<(Vec<Range<u64>>, u64)> {
        let first = offset / PAGE_BYTES;
        let indexed = self.source.indexed(first / SEGMENT_PAGES).await?;
        let pages: Vec<_> = indexed.1.range(first..).map(|(page, _)| *page).collect();
        let ranges =
            page_ranges(&pages).map(|it| offset.max(it.start * PAGE_BYTES)..it.end * PAGE_BYTES);
        Ok((ranges.collect(), pages_of(first / SEGMENT_PAGES).end * PAGE_BYTES))
    }
}
