//! The space that volumes and snapshots use. It is read from their checkpoints, so it also works
//! while a volume is in use.
//!
//! On a peer, every block takes the space of a full one. So blocks are counted, not their lengths.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use torus_blockstore::{BlockRef, Epoch};
use torus_metadata_core::{Head, Queries, Snapshot, SnapshotId, Volume, Window};

use crate::block_bits::BlockBits;
use crate::checkpoint::{INodeStore, LoadError};
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::format::may_be_compressed;
use crate::forwarding::marked;
use crate::map::SharedMap;
use crate::record::PAGE;
use crate::snapshot_position::KeptLog;
use crate::table::{Entry, Totals};
use crate::{Options, Services};

/// The space that a volume uses as of its newest checkpoint, in bytes of one copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeUsage {
    /// Mapped pages.
    pub mapped: u64,
    /// What compression saves on the mapped pages in the volume's own blocks.
    pub saved: u64,
    /// The volume's own blocks.
    pub stored: u64,
    /// The part of `stored` that is not mapped: overwritten pages, record headers and the unused ends
    /// of blocks. What its history keeps does not count.
    pub garbage: u64,
    /// About what its history keeps beside the present data.
    pub history: u64,
    /// At most what readers, clones and snapshots of seconds hold beyond the history. It is no part of `stored`.
    pub held: u64,
    /// The part of `stored` that is old enough for the cold class and the code.
    pub cold: u64,
    /// Pages of a clone that are still in its parents' blocks.
    pub in_parents: u64,
    /// INodes: the map and the block table.
    pub inodes: u64,
    /// All bytes that clients have written.
    pub written: u64,
    /// When the checkpoint was made, in milliseconds since 1970 by its writer's clock; 0 if never.
    pub made_ms: u64,
    /// The most log that can follow the checkpoint, which is the most that a recovery reads.
    pub open_log: u64,
    /// All bytes written to records (copies included) and INodes for what clients have written.
    pub amplified: u64,
}

impl VolumeUsage {
    /// The mapped bytes in its own blocks for each byte that they take; `None` if none of them are compressed.
    #[expect(clippy::cast_precision_loss, reason = "a ratio for people")]
    pub fn compression_ratio(&self) -> Option<f64> {
        let own = self.mapped.saturating_sub(self.in_parents);
        (self.saved > 0).then(|| own as f64 / own.saturating_sub(self.saved) as f64)
    }

    /// Bytes written per byte that clients wrote; `None` before the first write.
    #[expect(clippy::cast_precision_loss, reason = "a ratio for people")]
    pub fn write_amplification(&self) -> Option<f64> {
        (self.written > 0).then(|| self.amplified as f64 / self.written as f64)
    }
}

/// The space that the snapshots of a volume use, in bytes of one copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotUsage {
    /// What deleting all of them frees: the volume itself does not need it.
    pub all: u64,
    /// What deleting only this one frees.
    pub own: BTreeMap<SnapshotId, u64>,
}

type Count<T> = for<'a> fn(&'a Services, &'a Volume) -> BoxFuture<'a, Result<T, LoadError>>;

/// Counts again with newer metadata if a map is freed before it is read, as by a checkpoint, compaction or expiry.
async fn recounting<T>(
    services: &Services,
    volume: &Volume,
    count: Count<T>,
) -> Result<T, LoadError> {
    /// Limits the retries, so that a real loss does not make a busy volume be counted for ever.
    const RECOUNTS: usize = 5;
    let mut volume = Cow::Borrowed(volume);
    for _ in 0..RECOUNTS {
        let error = match count(services, &volume).await {
            Err(error) if error.is_loss() => error,
            counted => return counted,
        };
        let has_other_maps = |it: &Volume| {
            (&it.head, &it.snapshots, it.content_version())
                != (&volume.head, &volume.snapshots, volume.content_version())
        };
        match services.meta.volume_by_id(volume.id).await {
            Ok(Some((_, newer))) if has_other_maps(&newer) => volume = Cow::Owned(newer),
            _ => return Err(error),
        }
    }
    count(services, &volume).await
}

/// The space that `volume` uses as of its newest checkpoint; all 0 without a checkpoint.
///
/// # Errors
/// The checkpoint cannot be read.
pub async fn volume_usage(services: &Services, volume: &Volume) -> Result<VolumeUsage, LoadError> {
    recounting(services, volume, |services, it| Box::pin(count_volume(services, it))).await
}

