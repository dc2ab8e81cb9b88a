//! Writes a volume that nobody can open: whole blocks, then a checkpoint. There is no log to recover. What was not
//! committed is garbage, which a sweep deletes.

use std::collections::BTreeMap;
use std::ops::Range;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use torus_blockstore::{BlockIndex, BlockKind, BlockRef, Epoch, INodeRef, Seal, VolumeId};
use torus_metadata::{Followed, Head, LogPosition};

use super::{BlockLayout, StoredPage, store};
use crate::checkpoint::LoadError;
use crate::cluster::Cluster;
use crate::garbage::{GarbageLimit, survey};
use crate::log::Identity;
use crate::map::Map;
use crate::record::{ExtentKind, PAGE};
use crate::table::Entry;
use crate::writer::{read_whole, sweep_now};
use crate::{Error, OpenError, Options, Services};

/// Pages that are collected before blocks are made of them: as many as the largest block has.
const BATCH: usize = 8192;
/// Blocks that are stored at the same time.
const STORES: usize = 8;
/// Garbage that is always allowed.
const GARBAGE_BLOCKS: u64 = 16;

/// Changes the head of a volume that has a feed. It must not be used after an error.
pub struct Builder {
    cluster: Cluster,
    followed: Followed,
    options: Options,
    map: Map,
    next: BlockIndex,
    /// Pages that are in no block yet.
    pending: Vec<StoredPage>,
}

impl Builder {
    /// `epoch` is the one that the caller has begun with a fence.
    pub async fn open(
        services: &Services,
        id: VolumeId,
        epoch: Epoch,
        options: &Options,
    ) -> Result<Self, OpenError> {
        let followed = services.view.follow(id).await?;
        let volume = followed.newest.borrow().1.clone();
        let mut cluster = Cluster::new(services, &volume, epoch, options, None);
        cluster.identity.inode = cluster.clone().reserve_inodes(1).await?[0];
        let map = match &volume.head {
            Some(head) => {
                Map::stored(id, volume.block_spec, head.volume, &cluster.inodes().root(head).await?)
            }
            None => Map::new(id, volume.block_spec),
        };
        let options = options.clone();
        let mut builder =
            Self { cluster, followed, options, map, next: BlockIndex(0), pending: Vec::new() };
        builder.load().await?;
        if volume.head.is_none() {
            builder.checkpoint().await?;
        }
        Ok(builder)
    }

    /// Maps pages to blocks of their own, in this order. [`StoredReader::fill`](super::StoredReader::fill) stores these later.
    pub async fn reserve(&mut self, mut pages: &[u64]) -> Result<(), Error> {
        while !pages.is_empty() {
            let layout = self.layout(pages);
            pages = &pages[layout.pages().count()..];
            self.add(&layout);
        }
        self.load().await
    }

    /// Writes pages. Between two commits, no page may be both written and zeroed.
    pub async fn write(&mut self, pages: Vec<StoredPage>) -> Result<(), Error> {
        self.pending.extend(pages);
        if self.pending.len() < BATCH { Ok(()) } else { self.store_pending(false).await }
    }

    pub fn zero(&mut self, pages: Range<u64>) {
        self.map.set(pages.start, (pages.end - pages.start) as u32, None);
    }

    /// Moves the head to what was done so far.
    pub async fn commit(&mut self) -> Result<(), Error> {
        self.store_pending(true).await?;
        if self.map.has_changes() { self.checkpoint().await } else { Ok(()) }
    }

    /// Copies the live pages of the emptiest blocks while there is too much garbage.
    pub async fn collect_garbage(&mut self) -> Result<(), Error> {
        let Identity { inode, block_size, .. } = self.cluster.identity;
        let limit =
            GarbageLimit { least: GARBAGE_BLOCKS * u64::from(block_size), to_free: 0, spare: 0 };
        let mut before = u64::MAX;
        loop {
            self.store_pending(true).await?;
            let totals = self.map.table.totals();
            let stored = (totals.own_blocks - self.map.table.own_dead()) * u64::from(block_size);
            let live = totals.own_pages * u64::from(PAGE);
            let garbage = stored.saturating_sub(live);
            if garbage >= before || garbage <= limit.allowed(live, garbage) {
                return Ok(());
            }
            before = garbage;
            while !self.map.request_table() {
                self.load().await?;
            }
            for number in
                survey(&self.map.table, block_size, None, (inode, self.next), limit).victims
            {
                let pages = self.live_pages(number).await?;
                self.write(pages).await?;
            }
        }
    }

