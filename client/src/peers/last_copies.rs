//! Finds volumes that would lose data, or be unavailable, without some peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use torus_blockstore::{BlockRef, PeerId};
use torus_distributor::{Peers as _, Request, Response, StateQuery, Status, TcpPeers};
use torus_metadata::{Peer, Volume};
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
    let path = data_path(&metadata.global, &others.peers);
    let connection = cluster.connect_for_blocks().await?;
    let mut found = BTreeMap::new();
    for volume in &metadata.volumes {
        let mut volume = volume.clone();
        loop {
            let listed = timeout(LIST_TIMEOUT, needed(&connection.services, &volume)).await;
            let missing = match listed {
                Ok(Some((blocks, ends))) => {
                    match count_missing(&path, &others.peers, blocks).await {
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
                    found.insert(volume.name, missing);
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

/// The number of blocks of which none of the peers has a copy.
async fn count_missing(path: &TcpPeers, peers: &[Peer], blocks: BTreeSet<BlockRef>) -> u64 {
    let blocks: Vec<BlockRef> = blocks.into_iter().collect();
    let mut missing = 0;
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
        missing += has_copy.iter().filter(|has| !**has).count() as u64;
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
