//! `torusctl scrub`: verifies the copies of blocks on peers now, and waits until damaged ones are repaired.

mod rounds;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use tokio::time::timeout;
use torus_base::chain;
use torus_blockstore::{BlockRef, BlockState, PeerId, VolumeId};
use torus_client::cluster::{Cluster, wait_for};
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::peers::probe::{data_path, statuses};
use torus_client::size::Bytes;
use torus_client::text::count;
use torus_client::{Code, Failure};
use torus_distributor::{PeerError, Peers as _, Request, Response, StateQuery, TcpPeers};
use torus_metadata::{Peer, Volume};
use torus_volume::{PAGE, stored_pages};

pub(super) use self::rounds::status;
use crate::ctl::progress::Progress;
use crate::report::Report;

/// Bytes of blocks that a peer verifies in one request. This takes much less time than the request timeout.
const AT_ONCE: usize = 16 << 20;
/// How long the repair of damaged copies may make no progress.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(10);
/// Pages of a map that are read together: those of 1 GiB.
const PAGES_AT_ONCE: u32 = 1 << 18;
/// Number of damaged blocks that are named.
const NAMED: usize = 20;

/// The result of a scrub.
#[derive(Debug, Default)]
struct Outcome {
    /// Number of copies.
    verified: u64,
    /// Number of copies that were damaged.
    damaged: usize,
    /// Number of copies that are still damaged, of blocks that others have intact.
    unrepaired: BTreeMap<PeerId, usize>,
    /// Blocks without an intact copy.
    lost: BTreeSet<BlockRef>,
    /// As [`locate`] returns them.
    places: BTreeMap<BlockRef, (u64, u64)>,
}

/// What was found on one peer.
#[derive(Debug, Default)]
struct Found {
    verified: u64,
    damaged: BTreeSet<BlockRef>,
}

