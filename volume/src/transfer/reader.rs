//! Reads a snapshot as it is stored, and stores the blocks that it still lacks.

use std::ops::Range;

use torus_blockstore::{BlockRef, ByteRange};
use torus_metadata_core::{Snapshot, Volume as Metadata};

use super::{BlockLayout, page_ranges, store};
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::read::read_stored;
use crate::record::{PAGE, StoredPage};
use crate::snapshot::open_found;
use crate::{Change, Error, OpenError, Options, Services, Volume, changes};

/// An open snapshot whose pages are not decrypted. Ranges are in pages, and shorter than 4 GiB.
pub struct StoredReader {
    /// Only its map is used.
    snapshot: Volume,
    /// Uses the repair epoch, which can add copies but cannot replace any.
    cluster: Cluster,
    is_encrypted: bool,
}

impl StoredReader {
    pub async fn open(
        services: &Services,
        volume: &Metadata,
        snapshot: &Snapshot,
        options: &Options,
    ) -> Result<Self, OpenError> {
        Ok(Self {
            snapshot: open_found(services, volume, snapshot, options, None).await?,
            cluster: Cluster::of_snapshot(services, volume, snapshot, options, None),
            is_encrypted: volume.key.is_some(),
        })
    }

    /// In bytes.
    pub fn size(&self) -> u64 {
        self.snapshot.size()
    }

    /// The first page from this one on that may have data.
    pub async fn skip_holes(&self, page: u64) -> Result<Option<u64>, Error> {
        let offset = self.snapshot.skip_holes(page * u64::from(PAGE)).await?;
        Ok((offset < self.snapshot.size()).then_some(offset / u64::from(PAGE)))
    }

    /// The changes in a range since `base`. Without a base, all its data.
    pub async fn changes(
        &self,
        base: Option<&Self>,
        pages: Range<u64>,
    ) -> Result<Vec<(Range<u64>, Change)>, Error> {
        let Some(base) = base else {
            let data = |run: StoredRun| (run.page..run.page + u64::from(run.count), Change::Data);
            return Ok(self.runs(pages).await?.map(data).collect());
        };
        let (offset, length) = bytes_of(&pages);
        let mut end = pages.start;
        let range = |(bytes, change): (u64, Option<Change>)| {
            let start = end;
            end += bytes / u64::from(PAGE);
            Some((start..end, change?))
        };
        Ok(changes(&base.snapshot, &self.snapshot, offset, length)
            .await?
            .into_iter()
            .filter_map(range)
            .collect())
    }

    /// Reads those of these pages that are mapped.
    pub async fn read(&self, pages: &[u64]) -> Result<Vec<StoredPage>, Error> {
        let mut runs = Vec::new();
        for range in page_ranges(pages) {
            runs.extend(self.runs(range).await?);
        }
        let pages =
            read_stored(&self.cluster, &runs, self.is_encrypted, StoredRun::stored_pages).await?;
        Ok(pages.into_iter().flatten().collect())
    }

    /// The blocks that a [`Builder`](super::Builder) has reserved for the pages of this range.
    pub async fn reserved(&self, pages: Range<u64>) -> Result<Vec<(BlockRef, BlockLayout)>, Error> {
        let mut runs: Vec<_> = self.runs(pages).await?.collect();
        runs.sort_unstable_by_key(|run| (run.block, run.position));
        let blocks = runs.chunk_by(|a, b| a.block == b.block);
        let layout = |runs: &[StoredRun]| {
            let block = runs[0].block;
            Ok((block, BlockLayout::of_runs(runs).ok_or(Error::Misfit { block })?))
        };
        blocks.map(layout).collect()
    }

    /// Stores a reserved block durably. Idempotent.
    pub async fn fill(
        &self,
        block: BlockRef,
        layout: &BlockLayout,
        pages: &[StoredPage],
    ) -> Result<(), Error> {
        store(&self.cluster, block, layout.encode(block, pages)?).await
    }

    /// Whether a peer that answers has the block.
    pub async fn is_stored(&self, block: BlockRef) -> bool {
        let first = vec![ByteRange { offset: 0, length: 1 }];
        self.cluster.pool.read(block, first, Vec::new()).await.is_ok()
    }

    /// Closes the snapshot, which releases its pin.
    pub async fn close(&self) -> Result<(), Error> {
        self.snapshot.close().await
    }

    async fn runs(&self, pages: Range<u64>) -> Result<impl Iterator<Item = StoredRun>, Error> {
        let (offset, length) = bytes_of(&pages);
        Ok(self.snapshot.places(offset, length).await?.into_iter().filter_map(|(_, run)| run))
    }
}

fn bytes_of(pages: &Range<u64>) -> (u64, u32) {
    (pages.start * u64::from(PAGE), (pages.end - pages.start) as u32 * PAGE)
}
