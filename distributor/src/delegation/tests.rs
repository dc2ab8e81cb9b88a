//! Delegated appends between servers over TCP.

use std::future::{pending, ready};
use std::sync::Arc;

use futures::FutureExt;
use tokio::sync::watch;
use torus_blockstore::{BlockPool, BlockRef, BlockState, BlockStore, Delegate, Epoch, PeerId};

use super::*;
use crate::testing::{BLOCK_SIZE, CLUSTER, Cluster, Node, block, eventually, peer, volume};
use crate::{HealthMap, TcpPeers, Usage};

/// Three peers that are connected to each other, and to the client.
async fn start() -> (Cluster, Vec<Arc<dyn Peers>>) {
    let cluster = Cluster::start(3, 3, 3).await;
    cluster.create_volume(1, None).await;
    let connect = |node: &Node| {
        let peers =
            TcpPeers::start(CLUSTER, BLOCK_SIZE, Some(node.server.clone()), cluster.view.peers());
        let peers: Arc<dyn Peers> = Arc::new(peers);
        node.server.delegate_among(&peers);
        peers
    };
    let all =
        Vec::from_iter(cluster.nodes.iter().map(connect).chain([Arc::clone(cluster.pool.peers())]));
    eventually("all are up", || all.iter().all(|it| (1..=3).all(|n| it.is_up(peer(n))))).await;
    (cluster, all)
}

fn content(node: &Node, block: BlockRef) -> Option<Vec<u8>> {
    let BlockState::Open { length } = node.store.state(block)? else { return None };
    let mut bytes = vec![0; length as usize];
    node.store.read(block, 0, &mut bytes).unwrap();
    Some(bytes)
}

/// Relays a block from peer 1 through 2 to 3. Returns how many have confirmed it.
async fn relay(cluster: &Cluster, index: u64) -> Result<u32, PeerError> {
    let data = Bytes::from_static(b"stream").into();
    let append = Append {
        block: block(index),
        epoch: Epoch(1),
        offset: 0,
        data,
        sync: false,
        past_cache: false,
    };
    let relay = Relay { append, reader: peer(1), next: vec![peer(2), peer(3)] };
    match cluster.pool.peers().request(peer(1), Request::Relay(relay)).await? {
        Response::Receipt(receipt) => Ok(receipt.peers),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_receipt_counts_only_the_peers_up_to_the_first_that_has_failed() {
    let (mut cluster, _peers) = start().await;
    assert_eq!(relay(&cluster, 1).await, Ok(3));
    assert_eq!(relay(&cluster, 1).await, Ok(3), "a repetition changes nothing");
    assert!(cluster.nodes.iter().all(|node| content(node, block(1)).unwrap() == b"stream"));

    cluster.pool.delete(vec![peer(1)], vec![block(1)], Epoch(1)).await.unwrap();
    assert_eq!(relay(&cluster, 1).await, Err(Refusal::Deleted.into()));
    cluster.pool.fence(peer(3), volume(1), Epoch(2)).await.unwrap();
    assert_eq!(relay(&cluster, 2).await, Ok(2));
    assert!(!cluster.nodes[2].holds(block(2)));
    cluster.nodes[1].kill().await;
    assert_eq!(relay(&cluster, 3).await, Ok(1));
}

/// An append of "<cd-a" to a new block.
fn gathering(index: u64, holder: PeerId) -> Gather {
    let range = |offset, length| GatherPart::Range(ByteRange { offset, length });
    let text = |text: &'static str| GatherPart::Bytes(text.into());
    Gather {
        block: block(index),
        epoch: Epoch(1),
        offset: 0,
        crc: crc32fast::hash(b"<cd-a"),
        source: block(1),
        holder,
        parts: vec![text("<"), range(2, 2), text("-"), range(0, 1)],
        past_cache: false,
    }
}

/// Lets all peers carry that out. Returns those that lack it.
async fn gather(cluster: &Cluster, index: u64, holder: PeerId) -> Vec<PeerId> {
    let gather = gathering(index, holder);
    let lacking =
        cluster.pool.gather((1..=3).map(peer).collect(), gather, pending().boxed()).await.lacking;
    for node in &cluster.nodes {
        let expected = (!lacking.contains(&node.peer)).then(|| b"<cd-a".to_vec());
        assert_eq!(content(node, block(index)), expected);
    }
    lacking
}

#[tokio::test]
async fn a_peer_gathers_from_its_own_copy_or_that_of_the_holder_and_never_stores_wrong_bytes() {
    let (cluster, _peers) = start().await;
    cluster.nodes[0].store.put(block(1), b"abcd").unwrap();
    cluster.nodes[1].store.put(block(1), b"abXd").unwrap();
    assert_eq!(gather(&cluster, 2, peer(1)).await, []);
    assert_eq!(gather(&cluster, 3, peer(2)).await, [peer(2), peer(3)]);
    assert!(cluster.nodes[1].server.service().suspects().await.contains(&block(1)));
}

/// Only peer 3 answers, with the ranges of [`gathering`]. The local one is peer 1.
struct Silent;

impl Peers for Silent {
    fn request(&self, to: PeerId, _: Request) -> PeerFuture {
        if to == peer(3) {
            return ready(Ok(Response::Data("cda".into()))).boxed();
        }
        pending().boxed()
    }

    fn local(&self) -> Option<PeerId> {
        Some(peer(1))
    }

    fn health(&self) -> watch::Receiver<HealthMap> {
        watch::channel(HealthMap::default()).1
    }

    fn usage(&self, _: PeerId) -> Option<Usage> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_with_a_slow_disk_gathers_from_the_holder() {
    let began = Instant::now();
    let append = assemble(&Silent, &gathering(2, peer(3))).await.unwrap();
    assert_eq!((append.data.crc(), began.elapsed()), (crc32fast::hash(b"<cd-a"), TOLERATED));
}

#[tokio::test]
async fn appends_that_wait_for_a_silent_peer_are_limited_and_hold_up_no_other_request() {
    let cluster = Cluster::start(1, 1, 1).await;
    cluster.create_volume(1, None).await;
    let (silent, peers) = (Arc::new(Silent) as Arc<dyn Peers>, cluster.pool.peers());
    cluster.nodes[0].server.delegate_among(&silent);
    eventually("it is up", || peers.is_up(peer(1))).await;
    let ask = || peers.request(peer(1), Request::Gather(gathering(2, peer(2))));
    // They take four times the budget of a connection.
    let _waiting = Vec::from_iter((0..(128 << 20) / (2 * BLOCK_SIZE).max(64 << 10)).map(|_| ask()));
    assert!(matches!(ask().await, Ok(Response::Receipt(Receipt { peers: 0, .. }))));
    assert_eq!(relay(&cluster, 3).await, Ok(1), "it is stored, but not passed on");
}
