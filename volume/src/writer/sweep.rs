//! Deletes the blocks that the [`Reclaimer`](super::reclaim::Reclaimer) chooses, and sweeps the
//! peers for blocks that nothing needs.
//!
//! A sweep reads the block table of the head, and lists the volume's blocks on every peer. It reads the tables of
//! snapshots, newest first, only while there are blocks that no sweep has found a use for. So the hourly sweep reads
//! those of the last hour. Remembering the others takes 64 KiB for a GiB that only snapshots need.
//!
//! If a table cannot be read, nothing is deleted. Blocks that are not older than the
//! head are left alone, so it does not matter what the writer, or a later one, does meanwhile.
//!
//! On a full cluster, a checkpoint may have to wait until a sweep has freed space: that of a recovery,
//! without which the volume does not open, or the last one, without which it does not close. So sweeps
//! do not wait for checkpoints then. They use the head of the metadata, which is older than the log of
//! this writer, and are repeated when there is a new one.
//!
//! With three copies of 1 TiB, the peers send 400 MB of block names, and each table has 40 MB.

use std::collections::BTreeSet;
use std::time::Duration;

use torus_blockstore::PeerId;
use torus_metadata::Head;

use super::reclaim::{Sweep, Swept, is_before};
use super::{Event, Writer};
use crate::Error;
use crate::cluster::Cluster;

/// The free space that peers report is at most this old.
const STATUS_LAG: Duration = Duration::from_secs(1);

impl Writer {
    /// Starts the deletions and the sweep that are due.
    pub(super) fn reclaim_space(&mut self) {
        if let Some(blocks) = self.reclaimer.next_deletion() {
            let (cluster, count) = (self.cluster.clone(), blocks.len() as u64);
            let freed = async move { cluster.free(blocks).await };
            self.start(freed, move |failed| Event::Deleted(count, failed));
        }
        let is_settled = !self.checkpoints.is_map_ahead && !self.checkpoints.is_running();
        if (is_settled || self.space().free == 0)
            && let Some(head) = self.checkpoints.committed()
            && let Some(plan) = self.reclaimer.begin_sweep(self.closing.is_some(), is_settled)
        {
            let cluster = self.cluster.clone();
            self.start(async move { sweep(&cluster, &head, plan).await }, Event::Swept);
        }
        self.reclaimer.answer_waiting();
    }

    pub(super) fn deleted(&mut self, count: u64, failed: &[PeerId]) {
        self.reclaimer.deleted(failed);
        self.start(tokio::time::sleep(STATUS_LAG), move |()| Event::SpaceReported(count));
    }

    pub(super) fn swept(&mut self, result: Result<Option<Swept>, Error>) {
        let volume = self.cluster.identity.volume;
        let swept = result.unwrap_or_else(|error| {
            tracing::info!(%volume, %error, "cannot find unneeded blocks yet; retrying later");
            None
        });
        if let Some(Swept { unneeded, .. }) = &swept {
            if !unneeded.is_empty() {
                tracing::info!(%volume, count = unneeded.len(), "deleting unneeded blocks");
            }
            // Garbage collection can copy the blocks that a deleted snapshot pinned.
            self.collector.map_changed();
        }
        self.reclaimer.swept(swept);
    }
}

/// Sweeps a volume that has no writer. Returns whether all peers have taken part.
pub(crate) async fn sweep_now(
    cluster: &Cluster,
    head: &Head,
    snapshots: Vec<Head>,
) -> Result<bool, Error> {
    let (kept, awaited, reader) = Default::default();
    let plan = Sweep { snapshots, map: None, kept, awaited, reader };
    let Some(Swept { unneeded, missed, .. }) = sweep(cluster, head, plan).await? else {
        return Ok(false);
    };
    Ok(cluster.free(unneeded).await?.is_empty() && missed.is_empty())
}

/// Finds the blocks that neither `head` nor a snapshot needs. `None` if none of the awaited peers
/// answers.
async fn sweep(cluster: &Cluster, head: &Head, plan: Sweep) -> Result<Option<Swept>, Error> {
    let (pool, volume) = (&cluster.pool, cluster.identity.volume);
    let peers = pool.all_peers().await.map_err(|source| Error::Peers { source })?;
    let awaited: Vec<PeerId> =
        peers.iter().copied().filter(|peer| plan.awaited.contains(peer)).collect();
    let mut is_useful = awaited.is_empty();
    for peer in awaited {
        is_useful = is_useful || pool.list(peer, volume, None).await.is_ok();
    }
    if !is_useful {
        return Ok(None);
    }
    let (inodes, mut needed, mut read) = (cluster.inodes(), BTreeSet::new(), BTreeSet::new());
    inodes.blocks(head, volume, |part| read.insert(part), |block| _ = needed.insert(block)).await?;
    drop(plan.reader);
    if let Some(map) = &plan.map {
        inodes.blocks(map, volume, |_| false, |block| _ = needed.insert(block)).await?;
    }
    let mut kept = plan.kept;
    needed.extend(kept.values().flatten());
    let (mut unneeded, mut missed) = (BTreeSet::new(), BTreeSet::new());
    // All peers are listed twice, as a block may move meanwhile from a peer that was not listed yet
    // to one that was.
    for peer in peers.iter().chain(&peers) {
        let mut after = None;
        while !missed.contains(peer) {
            let listed = match pool.list(*peer, volume, after).await {
                Ok(listed) => listed,
                Err(error) => {
                    tracing::info!(%volume, %peer, %error, "a peer does not list its blocks; retrying later");
                    missed.insert(*peer);
                    break;
                }
            };
            let Some((last, _)) = listed.last() else { break };
            after = Some(*last);
            let blocks = listed.iter().map(|(block, _)| *block);
            unneeded.extend(blocks.filter(|it| is_before(it, head) && !needed.contains(it)));
        }
    }
    for snapshot in plan.snapshots.iter().rev() {
        if unneeded.is_empty() {
            break;
        }
        let blocks = kept.entry(snapshot.inode_ref()).or_default();
        inodes
            .blocks(
                snapshot,
                volume,
                |part| read.insert(part),
                |it| blocks.extend(unneeded.take(&it)),
            )
            .await?;
    }
    Ok(Some(Swept { unneeded: unneeded.into_iter().collect(), missed, kept }))
}