async fn count_volume(services: &Services, volume: &Volume) -> Result<VolumeUsage, LoadError> {
    let Some(head) = &volume.head else { return Ok(VolumeUsage::default()) };
    let root = INodeStore { pool: Arc::clone(&services.pool) }.root(head).await?;
    let totals = root.totals;
    let page = u64::from(PAGE);
    let made_ms = root.made_ms;
    let block_size = u64::from(services.pool.block_size());
    let behind = |window: &Window| {
        let end = window.first.0 + window.count;
        let from = if window.inode == head.position.inode { head.position.block.0 } else { 0 };
        end.saturating_sub(window.first.0.max(from))
    };
    let blocks: u64 = volume.windows.iter().map(behind).sum();
    let open_log = blocks * block_size;
    let inodes = root.inodes.values().map(|it| it.length.next_multiple_of(block_size)).sum();
    if head.volume != volume.id {
        // The first head of a clone is its parent's: the clone has no blocks of its own yet.
        let in_parents = (totals.own_pages + totals.foreign_pages) * page;
        return Ok(VolumeUsage {
            mapped: in_parents,
            in_parents,
            made_ms,
            open_log,
            ..VolumeUsage::default()
        });
    }
    let totals = compacted_totals(services, volume, head, totals).await?;
    let stored = data_blocks(volume, head, &totals, block_size) * block_size;
    let history = volume.history_bytes(services.pool.block_size());
    let mut cold = 0;
    if volume.classes.has_cold_data() {
        let count = |block| cold += u64::from(volume.is_cold(&block)) * block_size;
        INodeStore { pool: Arc::clone(&services.pool) }
            .blocks_and_log(head.inode_ref(), &KeptLog::of(volume), |_| true, count)
            .await?;
    }
    Ok(VolumeUsage {
        mapped: (totals.own_pages + totals.foreign_pages) * page,
        saved: totals.own_saved,
        history,
        held: volume.held_bytes(services.pool.block_size()),
        cold: cold.min(stored),
        stored,
        garbage: stored.saturating_sub(totals.live_bytes()).saturating_sub(history),
        in_parents: totals.foreign_pages * page,
        inodes,
        written: root.written.client,
        made_ms,
        open_log,
        amplified: root.written.log + root.written.inodes,
    })
}

/// The totals of the head, with an estimate of what its pages save where compactions have copied them.
async fn compacted_totals(
    services: &Services,
    volume: &Volume,
    head: &Head,
    mut totals: Totals,
) -> Result<Totals, LoadError> {
    let mut unadopted = volume.compaction.forwardings.clone();
    unadopted.retain(|it| !it.is_adopted_by(head));
    if unadopted.is_empty() || !may_be_compressed(volume, &totals) {
        return Ok(totals);
    }
    let inodes = INodeStore { pool: Arc::clone(&services.pool) };
    let mut copies = Vec::new();
    for it in unadopted {
        let sources = inodes.manifest(volume.id, it.id, it.length).await?.sources;
        let page_size = inodes.root_of(marked(volume.id, it.map)).await?.totals.page_size();
        copies.push((sources, u64::from(PAGE) - page_size));
    }
    let saved = |entry: Entry| match copies.iter().find(|it| it.0.contains(entry.block)) {
        Some((_, saved_per_page)) => u64::from(entry.live) * saved_per_page,
        None => entry.saved.into(),
    };
    let map = SharedMap::open(inodes, volume.id, head.inode_ref(), usize::MAX).await?;
    let sum = map.with(|map| {
        map.request_table().then(|| {
            map.table.iter().map(|it| it.1).filter(|it| map.table.is_own(it)).map(saved).sum()
        })
    });
    totals.own_saved = sum.await?;
    Ok(totals)
}

/// How many data blocks of its own the head has. Until it has adopted all forwardings, that is an estimate.
fn data_blocks(volume: &Volume, head: &Head, totals: &Totals, block_size: u64) -> u64 {
    let unadopted = volume.compaction.forwardings.iter().filter(|it| !it.is_adopted_by(head));
    let freed: u64 = unadopted.map(|it| it.sources.saturating_sub(it.targets)).sum();
    let least = totals.live_bytes().div_ceil(block_size);
    totals.own_blocks.saturating_sub(freed).max(least.min(totals.own_blocks))
}

/// The volume's own blocks that its head and its snapshots need. While nobody
/// has it open, any other block that peers hold for it is garbage.
///
/// # Errors
/// A checkpoint cannot be read.
pub fn needed_blocks<'a>(
    services: &'a Services,
    volume: &'a Volume,
) -> BoxFuture<'a, Result<BTreeSet<BlockRef>, LoadError>> {
    // An `async fn` would be compiled again in the crate of each caller.
    Box::pin(async move {
        let inodes = INodeStore { pool: Arc::clone(&services.pool) };
        let snapshots =
            volume.snapshots.iter().map(|snapshot| (&snapshot.head, snapshot.keeps_data()));
        let mut needed = BlockBits::default();
        let (mut read, kept) = (BTreeSet::new(), KeptLog::of(volume));
        for (head, keeps_data) in snapshots.chain(volume.head.iter().map(|head| (head, true))) {
            let is_wanted = |part| keeps_data && read.insert(part);
            inodes
                .blocks_and_log(head.inode_ref(), &kept, is_wanted, |block| {
                    _ = needed.insert(block)
                })
                .await?;
        }
        let sources = inodes
            .forwarded(volume.id, &volume.compaction.forwardings, |block| _ = needed.insert(block))
            .await?;
        Ok(needed.iter().filter(|block| !sources.contains(*block) || kept.has(*block)).collect())
    })
}

