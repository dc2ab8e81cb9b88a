//! Writes a volume that nobody can open: whole blocks, then a checkpoint. There is no log to recover. What was not
//! committed is garbage, which a sweep deletes.

use std::collections::BTreeMap;
use std::ops::Range;

use torus_blockstore::{BlockIndex, Epoch, INodeRef, VolumeId};
use torus_metadata_core::{Followed, Head, LogPosition, VolumeFormat};

use super::Packer;
use crate::adoption::{Adoption, Need};
use crate::cluster::Cluster;
use crate::forwarding::marked;
use crate::garbage::{GarbageLimit, Survey};
use crate::log::Identity;
use crate::map::Map;
use crate::read::read_whole;
use crate::record::{ExtentKind, PAGE, StoredPage};
use crate::sweep::sweep_now;
use crate::table::Entry;
use crate::{Error, OpenError, Options, Services};

/// Pages that are collected before blocks are made of them: as many as the largest block has.
const BATCH: usize = 8192;
/// Garbage that is always allowed.
const GARBAGE_BLOCKS: u64 = 16;

/// Changes the head of a volume that has a feed. It must not be used after an error.
pub struct Builder {
    packer: Packer,
    _followed: Followed,
    options: Options,
}

impl Builder {
    /// Opens a builder. `epoch` is the epoch that the caller has started by fencing the volume.
    pub async fn open(
        services: &Services,
        id: VolumeId,
        epoch: Epoch,
        options: &Options,
    ) -> Result<Self, OpenError> {
        Self::open_at(services, id, epoch, None, options).await
    }

    /// Like [`open`](Self::open). With a `base`, it starts from that map, which a snapshot must keep.
    pub(crate) async fn open_at(
        services: &Services,
        id: VolumeId,
        epoch: Epoch,
        base: Option<&Head>,
        options: &Options,
    ) -> Result<Self, OpenError> {
        let followed = services.view.follow(id).await?;
        let mut volume = followed.newest.borrow().1.clone();
        volume.head = base.cloned().or(volume.head);
        let mut cluster = Cluster::new(services, &volume, epoch, options, None);
        cluster.identity.inode = cluster.clone().reserve_inodes(1).await?[0];
        let mut map = match &volume.head {
            Some(head) => Map::stored(
                id,
                volume.block_spec.clone(),
                head.volume,
                &cluster.inodes().root(head).await?,
            ),
            None => Map::new(id, volume.block_spec.clone()),
        };
        if volume.format == VolumeFormat::New {
            map.allow_patches(options.patch_budget());
        }
        let packer = Packer::new(cluster, &volume, map, BlockIndex(0));
        let mut builder = Self { packer, _followed: followed, options: options.clone() };
        builder.packer.load().await?;
        if volume.compaction.lost_after.is_none() {
            builder.adopt().await?;
        }
        if volume.head.is_none() {
            builder.checkpoint().await?;
        }
        Ok(builder)
    }

    /// Maps pages to blocks of their own, in this order. [`StoredReader::fill`](super::StoredReader::fill) stores these later.
    pub async fn reserve(&mut self, pages: &[u64]) -> Result<(), Error> {
        self.packer.reserve(pages).await
    }

    /// Writes pages. Between two commits, no page may be both written and zeroed.
    pub async fn write(&mut self, pages: Vec<StoredPage>) -> Result<(), Error> {
        self.packer.pending.extend(pages);
        if self.packer.pending.len() < BATCH {
            Ok(())
        } else {
            self.packer.store_pending(false).await
        }
    }

    pub fn zero(&mut self, pages: Range<u64>) {
        self.packer.map.set(pages.start, (pages.end - pages.start) as u32, None);
    }

    /// Changes the map, and commits it if that takes too much memory.
    pub(crate) async fn change(&mut self, change: impl FnOnce(&mut Map)) -> Result<(), Error> {
        change(&mut self.packer.map);
        self.packer.load().await?;
        if self.packer.is_map_full() { self.commit().await } else { Ok(()) }
    }

    /// Moves the head to what was done so far.
    pub async fn commit(&mut self) -> Result<(), Error> {
        self.packer.store_pending(true).await?;
        if self.packer.map.has_changes() { self.checkpoint().await } else { Ok(()) }
    }

