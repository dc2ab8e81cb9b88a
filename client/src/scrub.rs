//! Verifies the copies of blocks on peers now, and waits until damaged ones are repaired.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use torus_base::chain;
use torus_blockstore::{BlockKind, BlockRef, BlockState, PeerId, VolumeId};
use torus_distributor::{PeerError, Peers as _, Request, Response, TcpPeers};
use torus_metadata::{Command, Peer, Report, Scrub, Volume};
use torus_volume::{PAGE, stored_pages};

use crate::census::Inquiry;
use crate::clock::now_ms;
use crate::cluster::{Cluster, wait_for};
use crate::metadata::{Daemon, Metadata};
use crate::observer::Observer;
use crate::peer_name::PeerName;
use crate::peers::copies::{not_intact, verified};
use crate::peers::probe::{data_path, statuses};
use crate::records::peers::LostBlock;
use crate::text::count;
use crate::{Code, Failure};

/// Bytes of blocks that a peer verifies in one request. This takes much less time than the request timeout.
const AT_ONCE: usize = 16 << 20;
/// How long the repair of damaged copies may make no progress.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(10);
/// Pages of a map that are read together: those of 1 GiB.
const PAGES_AT_ONCE: u32 = 1 << 18;

/// The result of a scrub.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Number of copies.
    pub verified: u64,
    /// Number of copies that were damaged.
    pub damaged: usize,
    /// Number of copies that are still damaged, of blocks that nothing needs.
    pub garbage: usize,
    /// Number of copies that are still damaged, of blocks that others have intact.
    pub unrepaired: BTreeMap<PeerId, usize>,
    /// Blocks without an intact copy.
    pub lost: BTreeSet<BlockRef>,
    /// The first byte of its volume that a lost block stores, and how many bytes, as far as that is known.
    pub places: BTreeMap<BlockRef, (u64, u64)>,
    /// Peers that were skipped, because they do not answer.
    pub silent: Vec<Daemon>,
}

impl Outcome {
    pub fn lost_blocks(&self, metadata: &Metadata) -> Vec<LostBlock> {
        let describe = |block: &BlockRef| {
            let known = metadata.volumes.iter().find(|volume| volume.id == block.volume);
            LostBlock {
                volume: known
                    .map_or_else(|| format!("number {}", block.volume), |it| it.name.clone()),
                block: block.to_string(),
                offset: self.places.get(block).map(|(offset, _)| *offset),
            }
        };
        self.lost.iter().map(describe).collect()
    }

    /// Counts the copies that are still `damaged`. An `unreadable` block that is not lost is garbage: a peer has missed its deletion.
    fn count_remaining(
        &mut self,
        damaged: &BTreeMap<PeerId, BTreeSet<BlockRef>>,
        unreadable: &BTreeSet<BlockRef>,
    ) {
        for (peer, blocks) in damaged {
            for block in blocks.difference(&self.lost) {
                if unreadable.contains(block) {
                    self.garbage += 1;
                } else {
                    *self.unrepaired.entry(*peer).or_default() += 1;
                }
            }
        }
    }
}

/// What was found on one peer.
#[derive(Debug, Default)]
struct Found {
    verified: u64,
    damaged: BTreeSet<BlockRef>,
}

/// When each peer has last verified all its copies.
pub async fn rounds(cluster: &Cluster) -> Result<Vec<(Daemon, Scrub)>, Failure> {
    let (metadata, activity) =
        (Metadata::without_volumes(cluster).await?, cluster.activity().await?);
    let scrub = |peer: &Peer| {
        (Daemon::from(peer), activity.scrubs.get(&peer.id).copied().unwrap_or_default())
    };
    let mut peers: Vec<_> =
        metadata.peers.iter().filter(|it| it.stores_blocks()).map(scrub).collect();
    peers.sort_by_key(|(daemon, _)| daemon.id);
    Ok(peers)
}