    /// Deletes the blocks that neither the committed head nor a snapshot needs.
    pub async fn sweep(&self) -> Result<(), Error> {
        let volume = self.cluster.follow().await?.newest.borrow().1.clone();
        let Some(head) = volume.head.filter(|_| volume.epoch == self.cluster.identity.epoch) else {
            return Err(Error::TakenOver { newest: volume.epoch });
        };
        sweep_now(&self.cluster, &head, volume.snapshots.into_iter().map(|it| it.head).collect())
            .await
            .map(drop)
    }

    /// None of a block that cannot be read now. It stays then.
    async fn live_pages(&mut self, number: u32) -> Result<Vec<StoredPage>, Error> {
        let mut pages = BTreeMap::new();
        if let Some(Entry { block, seal: Some(seal), .. }) = self.map.table.get(number)
            && let Some((headers, bytes)) = read_whole(&self.cluster, block, seal.length).await
        {
            for header in &headers {
                for extent in header.extents.iter().filter(|it| it.kind == ExtentKind::Data) {
                    while !self.map.ready(extent.page, extent.count) {
                        self.load().await?;
                    }
                    self.map.lookup(extent.page, extent.count, |run| {
                        let live = self
                            .map
                            .resolve(run)
                            .filter(|it| (it.block, it.header) == (block, header.place.offset));
                        let found = live.and_then(|it| {
                            it.stored_pages(header, bytes.slice(it.offset as usize..))
                        });
                        pages.extend(found.into_iter().flatten().map(|page| (page.number, page)));
                    });
                }
            }
        }
        Ok(pages.into_values().collect())
    }

    fn layout(&self, pages: &[u64]) -> BlockLayout {
        let is_encrypted = self.followed.newest.borrow().1.key.is_some();
        BlockLayout::fill(pages, self.cluster.identity.block_size, is_encrypted)
    }

    /// Adds a block to the map.
    fn add(&mut self, layout: &BlockLayout) -> BlockRef {
        let (Identity { volume, inode, .. }, index) = (self.cluster.identity, self.next);
        self.next.0 += 1;
        let number = self.map.table.add(inode, index);
        layout.locate(number, |page, count, location| self.map.set(page, count, Some(location)));
        // The data may not be known yet. Peers have the CRC of the block, and records those of its pages.
        self.map.table.sealed(number, Seal { length: layout.length(), crc: 0 });
        BlockRef { volume, kind: BlockKind::Data, inode, index }
    }

    /// Without `all`, the last block waits for more pages.
    async fn store_pending(&mut self, all: bool) -> Result<(), Error> {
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
        stream::iter(stores).buffer_unordered(STORES).try_collect::<()>().await?;
        self.pending.drain(..start);
        self.load().await
    }

    /// Reads what the map waits for.
    async fn load(&mut self) -> Result<(), Error> {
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

    async fn checkpoint(&mut self) -> Result<(), Error> {
        let Identity { volume, inode: generation, epoch, block_size } = self.cluster.identity;
        let sparse = self.map.index().sparse_inodes(block_size);
        if !sparse.is_empty() {
            while !self.map.request_branches() {
                self.load().await?;
            }
            self.map.rewrite_inodes(&sparse);
            self.load().await?;
        }
        let inode = self.cluster.clone().reserve_inodes(1).await?[0];
        self.map.prepare(INodeRef { volume, inode }, epoch, (self.options.wall_clock)());
        let Some(prepared) = self.map.encode(usize::MAX) else { unreachable!("there is no limit") };
        let head = Head {
            volume,
            inode,
            blocks: (prepared.stream.len() as u64).div_ceil(block_size.into()),
            epoch,
            position: LogPosition { inode: generation, block: self.next, offset: 0 },
            used_bytes: self.map.table.totals().own_pages * u64::from(PAGE),
        };
        self.cluster.store(prepared.inode, prepared.stream.into(), head).await?;
        self.map.evict(self.options.map_bytes, None);
        Ok(())
    }
}