    /// Copies the live pages of the emptiest blocks while there is too much garbage.
    pub async fn collect_garbage(&mut self) -> Result<(), Error> {
        let Identity { inode, block_size, .. } = self.packer.cluster.identity;
        let limit =
            GarbageLimit { least: GARBAGE_BLOCKS * u64::from(block_size), to_free: 0, spare: 0 };
        let mut before = u64::MAX;
        loop {
            self.packer.store_pending(true).await?;
            let totals = self.packer.map.table.totals();
            let stored =
                (totals.own_blocks - self.packer.map.table.own_dead()) * u64::from(block_size);
            let live = totals.live_bytes();
            let garbage = stored.saturating_sub(live);
            if garbage >= before || garbage <= limit.allowed(live, garbage) {
                return Ok(());
            }
            before = garbage;
            while !self.packer.map.request_table() {
                self.packer.load().await?;
            }
            let mut survey = Survey::new(block_size, None, (inode, self.packer.next), limit);
            while !survey.step(&self.packer.map.table) {}
            let mut copied = Vec::new();
            for number in survey.victims() {
                if let Some(pages) = self.live_pages(number).await? {
                    self.write(pages).await?;
                    copied.push(number);
                }
            }
            self.packer.store_pending(true).await?;
            if self.packer.map.has_patches() {
                copied.into_iter().for_each(|number| self.packer.map.table.retire(number));
            }
        }
    }

    /// Deletes the blocks that neither the committed head nor a snapshot needs.
    pub async fn sweep(&self) -> Result<(), Error> {
        let volume = self.packer.cluster.follow().await?.newest.borrow().1.clone();
        if volume.head.is_none() || volume.epoch != self.packer.cluster.identity.epoch {
            return Err(Error::TakenOver { newest: volume.epoch });
        }
        sweep_now(&self.packer.cluster, &volume).await.map(drop)
    }

    /// Reads the live pages of a block. `None` if it cannot be read now; then the block is kept.
    async fn live_pages(&mut self, number: u32) -> Result<Option<Vec<StoredPage>>, Error> {
        let Some(Entry { block, seal: Some(seal), saved, .. }) = self.packer.map.table.get(number)
        else {
            return Ok(None);
        };
        let Some((headers, bytes)) = read_whole(&self.packer.cluster, block, seal.length).await
        else {
            return Ok(None);
        };
        self.packer.compresses |= saved > 0;
        let mut pages = BTreeMap::new();
        for header in &headers {
            for extent in header.extents.iter().filter(|it| it.kind == ExtentKind::Data) {
                while !self.packer.map.ready(extent.page, extent.count) {
                    self.packer.load().await?;
                }
                for run in self.packer.map.runs_in(header, extent) {
                    let content = run.in_block(&headers, &bytes);
                    let Some(found) = content.and_then(|it| run.stored_pages(header, it)) else {
                        return Ok(None);
                    };
                    pages.extend(found.into_iter().map(|page| (page.number, page)));
                }
            }
        }
        Ok(Some(pages.into_values().collect()))
    }

    /// Makes the map independent of the forwardings from the time when the volume had a writer.
    async fn adopt(&mut self) -> Result<(), Error> {
        let cluster = self.packer.cluster.clone();
        let volume = self.packer.cluster.identity.volume;
        for forwarding in cluster.needed_forwardings(volume) {
            let mut adoption = Adoption::new(
                cluster.open_moves(volume, forwarding).await?,
                marked(volume, forwarding.id),
            );
            while let Some(need) = adoption.step(&mut self.packer.map, &cluster.cache, usize::MAX) {
                self.packer.load().await?;
                if let Need::Runs(page) = need {
                    adoption.take_runs(adoption.moves.map.next_runs(page).await?);
                    if self.packer.is_map_full() {
                        self.checkpoint().await?;
                    }
                }
            }
            self.packer.cluster.forwardings.adopt(volume, forwarding.id);
            self.checkpoint().await?;
        }
        Ok(())
    }

    async fn checkpoint(&mut self) -> Result<(), Error> {
        let Identity { volume, inode: generation, epoch, .. } = self.packer.cluster.identity;
        let inode = self.packer.cluster.clone().reserve_inodes(1).await?[0];
        let blocks =
            self.packer.store_map(INodeRef { volume, inode }, (self.options.wall_clock)()).await?;
        let Packer { cluster, map, next, .. } = &self.packer;
        let position = LogPosition { inode: generation, block: *next, offset: 0 };
        let used_bytes = map.table.totals().own_pages * u64::from(PAGE);
        let adopted = cluster.forwardings.adopted();
        cluster
            .commit_head(Head {
                volume,
                inode,
                blocks,
                epoch,
                position,
                used_bytes,
                adopted,
                clock: None,
            })
            .await
    }
}
