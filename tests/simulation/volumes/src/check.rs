//! Checks after all faults are removed: volumes open and have the right content, and all copies of
//! their blocks are equal and where the ring wants them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use torus_blockstore::{
    BlockRef, BlockState, BlockStore, ErasureCode, Layout, PeerId, Seal, VolumeId,
};
use torus_distributor::{Part, Parts, Placer, Request, Response};
use torus_simulation::Chance;
use torus_volume::Volume;

use super::cluster::{Client, Cluster, Tracked};
use super::hosts::node_of;
use super::network::millis;
use super::node::lock;
use super::oracle::{Generation, SECTOR, content};
use super::workload::{Failure, read_whole};
use super::{BLOCK_SIZE, chain};

/// Time limit for opening a volume without faults; the session of the former client must expire
/// first.
const OPEN_LIMIT: Duration = Duration::from_secs(90);
/// Time limit for any other step.
const STEP_LIMIT: Duration = Duration::from_secs(60);
/// Time limit until all copies are in place: two periods of the daemons' own checks.
const COPIES_LIMIT: Duration = Duration::from_secs(700);

/// Opens the volume, checks its content against its history, and checks that it can be used.
pub(crate) async fn check_volume(cluster: &Arc<Cluster>, volume: &Tracked) -> Result<(), String> {
    let tracked = volume;
    let Tracked { name, host, history, .. } = tracked;
    let chance = Chance::new(cluster.context.seed, name);
    let mut expected = None;
    for round in 0..2 {
        let started = Instant::now();
        let (_client, volume) = open_at_last(cluster, tracked, *host).await?;
        cluster.context.trace.note("opened at last", &[round, millis(started.elapsed())]);
        let found = read_at_last(&volume, tracked).await?;
        if expected.as_ref().is_some_and(|expected| *expected != found) {
            return Err(format!("{name} has other content after it was closed and opened"));
        }
        let generation = history.begin(found).map_err(|what| format!("{name}: {what}"))?;
        write_and_flush(&volume, name, &generation, &chance).await?;
        expected = Some(match timeout(STEP_LIMIT, read_whole(&volume, history.sectors())).await {
            Ok(Ok(found)) => found,
            _ => return Err(format!("{name} does not read what was just written")),
        });
        step(name, "close", volume.close()).await?;
    }
    Ok(())
}

/// Opens the volume on this host. There are no faults, but the session of a former client may have to expire.
pub(crate) async fn open_at_last(
    cluster: &Arc<Cluster>,
    volume: &Tracked,
    host: u32,
) -> Result<(Client, Volume), String> {
    let (name, started, client) = (&volume.name, Instant::now(), cluster.client(host));
    loop {
        match timeout(OPEN_LIMIT, cluster.open(&client, volume)).await {
            Ok(Ok(volume)) => return Ok((client, volume)),
            Ok(Err(error)) if started.elapsed() >= OPEN_LIMIT => {
                return Err(format!("{name} does not open: {}", chain(&error)));
            }
            Ok(Err(_)) => sleep(Duration::from_millis(500)).await,
            Err(_) => return Err(format!("{name} does not open")),
        }
    }
}

/// The content of an open volume.
pub(crate) async fn read_at_last(volume: &Volume, tracked: &Tracked) -> Result<Vec<u64>, String> {
    let Tracked { name, history, .. } = tracked;
    match timeout(STEP_LIMIT, read_whole(volume, history.sectors())).await {
        Ok(Ok(found)) => Ok(found),
        Ok(Err(Failure::Wrong(what))) => Err(format!("{name}: {what}")),
        Ok(Err(Failure::Error(error))) => Err(format!("{name} does not read: {}", chain(&error))),
        Err(_) => Err(format!("{name} does not read")),
    }
}

/// Writes some pages and flushes them.
pub(crate) async fn write_and_flush(
    volume: &Volume,
    name: &str,
    generation: &Mutex<Generation>,
    chance: &Chance,
) -> Result<(), String> {
    write_some(volume, name, generation, chance).await?;
    let accepted = lock(generation).accepted();
    step(name, "flush", volume.flush()).await?;
    lock(generation).flushed(accepted)
}

