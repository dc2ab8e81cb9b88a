//! Finds the forwardings that a restored backup of the metadata lacks. Its snapshots and closed volumes need them.

use std::collections::BTreeMap;

use torus_blockstore::{BlockKind, BlockRef, BlockState, Epoch, INodeRef};
use torus_metadata_core::{Command, Forwarding, Queries, Volume};

use crate::block_bits::BlockBits;
use crate::cluster::Cluster;
use crate::forwarding::{Manifest, manifest_block, marked, target, unmarked};
use crate::sweep::{Scope, list_blocks};
use crate::{Error, Options, Services};

/// Records the forwardings that the peers have. Returns whether the search is over. It goes on while blocks are missing, as a
/// peer that the backup does not know may still join, until an operator gives up what was lost.
pub async fn recover_forwardings(
    services: &Services,
    volume: &Volume,
    options: &Options,
) -> Result<bool, Error> {
    let Some(last) = volume.compaction.lost_after else { return Ok(true) };
    let cluster = Cluster::new(services, volume, Epoch(0), options, None);
    let peers = cluster.pool.all_peers().await.map_err(|source| Error::Peers { source })?;
    let mut stored = BlockBits::default();
    let mut lengths = BTreeMap::new();
    let note = |block, state| {
        stored.insert(block);
        if let (Some(id), BlockState::Sealed(seal)) =
            (unmarked(block).filter(|id| block == manifest_block(volume.id, *id)), state)
        {
            lengths.insert(id, seal.length);
        }
    };
    let have_all_answered = list_blocks(&cluster, &peers, &Scope::all(), note).await.is_empty();
    let mut found = Vec::new();
    let mut moved = BlockBits::default();
    for (id, length) in lengths.into_iter().rev() {
        let Manifest { forwarding, owner, sources } =
            cluster.inodes().manifest(volume.id, id, length).await?;
        let Forwarding { keeper, targets, map, .. } = forwarding;
        // Any other owner has later versions of the pages.
        let is_wanted = id > last.forwarding && (keeper <= last.snapshot || owner == last.head);
        let is_there = |block| stored.contains(block) || moved.contains(block);
        // A forwarding that was never committed may be partly deleted. Then its sources still exist.
        let is_whole = (0..targets).all(|number| is_there(target(volume.id, id, keeper, number)));
        let is_usable = is_whole || (have_all_answered && !sources.iter().any(is_there));
        if volume.compaction.forwardings.contains(&forwarding)
            || (is_wanted
                && is_usable
                && has_all(&cluster, marked(volume.id, map), |it| {
                    it.kind == BlockKind::Data || is_there(it)
                })
                .await)
        {
            found.push(forwarding);
            moved.add_groups(sources.groups());
        }
    }
    let mut incomplete = Vec::new();
    let snapshots = volume.snapshots.iter().filter(|it| it.keeps_data());
    let snapshots = snapshots.map(|it| (format!("{}@{}", volume.name, it.name), &it.head));
    for (name, head) in
        snapshots.chain(volume.head.iter().map(|it| (volume.name.clone(), it))).collect::<Vec<_>>()
    {
        if !has_all(&cluster, head.inode_ref(), |it| stored.contains(it) || moved.contains(it))
            .await
        {
            incomplete.push(name);
        }
    }
    if have_all_answered && !incomplete.is_empty() {
        tracing::warn!(
            incomplete = incomplete.join(", "),
            "the restored metadata names blocks that no peer has"
        );
    }
    let is_given_up = async || services.meta.volumes().await.is_ok_and(|all| all.lost.is_empty());
    let is_complete = have_all_answered && (incomplete.is_empty() || is_given_up().await);
    if is_complete || found.iter().any(|it| !volume.compaction.forwardings.contains(it)) {
        cluster
            .execute(Command::RecoverForwardings { volume: volume.id, found, is_complete })
            .await?;
    }
    Ok(is_complete)
}

/// Whether a checkpoint can be read, and all its blocks of this volume are there.
async fn has_all(
    cluster: &Cluster,
    checkpoint: INodeRef,
    is_there: impl Fn(BlockRef) -> bool,
) -> bool {
    let inodes = cluster.inodes();
    let mut has_all = true;
    let read = inodes.blocks(
        checkpoint,
        cluster.identity.volume,
        |_| true,
        |block| has_all &= is_there(block),
    );
    read.await.is_ok() && has_all
}
