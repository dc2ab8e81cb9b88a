//! The space that volumes and snapshots use. It is read from their checkpoints, so it also works
//! while a volume is in use.
//!
//! On a peer, every block takes the space of a full one. So blocks are counted, not their lengths.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use torus_blockstore::BlockRef;
use torus_metadata::{Snapshot, SnapshotId, Volume, Window};

use crate::Services;
use crate::checkpoint::{INodeStore, LoadError};
use crate::extent::StoredRun;
use crate::map::Map;
use crate::record::PAGE;

/// The space that a volume uses as of its newest checkpoint, in bytes of one copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeUsage {
    /// Mapped pages.
    pub mapped: u64,
    /// The volume's own blocks.
    pub stored: u64,
    /// The part of `stored` that is not mapped: overwritten pages, record headers and the unused ends
    /// of blocks.
    pub garbage: u64,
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

/// The space that `volume` uses as of its newest checkpoint; all 0 without a checkpoint.
///
/// # Errors
/// The checkpoint cannot be read.
pub async fn volume_usage(services: &Services, volume: &Volume) -> Result<VolumeUsage, LoadError> {
    let Some(head) = &volume.head else { return Ok(VolumeUsage::default()) };
    let root = INodeStore { pool: Arc::clone(&services.pool) }.root(head).await?;
    let (totals, page, made_ms) = (root.totals, u64::from(PAGE), root.made_ms);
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
    let (stored, own) = (totals.own_blocks * block_size, totals.own_pages * page);
    Ok(VolumeUsage {
        mapped: own + totals.foreign_pages * page,
        stored,
        garbage: stored.saturating_sub(own),
        in_parents: totals.foreign_pages * page,
        inodes,
        written: root.written.client,
        made_ms,
        open_log,
        amplified: root.written.log + root.written.inodes,
    })
}

/// The volume's own blocks that its head and its snapshots need. While nobody
/// has it open, any other block that peers hold for it is garbage.
///
/// # Errors
/// A checkpoint cannot be read.
pub async fn needed_blocks(
    services: &Services,
    volume: &Volume,
) -> Result<BTreeSet<BlockRef>, LoadError> {
    let inodes = INodeStore { pool: Arc::clone(&services.pool) };
    let snapshots = volume.snapshots.iter().map(|snapshot| (&snapshot.head, snapshot.keeps_data()));
    let (mut needed, mut read) = (BTreeSet::new(), BTreeSet::new());
    for (head, keeps_data) in snapshots.chain(volume.head.iter().map(|head| (head, true))) {
        let is_wanted = |part| keeps_data && read.insert(part);
        inodes.blocks(head, volume.id, is_wanted, |block| _ = needed.insert(block)).await?;
    }
    Ok(needed)
}

/// The space that the snapshots of `volume` use. Reads each part of their block tables at most twice.
///
/// # Errors
/// A checkpoint cannot be read.
pub async fn snapshot_usage(
    services: &Services,
    volume: &Volume,
) -> Result<SnapshotUsage, LoadError> {
    let inodes = INodeStore { pool: Arc::clone(&services.pool) };
    // The blocks that the volume itself does not need, each with the snapshot that needs it if it is the
    // only one.
    let mut needed: BTreeMap<BlockRef, Option<SnapshotId>> = BTreeMap::new();
    let mut readings = BTreeMap::new();
    for snapshot @ Snapshot { id, head, .. } in &volume.snapshots {
        // After the second time, the blocks of a part are known to be shared.
        let is_wanted = |part| {
            snapshot.keeps_data()
                && *readings.entry(part).and_modify(|it| *it += 1).or_insert(1) <= 2
        };
        let found = |block| {
            needed.entry(block).and_modify(|only| *only = None).or_insert(Some(*id));
        };
        inodes.blocks(head, volume.id, is_wanted, found).await?;
    }
    if let Some(head) = &volume.head {
        inodes.blocks(head, volume.id, |_| true, |block| _ = needed.remove(&block)).await?;
    }
    let block_size = u64::from(services.pool.block_size());
    let mut usage = SnapshotUsage { all: needed.len() as u64 * block_size, ..Default::default() };
    usage.own.extend(volume.snapshots.iter().map(|snapshot| (snapshot.id, 0)));
    for id in needed.into_values().flatten() {
        *usage.own.entry(id).or_default() += block_size;
    }
    Ok(usage)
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
    let inodes = INodeStore { pool: Arc::clone(&services.pool) };
    let root = inodes.root(head).await?;
    let mut map = Map::stored(volume.id, volume.block_spec.clone(), head.volume, &root);
    while !map.ready(page, count) {
        for (name, place) in map.take_loads() {
            let bytes = inodes.object(place).await?;
            let inode = place.inode;
            map.finish_load(name, &bytes).ok_or(LoadError::Format { inode })?;
        }
    }
    let mut found = Vec::new();
    map.lookup(page, count, |run| found.extend(map.resolve(run)));
    Ok(found)
}