pub(super) async fn run(
    cluster: &Cluster,
    names: &[PeerName],
    volume: Option<&str>,
) -> Result<Report, Failure> {
    let volume = match volume {
        Some(name) => Some(cluster.volume(name).await?.id),
        None => None,
    };
    let metadata = Metadata::read(cluster).await?;
    let chosen = metadata.find_all(names)?;
    let is_chosen = |peer: &&Peer| chosen.is_empty() || chosen.contains(&Daemon::from(*peer));
    let peers = metadata.peers.iter().filter(|peer| peer.stores_blocks()).filter(is_chosen);
    let statuses = statuses(&metadata).await;
    let (peers, silent): (Vec<&Peer>, Vec<&Peer>) =
        peers.partition(|peer| !names.is_empty() || matches!(statuses.get(&peer.id), Some(Ok(_))));
    let path = data_path(&metadata.global, &metadata.peers);
    let at_once = (AT_ONCE / metadata.global.block_size as usize).max(1);
    let progress = Progress::begin(format!("verifying {}", count(peers.len(), "peer")));
    let results =
        join_all(peers.iter().map(|peer| verify_all(&path, peer.id, volume, at_once))).await;
    drop(progress);
    let mut verified = 0;
    let mut damaged = BTreeMap::new();
    for (peer, result) in peers.iter().zip(results) {
        let found = result.map_err(|error| {
            Failure::new(
                Code::Unavailable,
                format!(
                    "peer {} was not verified completely: {}",
                    Daemon::from(*peer),
                    chain(&error)
                ),
            )
            .with_hint("see 'torusctl peer list'")
        })?;
        verified += found.verified;
        damaged.insert(peer.id, found.damaged);
        if volume.is_none() {
            rounds::record_end(cluster, peer.id).await;
        }
    }
    let total = total(&damaged);
    wait_for_repair(&path, &mut damaged, at_once).await?;
    let mut result = Outcome { verified, damaged: total, ..Outcome::default() };
    result.lost = damaged.values().flatten().copied().collect();
    // A peer that cannot repair its copies may be the only one with a problem.
    for peer in metadata.peers.iter().filter(|peer| peer.stores_blocks()) {
        result.lost = without_intact(&path, peer.id, result.lost, at_once).await;
    }
    damaged.values_mut().for_each(|blocks| blocks.retain(|block| !result.lost.contains(block)));
    damaged.retain(|_, blocks| !blocks.is_empty());
    result.unrepaired = damaged.into_iter().map(|(peer, blocks)| (peer, blocks.len())).collect();
    result.places = locate(cluster, &metadata, &result.lost).await;
    let mut report = report(&metadata, &result);
    for peer in silent {
        let peer = Daemon::from(peer);
        report.text.push_str(&format!("Not verified, as it does not answer: peer {peer}\n"));
    }
    Ok(report)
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

/// Those of the blocks of which the peer shows no intact copy.
async fn without_intact(
    path: &TcpPeers,
    peer: PeerId,
    mut blocks: BTreeSet<BlockRef>,
    at_once: usize,
) -> BTreeSet<BlockRef> {
    let all: Vec<BlockRef> = blocks.iter().copied().collect();
    for chunk in all.chunks(at_once) {
        let Ok(states) = verified(path, peer, chunk).await else { break };
        let intact = states.filter(|(_, state)| matches!(state, Some(BlockState::Sealed(_))));
        for (block, _) in intact {
            blocks.remove(&block);
        }
    }
    blocks
}

/// The copies of a peer, which verifies them first. Damaged ones are unsettled.
async fn verified(
    path: &TcpPeers,
    peer: PeerId,
    blocks: &[BlockRef],
) -> Result<impl Iterator<Item = (BlockRef, Option<BlockState>)>, PeerError> {
    let query = StateQuery { blocks: blocks.to_vec(), verify: true, ring: None };
    match path.request(peer, Request::State(query)).await? {
        Response::States(states) => Ok(blocks.iter().copied().zip(states)),
        _ => Err(PeerError::NoReply),
    }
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

fn report(metadata: &Metadata, outcome: &Outcome) -> Report {
    let Outcome { verified, damaged, unrepaired, lost, places } = outcome;
    let left: usize = unrepaired.values().sum();
    let volume = |block: &BlockRef| {
        let known = metadata.volumes.iter().find(|volume| volume.id == block.volume);
        known.map_or_else(|| format!("number {}", block.volume), |volume| volume.name.clone())
    };
    let copies = |number: usize| count(number as u64, "copy");
    let mut text = format!("Verified {}: ", count(*verified, "copy"));
    text.push_str(&match (*damaged, lost.len()) {
        (0, _) => "all are intact.\n".to_owned(),
        (_, 0) if left == 0 => {
            format!("{} had been damaged, and all are repaired.\n", copies(*damaged))
        }
        (_, 0) => format!("{} had been damaged. No data is lost.\n", copies(*damaged)),
        (_, lost) => format!(
            "{} had been damaged. No peer that is up has an intact copy of {}:\n",
            copies(*damaged),
            count(lost as u64, "block")
        ),
    });
    for block in lost.iter().take(NAMED) {
        let place = places
            .get(block)
            .map(|(offset, bytes)| format!(", {} from byte {offset} on", Bytes(*bytes)));
        let place = place.unwrap_or_default();
        text.push_str(&format!("- volume {}{place}: {block}\n", volume(block)));
    }
    if lost.len() > NAMED {
        text.push_str(&format!("- and {} more\n", lost.len() - NAMED));
    }
    if !lost.is_empty() {
        text.push_str("To do: start peers that are down, or restore the data from a backup\n");
    }
    for (peer, number) in unrepaired {
        let known = metadata.peers.iter().find(|known| known.id == *peer);
        let name = known.map_or_else(|| peer.to_string(), |peer| Daemon::from(peer).to_string());
        text.push_str(&format!(
            "Peer {name} cannot repair {}, though others have the data: check its disk and its log\n",
            copies(*number)
        ));
    }
    let lost_json = lost.iter().map(|block| {
        let offset = places.get(block).map(|(offset, _)| offset);
        json!({ "volume": volume(block), "block": block.to_string(), "offset": offset })
    });
    let json = json!({
        "verified_copies": verified,
        "damaged_copies": damaged,
        "lost_blocks": lost_json.collect::<Vec<_>>(),
        "unrepaired_copies": left,
    });
    Report { exit_code: (!lost.is_empty() || left > 0).into(), ..Report::new(text, json) }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use torus_blockstore::{BlockIndex, BlockKind, INodeIndex};
    use torus_client::fixtures::{metadata, volume};

    use super::*;

    #[test]
    fn blocks_without_an_intact_copy_are_named() {
        let mut metadata = metadata(&[1]);
        metadata.volumes.push(volume(1, "disk", None));
        let block = |id| BlockRef {
            volume: VolumeId::new(id).unwrap(),
            kind: BlockKind::Data,
            inode: INodeIndex(3),
            index: BlockIndex(7),
        };
        let peer = metadata.peers[0].id;
        let report = |damaged, lost: &[BlockRef], unrepaired: &[(PeerId, usize)]| {
            let outcome = Outcome {
                verified: 900,
                damaged,
                unrepaired: unrepaired.iter().copied().collect(),
                lost: lost.iter().copied().collect(),
                places: BTreeMap::from([(block(1), (8192, 520_192))]),
            };
            report(&metadata, &outcome)
        };
        let text = |damaged, lost| report(damaged, lost, &[]).text;
        assert_eq!(text(0, &[]), "Verified 900 copies: all are intact.\n");
        assert_eq!(
            text(1, &[]),
            "Verified 900 copies: 1 copy had been damaged, and all are repaired.\n"
        );
        expect![[r#"
            Verified 900 copies: 5 copies had been damaged. No peer that is up has an intact copy of 2 blocks:
            - volume disk, 508 KiB from byte 8192 on: br 1 : 3 : 7
            - volume number 9: br 9 : 3 : 7
            To do: start peers that are down, or restore the data from a backup
        "#]].assert_eq(&text(5, &[block(1), block(9)]));
        let failing = report(5, &[], &[(peer, 3)]);
        assert_eq!(failing.exit_code, 1);
        expect![[r#"
            Verified 900 copies: 5 copies had been damaged. No data is lost.
            Peer 1 (127.0.0.1:40001) cannot repair 3 copies, though others have the data: check its disk and its log
        "#]].assert_eq(&failing.text);
    }
}