/// Scrubs these peers, or all that answer.
pub async fn run(
    cluster: &Cluster,
    metadata: &Metadata,
    names: &[PeerName],
    volume: Option<VolumeId>,
    observer: &dyn Observer,
) -> Result<Outcome, Failure> {
    let chosen = metadata.find_all(names)?;
    let is_chosen = |peer: &&Peer| chosen.is_empty() || chosen.contains(&Daemon::from(*peer));
    let peers = metadata.peers.iter().filter(|peer| peer.stores_blocks()).filter(is_chosen);
    let statuses = statuses(metadata).await;
    let (peers, silent): (Vec<&Peer>, Vec<&Peer>) =
        peers.partition(|peer| !names.is_empty() || matches!(statuses.get(&peer.id), Some(Ok(_))));
    let path = data_path(&metadata.global, &metadata.peers);
    let at_once = (AT_ONCE / metadata.global.block_size as usize).max(1);
    observer.step(format!("verifying {}", count(peers.len(), "disk")));
    let results =
        join_all(peers.iter().map(|peer| verify_all(&path, peer.id, volume, at_once))).await;
    let mut verified = 0;
    let mut damaged = BTreeMap::new();
    for (peer, result) in peers.iter().zip(results) {
        let found = result.map_err(|error| {
            Failure::new(
                Code::Unavailable,
                format!(
                    "disk {} was not verified completely: {}",
                    Daemon::from(*peer),
                    chain(&error)
                ),
            )
            .with_hint("see 'torusctl peer list'")
        })?;
        verified += found.verified;
        damaged.insert(peer.id, found.damaged);
        if volume.is_none() {
            record_end(cluster, peer.id, observer).await;
        }
    }
    let total = total(&damaged);
    wait_for_repair(&path, &mut damaged, at_once).await?;
    // A peer that cannot repair its copies may be the only one with a problem.
    let storing: Vec<PeerId> =
        metadata.peers.iter().filter(|peer| peer.stores_blocks()).map(|peer| peer.id).collect();
    let unreadable =
        not_intact(&path, &storing, damaged.values().flatten().copied().collect()).await;
    let volumes = metadata.volumes.iter().filter(|it| volume.is_none_or(|id| id == it.id));
    let lost = find_lost(cluster, volumes.collect(), &damaged, &unreadable, observer).await?;
    let mut result = Outcome { verified, damaged: total, lost, ..Outcome::default() };
    result.count_remaining(&damaged, &unreadable);
    result.places = locate(cluster, metadata, &result.lost).await;
    result.silent = silent.into_iter().map(Daemon::from).collect();
    Ok(result)
}

/// Adds the blocks that these volumes need and no peer has to the `unreadable` ones, and removes those that they do not need.
async fn find_lost(
    cluster: &Cluster,
    volumes: Vec<&Volume>,
    damaged: &BTreeMap<PeerId, BTreeSet<BlockRef>>,
    unreadable: &BTreeSet<BlockRef>,
    observer: &dyn Observer,
) -> Result<BTreeSet<BlockRef>, Failure> {
    let (mut inquiry, mut lost) = (Inquiry::begin(cluster).await?, unreadable.clone());
    damaged.iter().for_each(|(peer, blocks)| inquiry.poll.suspect(*peer, blocks.iter().copied()));
    // The trash raises no alarm.
    lost.retain(|block| volumes.iter().any(|volume| volume.id == block.volume));
    // A parent comes before its clones.
    for volume in volumes {
        let examined =
            inquiry.examine(cluster, volume.id).await.inspect_err(|it| observer.warn(&it.line()));
        let Ok(Some(count)) = examined else { continue };
        let gaps: Vec<_> = count.lost.iter().chain(count.waiting.iter()).collect();
        // Without all its tables, it is not known what it needs.
        if gaps.iter().all(|block| block.kind != BlockKind::INode) {
            lost.retain(|block| block.volume != volume.id);
        }
        // A cancelled restore or import has left blocks out, and none of them is needed any more.
        if gaps.is_empty() && volume.is_incomplete {
            cluster.execute(Command::MarkComplete(volume.id)).await?;
        }
        lost.extend(gaps);
    }
    Ok(lost)
}

async fn record_end(cluster: &Cluster, peer: PeerId, observer: &dyn Observer) {
    let report = Report::Scrub(peer, Scrub { left_ms: None, ended_ms: Some(now_ms()) });
    if let Err(error) = cluster.meta().renew(None, Some(report)).await {
        observer.warn(&format!("'scrub --status' will not show this scrub: {error}"));
    }
}

fn total(damaged: &BTreeMap<PeerId, BTreeSet<BlockRef>>) -> usize {
    damaged.values().map(BTreeSet::len).sum()
}

