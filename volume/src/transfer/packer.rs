//! Packs pages into whole blocks without a log, and keeps their map.

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeRef, Seal};

use super::{BlockLayout, StoredPage, store};
use crate::Error;
use crate::checkpoint::{LoadError, MAX_REWRITE};
use crate::cluster::Cluster;
use crate::log::Identity;
use crate::map::Map;

/// Blocks that are stored at the same time.
const STORES: usize = 8;

/// It must not be used after an error.
pub(crate) struct Packer {
    /// Its identity has the generation of the blocks.
    pub(crate) cluster: Cluster,
    pub(crate) map: Map,
    pub(crate) next: BlockIndex,
    pub(crate) is_encrypted: bool,
    /// Pages that are in no block yet.
    pub(crate) pending: Vec<StoredPage>,
}

impl Packer {
    pub(super) fn layout(&self, pages: &[u64]) -> BlockLayout {
        BlockLayout::fill(pages, self.cluster.identity.block_size, self.is_encrypted)
    }

    /// Adds a block to the map.
    pub(super) fn add(&mut self, layout: &BlockLayout) -> BlockRef {
        let (Identity { volume, inode, .. }, index) = (self.cluster.identity, self.next);
        self.next.0 += 1;
        let number = self.map.table.add(inode, index);
        layout.locate(number, |page, count, location| self.map.set(page, count, Some(location)));
        // The data may not be known yet. Peers have the CRC of the block, and records those of its pages.
        self.map.table.sealed(number, Seal { length: layout.length(), crc: 0 });
        BlockRef { volume, kind: BlockKind::Data, inode, index }
    }

    /// Without `all`, the last block waits for more pages.
    pub(crate) async fn store_pending(&mut self, all: bool) -> Result<(), Error> {
        let numbers: Vec<_> = self.pending.iter().map(|page| page.number).collect();
        let (mut blocks, mut start) = (Vec::new(), 0);
        while start < numbers.len() {
            let layout = self.layout(&numbers[start..]);
            let end = start + layout.pages().count();
            if end == numbers.len() && !all {
                break;
            }
            blocks.push((self.add(&layout), layout, start..end));
            start = end;
        }
        let stores = blocks.iter().map(|(block, layout, range)| {
            store(&self.cluster, *block, layout, &self.pending[range.clone()])
        });
        stream::iter(stores.collect::<Vec<_>>())
            .buffer_unordered(STORES)
            .try_collect::<()>()
            .await?;
        self.pending.drain(..start);
        self.load().await
    }

    /// Reads what the map waits for.
    pub(super) async fn load(&mut self) -> Result<(), Error> {
        loop {
            let loads = self.map.take_loads();
            if loads.is_empty() {
                return Ok(());
            }
            let objects =
                try_join_all(loads.iter().map(|(_, place)| self.cluster.clone().load(*place)))
                    .await?;
            for ((name, place), bytes) in loads.into_iter().zip(objects) {
                self.map
                    .finish_load(name, &bytes)
                    .ok_or(LoadError::Format { inode: place.inode })?;
            }
        }
    }

    /// Whether the changes of the map take so much memory that they should be stored.
    pub(crate) fn is_map_full(&self) -> bool {
        self.map.dirty_bytes() > self.cluster.map_bytes as u64
    }

    /// Stores a checkpoint of the map as this INode. Returns how many blocks that has.
    pub(crate) async fn store_map(&mut self, inode: INodeRef, now_ms: u64) -> Result<u64, Error> {
        let Identity { epoch, block_size, .. } = self.cluster.identity;
        self.map.tidy_patches();
        let sparse = self.map.index().sparse_inodes(block_size);
        while !sparse.is_empty() && !self.map.rewrite_inodes(&sparse, MAX_REWRITE) {
            self.load().await?;
        }
        self.load().await?;
        self.map.prepare(inode, epoch, now_ms);
        let Some(prepared) = self.map.encode(usize::MAX) else { unreachable!("there is no limit") };
        let blocks = (prepared.stream.len() as u64).div_ceil(block_size.into());
        self.cluster.store_inode(inode, prepared.stream.into()).await?;
        self.map.evict_unchanged(self.cluster.map_bytes);
        Ok(blocks)
    }
}
