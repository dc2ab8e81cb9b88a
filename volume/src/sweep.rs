//! Finds the blocks of a volume that nothing needs.
//!
//! A sweep reads the block table of the head and the forwardings, and lists the volume's blocks on every peer. For what is
//! left, it reads the tables of the few snapshots that [can need it](keepers). After a snapshot was deleted, it lists only
//! what that one may have kept. Its sets take about a MiB for each TiB.
//!
//! If a table cannot be read, nothing is deleted. Blocks that are not older than the head are left alone, so it does not
//! matter what the writer, or a later one, does meanwhile.

mod keepers;

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{BlockIndex, BlockRef, BlockState, INodeIndex, INodeRef, PeerId, PoolError};
use torus_metadata_core::{Forwarding, Head, Volume};

pub(crate) use self::keepers::Scope;
use crate::block_bits::BlockBits;
use crate::cluster::Cluster;
use crate::forwarding::unmarked;
use crate::planted::{InjectedBug, is_planted};
use crate::read::ReadGuard;
use crate::snapshot_position::{KeptLog, SnapshotPosition, is_before};
use crate::{Error, Options, Services};

/// Blocks that are deleted together.
pub(crate) const DELETED_AT_ONCE: usize = 1 << 13;

/// The blocks that only snapshots need, each under the checkpoint of one of them.
pub(crate) type Kept = BTreeMap<INodeRef, BlockBits>;

/// A sweep to be made.
#[derive(Debug)]
pub(crate) struct Sweep {
    pub(crate) scope: Scope,
    pub(crate) log: KeptLog,
    /// The snapshots that keep data, each with its checkpoint, oldest first.
    pub(crate) snapshots: Vec<(SnapshotPosition, INodeRef)>,
    /// The checkpoint of a snapshot that keeps only its map.
    pub(crate) map: Option<INodeRef>,
    pub(crate) forwardings: Vec<Forwarding>,
    /// Compactions from this ID on may not have ended.
    pub(crate) open_from: INodeIndex,
    /// The blocks that earlier sweeps have found to be needed by snapshots.
    pub(crate) kept: Kept,
    /// If not empty, the sweep is only useful when one of these peers answers.
    pub(crate) awaited: BTreeSet<PeerId>,
    /// Held while the table of the current head is read, so that its blocks are not deleted.
    pub(crate) reader: ReadGuard,
}

/// The result of a sweep.
#[derive(Debug)]
pub(crate) struct Swept {
    /// Blocks that nothing needs.
    pub(crate) unneeded: BlockBits,
    /// Peers that did not list their blocks.
    pub(crate) missed: BTreeSet<PeerId>,
    pub(crate) kept: Kept,
}

/// The first ID of a compaction that may be running, or whose forwarding may still be found.
pub(crate) fn open_from(volume: &Volume) -> INodeIndex {
    match volume.compaction.lost_after {
        Some(_) if !is_planted(InjectedBug::LostForwarding) => INodeIndex(0),
        _ => volume.compaction.running.unwrap_or(INodeIndex(volume.inode_index.0 + 1)),
    }
}

/// Deletes the blocks that nothing needs of a volume without a writer. Returns whether all peers have taken part.
///
/// It needs no lock, so a client can open the volume meanwhile.
pub async fn sweep_closed(
    services: &Services,
    volume: &Volume,
    options: &Options,
) -> Result<bool, Error> {
    sweep_now(&Cluster::new(services, volume, volume.epoch, options, None), volume).await
}

pub(crate) async fn sweep_now(cluster: &Cluster, volume: &Volume) -> Result<bool, Error> {
    let Some(head) = &volume.head else { return Ok(false) };
    let (snapshots, map): (Vec<_>, Vec<_>) =
        volume.snapshots.iter().partition(|it| it.keeps_data());
    let snapshots: Vec<_> = snapshots
        .iter()
        .map(|it| (SnapshotPosition::of(volume.id, it), it.head.inode_ref()))
        .collect();
    let moments: Vec<_> = snapshots.iter().map(|(moment, _)| *moment).collect();
    let scope = match volume.unswept.is_empty() {
        true => Scope::all(),
        false => Scope::of_deleted(&volume.unswept, &moments, volume.lineage),
    };
    let (kept, awaited, reader) = Default::default();
    let forwardings = volume.compaction.forwardings.clone();
    let open_from = open_from(volume);
    let plan = Sweep {
        scope,
        log: KeptLog::of(volume),
        snapshots,
        map: map.first().map(|it| it.head.inode_ref()),
        forwardings,
        open_from,
        kept,
        awaited,
        reader,
    };
    let Some(Swept { unneeded, missed, .. }) = sweep(cluster, head, plan).await? else {
        return Ok(false);
    };
    let mut blocks = unneeded.iter().peekable();
    let mut is_complete = missed.is_empty();
    while blocks.peek().is_some() {
        is_complete &=
            cluster.free(blocks.by_ref().take(DELETED_AT_ONCE).collect()).await?.is_empty();
    }
    Ok(is_complete)
}