/// Writes some pages.
pub(crate) async fn write_some(
    volume: &Volume,
    name: &str,
    generation: &Mutex<Generation>,
    chance: &Chance,
) -> Result<(), String> {
    for _ in 0..4 {
        let first = chance.within(0..volume.size() / SECTOR / 8) * 8;
        let value = lock(generation).fresh_value();
        let span = lock(generation).issue(first, first + 8, value);
        let data = content(first, first + 8, value).into();
        step(name, "write", volume.write(first * SECTOR, data, false)).await?;
        lock(generation).accept(span);
    }
    Ok(())
}

pub(super) async fn step(
    name: &str,
    what: &str,
    doing: impl Future<Output = Result<(), torus_volume::Error>>,
) -> Result<(), String> {
    match timeout(STEP_LIMIT, doing).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(format!("{name}: {what} fails: {}", chain(&error))),
        Err(_) => Err(format!("{name}: {what} takes too long")),
    }
}

/// Copies and pieces with their peers.
type Holders = BTreeSet<(BlockRef, PeerId)>;

/// The sealed copies and the pieces of all blocks.
fn copies(cluster: &Cluster) -> BTreeMap<BlockRef, Vec<Part>> {
    let mut copies: BTreeMap<BlockRef, Vec<Part>> = BTreeMap::new();
    for node in &cluster.nodes {
        let Some(incarnation) = node.incarnation() else { continue };
        for (name, state) in incarnation.store().list(None, usize::MAX) {
            if let BlockState::Sealed(seal) = state {
                copies.entry(name.whole()).or_default().push(Part {
                    name,
                    peer: node.peer(),
                    seal: Some(seal),
                });
            }
        }
    }
    // A block that only a dead writer had stored on a damaged disk cannot be repaired. The volumes
    // have been read, so nothing refers to it.
    copies.retain(|_, parts| {
        Parts {
            found: parts.iter().copied().filter(|part| is_good(cluster, part)).collect(),
            ..Parts::default()
        }
        .is_readable()
    });
    copies
}

fn holders(parts: &[Part]) -> Holders {
    parts.iter().map(|part| (part.name, part.peer)).collect()
}

fn is_good(cluster: &Cluster, part: &Part) -> bool {
    let Some(incarnation) = cluster.nodes[node_of(part.peer)].incarnation() else { return false };
    let Some(seal) = incarnation.store().content_seal(part.name) else { return false };
    let mut bytes = vec![0; seal.length as usize];
    incarnation.store().read(part.name, 0, &mut bytes).is_ok() && Seal::of(&bytes) == seal
}

/// Waits until every sealed block has equal copies on exactly the peers that the ring wants.
pub(crate) async fn wait_for_copies(cluster: &Arc<Cluster>) -> Result<(), String> {
    let started = Instant::now();
    loop {
        // The ring changes when peers return, and the volumes when their data becomes cold.
        let Some(places) = Places::read(cluster).await else { return Err("no ring".to_owned()) };
        let wrong = misplaced(cluster, &places).or_else(|| left_over(cluster, &places.volumes));
        let Some(wrong) = wrong else { break };
        if started.elapsed() > COPIES_LIMIT {
            return Err(format!("after {} s {wrong}", COPIES_LIMIT.as_secs()));
        }
        sleep(Duration::from_secs(5)).await;
    }
    cluster.context.trace.note("settled", &[millis(started.elapsed())]);
    count_corrupt(cluster);
    Ok(())
}

/// A sealed block that is not on all peers that the ring wants. Others may have it too. So may a peer that has
/// missed the deletion of a block, until it next counts all its copies.
pub(crate) async fn lacking_copies(cluster: &Cluster) -> Option<String> {
    let Some(places) = Places::read(cluster).await else { return Some("no ring".to_owned()) };
    copies(cluster).into_iter().find_map(|(block, copies)| {
        let (wanted, holders) = (places.of(&block, &copies).0, holders(&copies));
        let mut lacking = wanted.difference(&holders);
        let is_lacking = lacking.any(|(_, peer)| !has_deleted(cluster, *peer, block));
        is_lacking.then(|| whereabouts(cluster, block, &holders, &wanted))
    })
}

