//! A peer that comes or goes costs questions only about the blocks that differ.

use std::sync::atomic::{AtomicUsize, Ordering};

use torus_blockstore::ErasureCode;
use torus_metadata_core::{Coding, VolumeSetting};

use super::counting::Counting;
use super::*;
use crate::erasure::cut;
use crate::testing::noise;
use crate::{Digest, DigestQuery, NameRange, Redundancy, Refusal};

const BLOCKS: u64 = 3000;

/// Four peers with three copies of each block.
struct Site {
    cluster: Cluster,
    daemons: [Option<Rebalancer>; 4],
    /// By each daemon.
    asked: [Arc<AtomicUsize>; 4],
}

impl Site {
    async fn start() -> Self {
        let cluster = Cluster::with_capacity(4, 4, 3, 10_000).await;
        cluster.create_volume(1, None).await;
        store_blocks(&cluster, BLOCKS).await;
        Self::over(cluster, BLOCKS).await
    }

    /// All peers are connected before their first pass, which is the only one that looks at all blocks.
    async fn over(cluster: Cluster, blocks: u64) -> Self {
        let mut site = Self { cluster, daemons: Default::default(), asked: Default::default() };
        for index in 0..4 {
            site.start_daemon(index).await;
        }
        site.wait_for_count([0, 0, blocks, 0]).await;
        site
    }

    async fn start_daemon(&mut self, index: usize) {
        let Cluster { nodes, view, metadata, .. } = &self.cluster;
        let server = &nodes[index].server;
        let peers = TcpPeers::start(CLUSTER, BLOCK_SIZE, Some(server.clone()), view.peers());
        eventually("the peers are up", || nodes.iter().all(|node| peers.is_up(node.peer))).await;
        let asked = Arc::clone(&self.asked[index]);
        let count_parts = move |request: &Request| {
            if let Request::Parts(blocks) = request {
                asked.fetch_add(blocks.len(), Ordering::Relaxed);
            }
            true
        };
        let peers = Arc::new(Counting::new(peers, Arc::clone(&self.asked[index]), count_parts));
        self.daemons[index] =
            Some(Rebalancer::start(server, peers, metadata.clone(), view.clone()));
    }

    async fn kill_last(&mut self) {
        self.daemons[3] = None;
        self.cluster.nodes[3].kill().await;
    }

    /// Waits until the running peers have counted so many blocks with one copy, with two, and so on.
    async fn wait_for_count(&self, blocks: [u64; 4]) {
        let running = || self.cluster.nodes.iter().zip(&self.daemons).filter(|it| it.1.is_some());
        let sum = || {
            running().try_fold(Redundancy::default(), |sum, (node, _)| {
                let status = *node.server.service().progress();
                (status.unchecked_blocks == 0).then(|| sum.plus(&status.redundancy))
            })
        };
        eventually("the blocks are counted", || sum().is_some_and(|it| it.blocks == blocks)).await;
    }

    /// The blocks that the first three daemons have asked about since the last call.
    fn asked(&self) -> usize {
        self.asked[..3].iter().map(|asked| asked.swap(0, Ordering::Relaxed)).sum()
    }
}

#[tokio::test]
async fn a_restart_asks_only_about_what_has_changed() {
    let mut site = Site::start().await;
    site.asked();

    let own = holders(&site.cluster, BLOCKS).into_iter().filter(|(_, it)| it.contains(&peer(4)));
    let own = Vec::from_iter(own.map(|(index, _)| index));
    site.kill_last().await;
    site.wait_for_count([0, own.len() as u64, BLOCKS - own.len() as u64, 0]).await;
    assert_eq!(site.asked(), 0);

    site.cluster.nodes[3].store.delete(block(own[1000])).unwrap();
    site.cluster.nodes[3].restart().await;
    site.start_daemon(3).await;
    site.wait_for_count([0, 0, BLOCKS, 0]).await;
    assert!(site.cluster.nodes[3].holds(block(own[1000])));
    let asked = site.asked();
    assert!(asked < 1000, "{asked} questions, where a list of all copies has {}", 6 * BLOCKS);
}