/// Whether [`snapshot_usage`] takes more than about half a second. Then peers record its result from time to time.
pub fn is_slow_to_count(volume: &Volume, block_size: u32) -> bool {
    /// Entries of block tables that are read in that time, and what each snapshot costs beside its own.
    const ENTRIES: u64 = 1 << 20;
    const PER_SNAPSHOT: u64 = 2048;
    let entries = |head: &Head| PER_SNAPSHOT + head.used_bytes / u64::from(block_size);
    volume.taken_snapshots().next().is_some()
        && volume.snapshots.iter().map(|it| &it.head).chain(&volume.head).map(entries).sum::<u64>()
            > ENTRIES
}

/// The result of [`snapshot_usage`] as a peer has last recorded it, if counting is slow. It lacks newer snapshots.
pub fn recorded_usage(volume: &Volume, block_size: u32) -> Option<SnapshotUsage> {
    let all = volume.snapshot_bytes.filter(|_| is_slow_to_count(volume, block_size))?;
    Some(SnapshotUsage {
        all,
        own: volume.snapshots.iter().filter_map(|it| Some((it.id, it.own_bytes?))).collect(),
    })
}

/// The space that the snapshots of `volume` use. Reads each part of their block tables at most twice.
///
/// # Errors
/// A checkpoint cannot be read.
pub fn snapshot_usage<'a>(
    services: &'a Services,
    volume: &'a Volume,
) -> BoxFuture<'a, Result<SnapshotUsage, LoadError>> {
    // An `async fn` would be compiled again in the crate of each caller.
    Box::pin(recounting(services, volume, |services, it| Box::pin(count_snapshots(services, it))))
}

async fn count_snapshots(services: &Services, volume: &Volume) -> Result<SnapshotUsage, LoadError> {
    let Some(head) = volume.head.as_ref().filter(|_| volume.taken_snapshots().next().is_some())
    else {
        return Ok(SnapshotUsage::default());
    };
    let inodes = INodeStore { pool: Arc::clone(&services.pool) };
    let mut needed = BlockBits::default();
    let mut shared = BlockBits::default();
    // What the history needs is not freed with any snapshot.
    let points = volume.snapshots.iter().filter(|it| it.point().is_some()).map(|it| &it.head);
    let kept = KeptLog::of(volume);
    let mut read = BTreeSet::new();
    for map in [head].into_iter().chain(points).map(Head::inode_ref).collect::<Vec<_>>() {
        let found = |block| _ = needed.insert(block);
        inodes.blocks_and_log(map, &kept, |part| read.insert(part), found).await?;
    }
    let of_head = needed.len();
    let mut readings = BTreeMap::new();
    let mut firsts = Vec::new();
    for snapshot @ Snapshot { id, head, .. } in Vec::from_iter(volume.taken_snapshots()) {
        // A part is read at most twice: after that, its blocks are known to be shared.
        let is_wanted = |part| {
            snapshot.keeps_data()
                && *readings.entry(part).and_modify(|it| *it += 1).or_insert(1) <= 2
        };
        let mut first = BlockBits::default();
        let found = |block| {
            _ = if needed.insert(block) { first.insert(block) } else { shared.insert(block) }
        };
        inodes.blocks(head.inode_ref(), volume.id, is_wanted, found).await?;
        firsts.push((*id, first));
    }
    let found = |block| {
        if !needed.insert(block) {
            shared.insert(block);
        }
    };
    let sources = inodes.forwarded(volume.id, &volume.compaction.forwardings, found).await?;
    let block_size = u64::from(services.pool.block_size());
    let totals = compacted_totals(services, volume, head, inodes.root(head).await?.totals).await?;
    let of_head =
        of_head.saturating_sub(totals.own_blocks - data_blocks(volume, head, &totals, block_size));
    let all =
        (needed.iter().filter(|it| !sources.contains(*it)).count() as u64).saturating_sub(of_head);
    let own = |first: BlockBits| {
        first.iter().filter(|it| !shared.contains(*it) && !sources.contains(*it)).count() as u64
            * block_size
    };
    Ok(SnapshotUsage {
        all: all * block_size,
        own: firsts.into_iter().map(|(id, first)| (id, own(first))).collect(),
    })
}

/// Where `count` pages from `page` on are stored, as of the newest checkpoint.
///
/// # Errors
/// The checkpoint cannot be read.
pub async fn stored_pages(
    services: &Services,
    volume: &Volume,
    page: u64,
    count: u32,
) -> Result<Vec<StoredRun>, LoadError> {
    let Some(head) = &volume.head else { return Ok(Vec::new()) };
    let cluster =
        Cluster::new(services, volume, Epoch(0), &Options::new(String::new(), || 0), None);
    let map = SharedMap::open(cluster.inodes(), volume.id, head.inode_ref(), usize::MAX).await?;
    Ok(cluster.resolve(&map.runs(page, count).await?).await?.into_owned())
}