/// Verifies all sealed blocks of a peer, or of one volume there. The peer repairs damaged ones by itself.
async fn verify_all(
    path: &TcpPeers,
    peer: PeerId,
    volume: Option<VolumeId>,
    at_once: usize,
) -> Result<Found, PeerError> {
    let mut found = Found::default();
    let mut after = None;
    loop {
        let Response::Blocks(page) = path.request(peer, Request::List { volume, after }).await?
        else {
            return Err(PeerError::NoReply);
        };
        let Some((last, _)) = page.last() else { return Ok(found) };
        after = Some(*last);
        let is_sealed = |state: &BlockState| matches!(state, BlockState::Sealed(_));
        let sealed = page.into_iter().filter(|(_, state)| is_sealed(state));
        let sealed: Vec<BlockRef> = sealed.map(|(block, _)| block).collect();
        found.verified += sealed.len() as u64;
        found.damaged.extend(verify(path, peer, &sealed, at_once).await?);
    }
}

/// Those of the blocks whose copy on the peer is damaged.
async fn verify(
    path: &TcpPeers,
    peer: PeerId,
    blocks: &[BlockRef],
    at_once: usize,
) -> Result<BTreeSet<BlockRef>, PeerError> {
    let mut damaged = BTreeSet::new();
    for chunk in blocks.chunks(at_once) {
        let states = verified(path, peer, chunk).await?;
        let bad = states.filter(|(_, state)| *state == Some(BlockState::Unsettled));
        damaged.extend(bad.map(|(block, _)| block));
    }
    Ok(damaged)
}

/// Verifies damaged copies again until they are repaired, or no more are.
async fn wait_for_repair(
    path: &TcpPeers,
    damaged: &mut BTreeMap<PeerId, BTreeSet<BlockRef>>,
    at_once: usize,
) -> Result<(), Failure> {
    while total(damaged) > 0 {
        let before = total(damaged);
        let has_progress = wait_for(REPAIR_TIMEOUT, async || {
            for (peer, blocks) in &mut *damaged {
                let left: Vec<BlockRef> = blocks.iter().copied().collect();
                // A peer that does not answer now has repaired nothing.
                if let Ok(left) = verify(path, *peer, &left, at_once).await {
                    *blocks = left;
                }
            }
            Ok((total(damaged) < before).then_some(()))
        });
        if has_progress.await?.is_none() {
            break;
        }
    }
    Ok(())
}

/// The first byte of its volume that each block stores, and how many, as of the newest checkpoints. Blocks that
/// only snapshots or the map need are missing, and so are those of volumes whose map cannot be read.
async fn locate(
    cluster: &Cluster,
    metadata: &Metadata,
    lost: &BTreeSet<BlockRef>,
) -> BTreeMap<BlockRef, (u64, u64)> {
    let mut places = BTreeMap::new();
    let Ok(connection) = cluster.connect_for_blocks().await else { return places };
    let is_affected = |volume: &&Volume| lost.iter().any(|block| block.volume == volume.id);
    for volume in metadata.volumes.iter().filter(is_affected) {
        let pages = volume.size.div_ceil(PAGE.into());
        for first in (0..pages).step_by(PAGES_AT_ONCE as usize) {
            let stored = stored_pages(&connection.services, volume, first, PAGES_AT_ONCE);
            let Ok(Ok(stored)) = timeout(REPAIR_TIMEOUT, stored).await else { break };
            for pages in stored.into_iter().filter(|pages| lost.contains(&pages.block)) {
                let offset = pages.page * u64::from(PAGE);
                let (_, bytes) = places.entry(pages.block).or_insert((offset, 0));
                *bytes += u64::from(pages.count * PAGE);
            }
        }
    }
    places
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockIndex, BlockKind, INodeIndex};

    use super::*;
    use crate::fixtures::metadata;

    #[test]
    fn damaged_garbage_is_neither_repaired_nor_unrepaired() {
        let [lost, garbage, intact_elsewhere] = [1, 2, 3].map(|index| BlockRef {
            volume: VolumeId::new(1).unwrap(),
            kind: BlockKind::Data,
            inode: INodeIndex(1),
            index: BlockIndex(index),
        });
        let peer = metadata(&[1]).peers[0].id;
        let damaged = [(peer, [lost, garbage, intact_elsewhere].into())].into();
        let mut outcome = Outcome { lost: [lost].into(), ..Outcome::default() };
        outcome.count_remaining(&damaged, &[lost, garbage].into());
        assert_eq!((outcome.garbage, outcome.unrepaired), (1, [(peer, 1)].into()));
    }
}