/// Finds the blocks that neither `head` nor a snapshot needs. `None` if all awaited peers are down.
pub(crate) async fn sweep(
    cluster: &Cluster,
    head: &Head,
    plan: Sweep,
) -> Result<Option<Swept>, Error> {
    let pool = &cluster.pool;
    let volume = cluster.identity.volume;
    let peers = pool.all_peers().await.map_err(|source| Error::Peers { source })?;
    let awaited: Vec<PeerId> =
        peers.iter().copied().filter(|peer| plan.awaited.contains(peer)).collect();
    if !awaited.is_empty() && awaited.iter().all(|peer| pool.is_down(*peer)) {
        return Ok(None);
    }
    let inodes = cluster.inodes();
    let mut needed = BlockBits::default();
    let mut read = BTreeSet::new();
    inodes
        .blocks_and_log(
            head.inode_ref(),
            &plan.log,
            |part| read.insert(part),
            |block| _ = needed.insert(block),
        )
        .await?;
    let sources =
        inodes.forwarded(volume, &plan.forwardings, |block| _ = needed.insert(block)).await?;
    drop(plan.reader);
    if let Some(map) = plan.map {
        inodes.blocks(map, volume, |_| false, |block| _ = needed.insert(block)).await?;
    }
    let mut kept = plan.kept;
    needed.add_groups(kept.values().flat_map(BlockBits::groups));
    let mut unneeded = BlockBits::default();
    let mut compacted = BlockBits::default();
    let found = |block, _| {
        let is_old = unmarked(block).map_or_else(
            || is_before(block, head) && plan.scope.contains(block),
            |id| id < plan.open_from,
        );
        if sources.contains(block) && !plan.log.has(block) {
            compacted.insert(block);
        } else if is_old && !needed.contains(block) {
            unneeded.insert(block);
        }
    };
    let missed = list_blocks(cluster, &peers, &plan.scope, found).await;
    let moments: Vec<_> = plan.snapshots.iter().map(|(moment, _)| *moment).collect();
    for at in keepers::keepers(&moments, unneeded.iter()).into_iter().rev() {
        if unneeded.is_empty() {
            break;
        }
        let (_, checkpoint) = plan.snapshots[at];
        let blocks = kept.entry(checkpoint).or_default();
        inodes
            .blocks_and_log(
                checkpoint,
                &plan.log,
                |part| read.insert(part),
                |it| {
                    if unneeded.remove(it) {
                        blocks.insert(it);
                    }
                },
            )
            .await?;
    }
    unneeded.add_groups(compacted.groups());
    Ok(Some(Swept { unneeded, missed, kept }))
}

/// Passes the blocks of these peers to `found`, at least those in the scope. Returns the peers that did not answer.
pub(crate) async fn list_blocks(
    cluster: &Cluster,
    peers: &[PeerId],
    scope: &Scope,
    mut found: impl FnMut(BlockRef, BlockState),
) -> BTreeSet<PeerId> {
    let volume = cluster.identity.volume;
    let mut missed = BTreeSet::new();
    // All peers are listed twice, as a block may move meanwhile from a peer that was not listed yet to one that was.
    for &peer in peers.iter().chain(peers) {
        for range in scope.ranges(volume) {
            if !missed.contains(&peer)
                && let Err(error) = list_range(cluster, peer, range, &mut found).await
            {
                tracing::info!(%volume, %peer, %error, "a peer does not list its blocks; retrying later");
                missed.insert(peer);
            }
        }
    }
    missed
}

async fn list_range(
    cluster: &Cluster,
    peer: PeerId,
    (first, last): (BlockRef, BlockRef),
    found: &mut impl FnMut(BlockRef, BlockState),
) -> Result<(), PoolError> {
    // No block has the INode index 0.
    let mut after = match first.index.0.checked_sub(1) {
        Some(index) => BlockRef { index: BlockIndex(index), ..first },
        None => BlockRef {
            inode: INodeIndex(first.inode.0.saturating_sub(1)),
            index: BlockIndex(u64::MAX),
            ..first
        },
    };
    while after < last {
        let listed = cluster.pool.list(peer, first.volume, Some(after)).await?;
        after = listed.last().map_or(last, |(block, _)| *block);
        listed.into_iter().for_each(|(block, state)| found(block, state));
    }
    Ok(())
}
