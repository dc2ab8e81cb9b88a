//! Packs pages into whole blocks without a log, and keeps their map.

mod compressed;

use futures::{StreamExt, TryStreamExt, stream};
use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeRef, Seal};
use torus_metadata_core::Volume;

use self::compressed::PartialBlock;
use super::{BlockLayout, store};
use crate::Error;
use crate::checkpoint::MAX_REWRITE;
use crate::cluster::Cluster;
use crate::log::Identity;
use crate::map::Map;
use crate::position::Position;
use crate::record::{RecordExtent, StoredPage};

/// Blocks that are stored at the same time.
const STORES: usize = 8;

/// Packs pages into blocks. It must not be used after an error.
pub(crate) struct Packer {
    /// Its identity has the generation of the blocks.
    pub(crate) cluster: Cluster,
    pub(crate) map: Map,
    pub(crate) next: BlockIndex,
    pub(crate) is_encrypted: bool,
    /// Pages that are in no block yet.
    pub(crate) pending: Vec<StoredPage>,
    /// Set permanently once any page was compressed in its source, as its copy must not take more space than it frees.
    pub(crate) compresses: bool,
    partial: Option<PartialBlock>,
}

impl Packer {
    pub(crate) fn new(cluster: Cluster, volume: &Volume, map: Map, next: BlockIndex) -> Self {
        let is_encrypted = volume.key.is_some();
        let compresses = volume.compresses();
        Self { cluster, map, next, is_encrypted, pending: Vec::new(), compresses, partial: None }
    }

    /// Maps pages to blocks of their own, in this order, without storing these.
    pub(crate) async fn reserve(&mut self, mut pages: &[u64]) -> Result<(), Error> {
        while !pages.is_empty() {
            let layout = self.layout(pages);
            pages = &pages[layout.pages().count()..];
            self.add(&layout);
        }
        self.load().await
    }

    fn layout(&self, pages: &[u64]) -> BlockLayout {
        BlockLayout::fill(pages, self.cluster.identity.block_size, self.is_encrypted)
    }

    /// Adds a block to the map.
    fn add(&mut self, layout: &BlockLayout) -> BlockRef {
        let block = self.next_block();
        self.add_block(block, layout.length(), layout.records());
        block
    }

    fn next_block(&mut self) -> BlockRef {
        let Identity { volume, inode, .. } = self.cluster.identity;
        let index = self.next;
        self.next.0 += 1;
        BlockRef { volume, kind: BlockKind::Data, inode, index }
    }

    /// Adds a block and its records to the map. Each record comes with the position of its first page.
    fn add_block(
        &mut self,
        block: BlockRef,
        length: u32,
        records: impl IntoIterator<Item = (Position, Vec<RecordExtent>)>,
    ) {
        let number = self.map.table.add_any(block);
        records
            .into_iter()
            .for_each(|(first, extents)| self.map.set_record(number, first, &extents));
        // The data may not be known yet. Peers have the CRC of the block, and records those of its pages.
        self.map.table.sealed(number, Seal { length, crc: 0 });
    }

    /// Stores the pending pages. Without `all`, the last block waits for more pages.
    pub(crate) async fn store_pending(&mut self, all: bool) -> Result<(), Error> {
        if self.compresses {
            let blocks = self.pack_compressed(all).await;
            let stores = blocks.into_iter().map(|(block, data)| store(&self.cluster, block, data));
            together(stores.collect()).await?;
        } else {
            self.store_plain(all).await?;
        }
        self.load().await
    }

    async fn store_plain(&mut self, all: bool) -> Result<(), Error> {
        let numbers: Vec<_> = self.pending.iter().map(|page| page.number).collect();
        let mut blocks = Vec::new();
        let mut start = 0;
        while start < numbers.len() {
            let layout = self.layout(&numbers[start..]);
            let end = start + layout.pages().count();
            if end == numbers.len() && !all {
                break;
            }
            blocks.push((self.add(&layout), layout, start..end));
            start = end;
        }
        let cluster = &self.cluster;
        let pending = &self.pending;
        let stores = blocks.into_iter().map(|(block, layout, range)| async move {
            store(cluster, block, layout.encode(block, &pending[range])?).await
        });
        together(stores.collect()).await?;
        self.pending.drain(..start);
        Ok(())
    }

    /// Reads what the map waits for.
    pub(super) async fn load(&mut self) -> Result<(), Error> {
        Ok(self.cluster.load_map(&mut self.map).await?)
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

async fn together(stores: Vec<impl Future<Output = Result<(), Error>>>) -> Result<(), Error> {
    stream::iter(stores).buffer_unordered(STORES).try_collect().await
}