fn has_deleted(cluster: &Cluster, peer: PeerId, block: BlockRef) -> bool {
    let Some(incarnation) = cluster.nodes[node_of(peer)].incarnation() else { return false };
    let answer = incarnation.service().execute(Request::Parts(vec![block]));
    matches!(answer, Ok((Response::Parts(parts), _)) if parts.contains(&(block, None)))
}

fn whereabouts(cluster: &Cluster, block: BlockRef, holders: &Holders, places: &Holders) -> String {
    let name = |parts: &Holders| -> Vec<_> {
        parts.iter().map(|(name, peer)| (peer.0.as_u128(), name.piece())).collect()
    };
    let running = cluster.nodes.iter().filter_map(|node| Some((node, node.incarnation()?)));
    let states: Vec<_> =
        running.map(|(node, it)| (node.peer().0.as_u128(), it.store().state(block))).collect();
    format!("{block} is on peers {:?} and belongs on {:?}: {states:?}", name(holders), name(places))
}

/// Where the metadata wants blocks.
struct Places {
    placer: Placer,
    volumes: BTreeMap<VolumeId, torus_metadata::Volume>,
}

impl Places {
    async fn read(cluster: &Cluster) -> Option<Self> {
        let volumes = cluster.volumes().await.into_values().map(|it| (it.id, it)).collect();
        Some(Self { placer: Placer::new(&cluster.present_ring().await?), volumes })
    }

    /// The parts that a block must have, and those that it may have.
    fn of(&self, block: &BlockRef, parts: &[Part]) -> (Holders, Holders) {
        let piece = parts.iter().map(|part| part.name).find(|name| name.piece().is_some());
        let is_long = parts
            .iter()
            .filter_map(|part| part.seal)
            .all(|seal| ErasureCode::applies_to(seal.length, BLOCK_SIZE));
        let volume = self.volumes.get(&block.volume).filter(|_| is_long);
        let coding = volume.and_then(|volume| volume.coding_of(&piece.unwrap_or(*block)));
        if let Some(coding) = &coding {
            let places = coding.code.pieces().zip(self.placer.piece_places(block, coding));
            if let Some(pieces) = places
                .map(|(piece, peer)| Some((piece.of(*block), peer?)))
                .collect::<Option<Holders>>()
            {
                return (pieces.clone(), pieces);
            }
        }
        let (needed, allowed) = self.of_copies(block);
        // Pieces stay as they are while the ring is too small for what should replace them.
        if piece.is_some() && (coding.is_some() || needed.is_empty()) {
            return (Holders::new(), holders(parts));
        }
        [needed, allowed].map(|peers| peers.into_iter().map(|peer| (*block, peer)).collect()).into()
    }

    /// The peers that must have a copy, and those that may: it will be cold there, or its class is too small.
    fn of_copies(&self, block: &BlockRef) -> (BTreeSet<PeerId>, BTreeSet<PeerId>) {
        let ring = self.placer.ring();
        let places = |layout: &Layout| self.placer.places_in(block, &BTreeSet::new(), layout);
        let volume = self.volumes.get(&block.volume);
        let layout =
            volume.map_or(Layout::anywhere(ring.replication), |it| it.layout_of(block, ring));
        let kept: Vec<PeerId> = match ring.check_class(&layout) {
            Ok(()) => {
                volume.and_then(|it| it.kept_layout(block, ring)).iter().flat_map(places).collect()
            }
            Err(_) => return (BTreeSet::new(), ring.present().into_iter().collect()),
        };
        (places(&layout).into_iter().collect(), places(&layout).into_iter().chain(kept).collect())
    }
}

