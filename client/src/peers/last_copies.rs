//! Finds volumes that would lose data, or be unavailable, without some peers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use torus_backup::{Job, Work};
use torus_blockstore::{BlockRef, PeerId};
use torus_distributor::{Parts, Peers as _, Request, Response, StateQuery, Status, TcpPeers};
use torus_metadata::{Peer, Snapshot, Volume};
use torus_volume::{Services, log_needs, needed_blocks};

use super::probe::{data_path, statuses};
use crate::Failure;
use crate::cluster::Cluster;
use crate::metadata::Metadata;
use crate::text::count;

/// Time for reading the list of a volume's blocks. Such a read waits if its block has no copy.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of blocks in one request; peers accept 1024.
const BATCH: usize = 512;

/// What a volume needs of which no other peer that answers has a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    Blocks(u64),
    /// The list of its blocks.
    List,
    /// What was written last, which is not in complete blocks yet.
    LastWrites,
}

/// The volumes that need data of which only the peers `without` may have a copy. Reads the lists of the
/// blocks of all volumes.
pub async fn only_on(
    cluster: &Cluster,
    metadata: &Metadata,
    without: &[PeerId],
) -> Result<BTreeMap<String, Missing>, Failure> {
    let mut others = metadata.clone();
    others.peers.retain(|peer| peer.stores_blocks() && !without.contains(&peer.id));
    let answers: BTreeSet<PeerId> = statuses(&others).await.into_iter().filter_map(up).collect();
    let mut leaving = metadata.peers.clone();
    leaving.retain(|peer| without.contains(&peer.id));
    let path = data_path(&metadata.global, &metadata.peers);
    let connection = cluster.connect_for_blocks().await?;
    let mut found = BTreeMap::new();
    for volume in &metadata.volumes {
        let mut volume = volume.clone();
        loop {
            let listed = timeout(LIST_TIMEOUT, needed(&connection.services, &volume)).await;
            let lacking = match listed {
                Ok(Some((blocks, ends))) => {
                    let mut lost = missing(&path, &others.peers, blocks).await;
                    // What a job has yet to store is no last copy, unless a leaving peer shows one.
                    if let Some(unfilled) = unfilled(cluster, &connection.services, &volume).await?
                    {
                        let unfilled =
                            lost.iter().filter(|block| unfilled.contains(block)).copied().collect();
                        lost = &lost - &missing(&path, &leaving, unfilled).await;
                    }
                    match lost.len() as u64 {
                        0 if ends.iter().all(|end| end.iter().any(|it| answers.contains(it))) => {
                            break;
                        }
                        0 => Missing::LastWrites,
                        blocks => Missing::Blocks(blocks),
                    }
                }
                Ok(None) | Err(_) => Missing::List,
            };
            // The writer may have deleted blocks that only an older head needs, or have moved its log.
            let now = cluster.find_volume(volume.id).await?;
            let state = |it: &Volume| (it.head.clone(), it.snapshots.clone(), it.windows.clone());
            match now.filter(|now| state(now) != state(&volume)) {
                Some(now) => volume = now,
                None => {
                    found.insert(volume.name, lacking);
                    break;
                }
            }
        }
    }
    Ok(found)
}

fn up<E>((peer, status): (PeerId, Result<Status, E>)) -> Option<PeerId> {
    status.is_ok().then_some(peer)
}

/// The blocks that a volume needs, and the peers of each block that may still be written. `None` if they
/// cannot be read.
async fn needed(
    services: &Services,
    volume: &Volume,
) -> Option<(BTreeSet<BlockRef>, BTreeSet<Vec<PeerId>>)> {
    let mut blocks = needed_blocks(services, volume).await.ok()?;
    let mut log = log_needs(services, volume).await.ok()?;
    blocks.append(&mut log.blocks);
    Some((blocks, log.peers))
}

/// The blocks that the restore or import of a volume has yet to store.
async fn unfilled(
    cluster: &Cluster,
    services: &Services,
    volume: &Volume,
) -> Result<Option<Range<BlockRef>>, Failure> {
    if volume.snapshots.iter().all(Snapshot::keeps_data) {
        return Ok(None);
    }
    let mut jobs = cluster.tables().await?.all::<Job>().await?.into_iter().map(|row| row.value);
    match jobs.find(|job| matches!(job.work, Work::Fill { .. }) && job.volumes == [volume.id]) {
        // If the map cannot be read, all blocks count.
        Some(job) => Ok(timeout(LIST_TIMEOUT, job.unfilled(services, volume))
            .await
            .ok()
            .and_then(Result::ok)
            .flatten()),
        None => Ok(None),
    }
}

/// The blocks of which the peers show neither a copy nor enough pieces.
pub(crate) async fn missing(
    path: &TcpPeers,
    peers: &[Peer],
    blocks: BTreeSet<BlockRef>,
) -> BTreeSet<BlockRef> {
    let blocks: Vec<BlockRef> = blocks.into_iter().collect();
    let ids: Vec<PeerId> = peers.iter().map(|peer| peer.id).collect();
    let mut missing = BTreeSet::new();
    for batch in blocks.chunks(BATCH) {
        let ask = |peer: &Peer| {
            let query = StateQuery { blocks: batch.to_vec(), verify: false, ring: None };
            path.request(peer.id, Request::State(query))
        };
        let mut has_copy = vec![false; batch.len()];
        for answer in join_all(peers.iter().map(ask)).await {
            if let Ok(Response::States(states)) = answer {
                has_copy.iter_mut().zip(states).for_each(|(has, state)| *has |= state.is_some());
            }
        }
        let others: Vec<_> =
            batch.iter().zip(has_copy).filter(|(_, has)| !has).map(|(block, _)| *block).collect();
        let parts = Parts::ask(path, &ids, &others).await;
        missing.extend(
            parts.into_iter().filter(|(_, parts)| !parts.is_readable()).map(|(block, _)| block),
        );
    }
    missing
}

/// `disk (3 blocks), other (the list of its blocks)`
pub fn names(found: &BTreeMap<String, Missing>) -> String {
    let name = |(name, missing): (&String, &Missing)| match missing {
        Missing::Blocks(blocks) => format!("{name} ({})", count(*blocks, "block")),
        Missing::List => format!("{name} (the list of its blocks)"),
        Missing::LastWrites => format!("{name} (its last writes)"),
    };
    found.iter().map(name).collect::<Vec<_>>().join(", ")
}