#[tokio::test]
async fn a_restart_asks_about_pieces_only_if_one_is_lost() {
    const CODED: u64 = 200;
    let (cluster, code) = (Cluster::with_capacity(4, 4, 3, 1000).await, ErasureCode::ALL[1]);
    cluster.create_volume(1, None).await;
    let settings = vec![VolumeSetting::ColdCode(Some(code))];
    cluster.metadata.execute(Command::ChangeVolume { volume: volume(1), settings }).await.unwrap();
    let (ring, content) = (cluster.ring().await, Bytes::from(noise(60_000)));
    let pieces = cut(code, &content, BLOCK_SIZE).unwrap();
    for block in (1..=CODED).map(block) {
        let places = ring.piece_places(&block, &Coding { code, class: None });
        for ((piece, place), data) in code.pieces().zip(places).zip(&pieces) {
            let store = &cluster.node(place.unwrap()).store;
            store.put_piece(piece.of(block), Seal::of(&content), data).unwrap();
        }
    }
    let mut site = Site::over(cluster, CODED).await;
    site.asked();
    for is_lost in [false, true] {
        site.kill_last().await;
        site.wait_for_count([0, CODED, 0, 0]).await;
        assert_eq!(site.asked(), 0);
        let store = Arc::clone(&site.cluster.nodes[3].store);
        if is_lost {
            store.delete(store.list(None, 100)[99].0).unwrap();
        }
        site.cluster.nodes[3].restart().await;
        site.start_daemon(3).await;
        site.wait_for_count([0, 0, CODED, 0]).await;
        assert_eq!((store.stored_blocks(), site.asked() > 0), (CODED, is_lost));
    }
}

#[tokio::test]
async fn a_substitute_for_a_dead_peer_is_counted() {
    let mut site = Site::start().await;
    let all = holders(&site.cluster, BLOCKS);
    let own = Vec::from_iter(all.iter().filter(|(_, it)| it.contains(&peer(4))));
    site.kill_last().await;
    let (&index, holders) = own[1000];
    let other = (1..=3).map(peer).filter(|it| !holders.contains(it)).collect();
    site.cluster.pool.put(other, block(index), Epoch(1), content(index)).await.unwrap();
    site.daemons.iter().flatten().for_each(Rebalancer::trigger);
    let lacking = own.len() as u64 - 1;
    site.wait_for_count([0, lacking, BLOCKS - lacking, 0]).await;
}

#[tokio::test]
async fn a_digest_has_the_copies_of_its_range_that_the_store_has_now() {
    let site = Site::start().await;
    let (node, ring) = (&site.cluster.nodes[0], site.cluster.ring().await.version());
    let ask = |ring, ranges| {
        let query = DigestQuery { peer: peer(2), ring, ranges };
        node.server.service().execute(Request::Digests(query)).map(|(response, _)| response)
    };
    let borders = [(0, BLOCKS), (700, 2300), (1500, 1510), (9, 9), (BLOCKS, 2 * BLOCKS)];
    let check = || {
        let all = holders(&site.cluster, BLOCKS);
        let digest = |(after, last): (u64, u64)| {
            let shared = all.iter().filter(|(index, peers)| {
                (after + 1..=last).contains(index) && peers.is_superset(&[peer(1), peer(2)].into())
            });
            shared.map(|(index, _)| Digest::of(block(*index), Seal::of(&content(*index)))).sum()
        };
        let ranges =
            borders.map(|(after, last)| NameRange { after: block(after), last: block(last) });
        assert_eq!(ask(ring, ranges.into()), Ok(Response::Digests(borders.map(digest).into())));
    };
    check();
    let blocks = (1400..1600).map(block).collect();
    node.server.service().execute(Request::Delete { epoch: Epoch(1), blocks }).unwrap();
    check();
    assert_eq!(ask(RingVersion(99), Vec::new()), Err(Refusal::OtherRing { current: ring }));
}