/// The first block with different or misplaced copies.
fn misplaced(cluster: &Cluster, places: &Places) -> Option<String> {
    for (block, copies) in copies(cluster) {
        let seals: BTreeSet<_> = copies
            .iter()
            .filter_map(|part| part.seal)
            .map(|seal| (seal.length, seal.crc))
            .collect();
        if seals.len() > 1 {
            return Some(format!("{block} is sealed in several ways: {seals:?}"));
        }
        let ((places, allowed), holders) = (places.of(&block, &copies), holders(&copies));
        if !places.is_subset(&holders) || !holders.is_subset(&allowed) {
            return Some(whereabouts(cluster, block, &holders, &places));
        }
    }
    None
}

/// A block of a volume that does not exist any more.
fn left_over(
    cluster: &Cluster,
    volumes: &BTreeMap<VolumeId, torus_metadata::Volume>,
) -> Option<String> {
    for node in &cluster.nodes {
        let Some(incarnation) = node.incarnation() else { continue };
        let blocks = incarnation.store().list(None, usize::MAX);
        let of_deleted = |(block, _): &&(BlockRef, _)| !volumes.contains_key(&block.volume);
        if let Some((block, state)) = blocks.iter().find(of_deleted) {
            let peer = node.peer().0.as_u128();
            return Some(format!("{block} of a deleted volume is on peer {peer}: {state:?}"));
        }
    }
    None
}

/// Counts corrupt copies that no read has found. They are left to a scrub.
fn count_corrupt(cluster: &Cluster) {
    for parts in copies(cluster).into_values() {
        if parts.iter().any(|part| !is_good(cluster, part)) {
            cluster.context.trace.sometimes("an unread copy is still corrupt");
        }
    }
}

/// Time limit for reclaiming all unneeded blocks.
const RECLAIM_LIMIT: Duration = Duration::from_secs(600);

/// Opens the volume until it is clean, then checks that the peers have exactly the blocks that it
/// needs.
pub(crate) async fn check_space(cluster: &Arc<Cluster>, volume: &Tracked) -> Result<(), String> {
    let (tracked, name) = (volume, &volume.name);
    let started = Instant::now();
    loop {
        let client = cluster.client(volume.host);
        let open = match timeout(OPEN_LIMIT, cluster.open(&client, tracked)).await {
            Ok(Ok(open)) => open,
            Ok(Err(error)) => return Err(format!("{name} does not open: {}", chain(&error))),
            Err(_) => return Err(format!("{name} does not open again")),
        };
        // A failed sweep of a peer is retried within this time.
        sleep(Duration::from_secs(70)).await;
        step(name, "close", open.close()).await?;
        let Some(metadata) = cluster.present(volume).await else {
            return Err(format!("{name} is gone"));
        };
        let needed = client.needed(&metadata).await.map_err(|error| format!("{name}: {error}"))?;
        let mut held = BTreeSet::new();
        for node in &cluster.nodes {
            let Some(incarnation) = node.incarnation() else { continue };
            let blocks = incarnation
                .store()
                .list(None, usize::MAX)
                .into_iter()
                .map(|(name, _)| name.whole());
            held.extend(blocks.filter(|block| block.volume == metadata.id));
        }
        if let Some(missing) = needed.difference(&held).next() {
            return Err(format!("{name} needs {missing}, which no peer holds"));
        }
        let leaked: Vec<_> = held.difference(&needed).collect();
        if cluster.nodes.iter().any(|node| node.incarnation().is_none() && !node.is_gone()) {
            // Blocks in a store that does not start cannot be deleted.
            return Ok(());
        }
        if metadata.is_clean {
            return match leaked.first() {
                Some(leaked) => Err(format!("{name} is clean, but {leaked} came back")),
                None => super::compression::check_count(cluster, &client, &metadata).await,
            };
        }
        if started.elapsed() > RECLAIM_LIMIT {
            return Err(format!(
                "{name} has not become clean: {} blocks that nothing needs",
                leaked.len()
            ));
        }
    }
}
