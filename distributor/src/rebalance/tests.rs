//! Tests with complete daemons over TCP: which peers have the blocks after a change of the ring, a
//! peer or a volume.

mod away;
mod codes;
mod counting;
mod counts;
mod deletions;
mod digests;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use torus_blockstore::{
    Append, BlockKind, BlockPool, BlockRef, BlockState, BlockStore, ByteRange, Epoch, INodeIndex,
    PeerId, Seal,
};
use torus_metadata_core::{
    Command, Head, LogPosition, MetadataService, Outcome, RingVersion, Scope, SessionId, View,
    Window,
};

use super::Rebalancer;
use crate::testing::{
    BLOCK_SIZE, CLUSTER, Cluster, Node, block, eventually, peer, set_ring, volume,
};
use crate::{Peers, Request, Response, Status, TcpPeers};

/// The parts of a daemon besides its server.
struct Daemon {
    rebalancer: Rebalancer,
    peers: Arc<dyn Peers>,
}

fn start_daemon(cluster: &Cluster, node: &Node) -> Daemon {
    start_with_view(cluster, node, View::new(Arc::clone(&cluster.metadata) as _, Scope::All))
}

fn start_with_view(cluster: &Cluster, node: &Node, view: View) -> Daemon {
    let metadata = Arc::clone(&cluster.metadata) as Arc<dyn MetadataService>;
    let server = node.server.clone();
    let peers = TcpPeers::start(CLUSTER, BLOCK_SIZE, Some(server.clone()), view.peers());
    let peers = Arc::new(peers) as Arc<dyn Peers>;
    let rebalancer = Rebalancer::start(&server, Arc::clone(&peers), metadata, view);
    Daemon { rebalancer, peers }
}

fn start_daemons(cluster: &Cluster) -> Vec<Daemon> {
    cluster.nodes.iter().map(|node| start_daemon(cluster, node)).collect()
}

fn content(index: u64) -> Bytes {
    Bytes::from(vec![u8::try_from(index % 251).unwrap(); 3000])
}

/// Writes sealed blocks 1 to `count` according to the current ring.
async fn store_blocks(cluster: &Cluster, count: u64) {
    let placement = cluster.pool.current_placement(volume(1)).await.unwrap();
    for index in 1..=count {
        let peers = cluster.pool.peers_of(block(index), placement.clone()).await.unwrap();
        cluster.pool.put(peers, block(index), Epoch(1), content(index)).await.unwrap();
    }
}

/// The peers that have each of the blocks 1 to `count`.
fn holders(cluster: &Cluster, count: u64) -> BTreeMap<u64, BTreeSet<PeerId>> {
    let holders = |index| {
        let nodes = cluster.nodes.iter().filter(move |node| node.holds(block(index)));
        nodes.map(|node| node.peer).collect()
    };
    (1..=count).map(|index| (index, holders(index))).collect()
}

/// Waits until exactly the peers that the ring determines have the blocks.
async fn wait_until_balanced(cluster: &Cluster, count: u64) {
    let ring = cluster.ring().await;
    let places = |index| ring.places(&block(index), &BTreeSet::new(), None).into_iter().collect();
    let wanted: BTreeMap<u64, BTreeSet<PeerId>> =
        (1..=count).map(|index| (index, places(index))).collect();
    eventually("the blocks are on the right peers", || holders(cluster, count) == wanted).await;
}

async fn check_contents(cluster: &Cluster, count: u64) {
    for index in 1..=count {
        let whole = vec![ByteRange { offset: 0, length: 3000 }];
        let read = cluster.pool.read(block(index), whole, Vec::new()).await;
        assert_eq!(read.unwrap().1, content(index));
    }
}

async fn status(cluster: &Cluster, peer: PeerId) -> Status {
    match cluster.pool.peers().request(peer, Request::Status).await {
        Ok(Response::Status(status)) => status,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_ring_change_moves_blocks_to_the_right_peers() {
    let cluster = Cluster::start(4, 3, 2).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 60).await;
    let before = holders(&cluster, 60);
    let _daemons = start_daemons(&cluster);
    set_ring(&cluster.metadata, 3, 2, 1..=4).await;
    wait_until_balanced(&cluster, 60).await;
    assert_ne!(holders(&cluster, 60), before);
    check_contents(&cluster, 60).await;
    // Remove a peer, then change the members and the number of copies.
    set_ring(&cluster.metadata, 4, 2, 2..=4).await;
    wait_until_balanced(&cluster, 60).await;
    set_ring(&cluster.metadata, 5, 3, [1, 2, 4]).await;
    wait_until_balanced(&cluster, 60).await;
    check_contents(&cluster, 60).await;
    let status = status(&cluster, peer(4)).await;
    assert_eq!((status.used_blocks, status.ring), (60, 5));
}

#[tokio::test]
async fn nothing_is_dropped_during_a_metadata_outage() {
    let cluster = Cluster::start(2, 1, 1).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 20).await;
    let dead = block_of(2, 1);
    cluster.create_volume(2, None).await;
    cluster.pool.put(vec![peer(1)], dead, Epoch(1), content(1)).await.unwrap();
    delete_volume(&cluster, 2).await;
    let view = cluster.view.clone();
    let server = &cluster.nodes[0].server;
    let peers = TcpPeers::start(CLUSTER, BLOCK_SIZE, Some(server.clone()), view.peers());
    // Queries have a service of their own, so that they can fail while the view goes on.
    let metadata = Arc::new(crate::testing::initialised(1).await);
    metadata
        .execute(Command::CreateVolume {
            name: "disk1".into(),
            size: 1 << 20,
            spec: None,
            key: None,
        })
        .await
        .unwrap();
    metadata.set_reachable(false);
    let _rebalancer = Rebalancer::start(server, Arc::new(peers), metadata.clone(), view);
    eventually("the volumes were read", || !cluster.nodes[0].holds(dead)).await;
    // The daemon learns of the new ring, but cannot read the volumes again.
    cluster.nodes[1].server.service().set_ring(RingVersion(3));
    set_ring(&cluster.metadata, 3, 1, [2]).await;
    let has_all = |node: &Node| (1..=20).all(|index| node.holds(block(index)));
    let left = || server.service().progress().blocks_to_move;
    eventually("the blocks are pushed", || has_all(&cluster.nodes[1]) && left() == 20).await;
    assert!(has_all(&cluster.nodes[0]));
    // They are dropped after the outage.
    metadata.set_reachable(true);
    eventually("the blocks are gone", || cluster.nodes[0].store.used_blocks() == 0).await;
    check_contents(&cluster, 20).await;
}

#[tokio::test]
async fn blocks_of_unknown_volumes_are_kept() {
    let cluster = Cluster::start(2, 1, 1).await;
    for index in 1..=5 {
        cluster.nodes[0].store.put(block(index), &content(index)).unwrap();
    }
    let _daemons = start_daemons(&cluster);
    set_ring(&cluster.metadata, 3, 1, [2]).await;
    let held_back = || cluster.nodes[0].server.service().progress().blocks_to_move;
    let rings = || cluster.nodes.iter().map(|node| node.server.service().ring().0);
    eventually("all are blocked", || held_back() == 5 && rings().eq([3, 3])).await;
    // They are not copied either, because the number of copies depends on the volume.
    assert_eq!(
        (cluster.nodes[0].store.used_blocks(), cluster.nodes[1].store.used_blocks()),
        (5, 0)
    );
    cluster.create_volume(1, None).await;
    wait_until_balanced(&cluster, 5).await;
}

/// Data block `index` of a volume.
fn block_of(id: u64, index: u64) -> BlockRef {
    BlockRef { volume: volume(id), ..block(index) }
}

async fn delete_volume(cluster: &Cluster, id: u64) {
    let deleted = Command::DeleteVolume { volume: volume(id), force: false };
    cluster.metadata.execute(deleted).await.unwrap();
}

#[tokio::test]
async fn volumes_can_have_different_numbers_of_copies() {
    let cluster = Cluster::start(4, 3, 2).await;
    let specs =
        [(1, None, 2), (2, Some("crc,rep=1"), 1), (3, Some("crc,rep=3"), 3), (4, Some("rep=9"), 4)];
    for (id, spec, _) in specs {
        cluster.create_volume(id, spec).await;
    }
    // Store each block on all members of the current ring.
    for index in 1..=10 {
        for (id, _, _) in specs {
            let peers = (1..=3).map(peer).collect();
            cluster.pool.put(peers, block_of(id, index), Epoch(1), content(index)).await.unwrap();
        }
    }
    let _daemons = start_daemons(&cluster);
    for (version, members) in [(3, 1..=4), (4, 1..=3), (5, 2..=4)] {
        set_ring(&cluster.metadata, version, 2, members.clone()).await;
        let ring = cluster.ring().await;
        for (id, _, copies) in specs {
            let wanted = copies.min(members.clone().count());
            for index in 1..=10 {
                let block = block_of(id, index);
                let asked = Some(u32::try_from(copies).unwrap());
                let places = ring.places(&block, &BTreeSet::new(), asked);
                assert_eq!(places.len(), wanted);
                let are_right = || {
                    cluster
                        .nodes
                        .iter()
                        .all(|node| node.holds(block) == places.contains(&node.peer))
                };
                eventually("the block is on the right peers", are_right).await;
            }
        }
    }
}

#[tokio::test]
async fn all_copies_of_an_open_window_are_kept() {
    let cluster = Cluster::start(4, 3, 1).await;
    cluster.create_volume(1, Some("crc,rep=3")).await;
    let (_, epoch) = open_window(&cluster, 2, &[]).await;
    let placement = cluster.pool.current_placement(volume(1)).await.unwrap();
    let peers = cluster.pool.peers_of(block(1), placement).await.unwrap();
    assert_eq!(peers.len(), 3);
    cluster.pool.put(peers, block(1), epoch, content(1)).await.unwrap();
    let _daemons = start_daemons(&cluster);
    set_ring(&cluster.metadata, 3, 1, [4]).await;
    let held_back = |node: &Node| node.server.service().progress().blocks_to_move == 1;
    eventually("the new peer has a copy", || cluster.nodes[3].holds(block(1))).await;
    eventually("the copies on the old peers are blocked", || {
        cluster.nodes[..3].iter().all(held_back)
    })
    .await;
    assert!(cluster.nodes.iter().all(|node| node.holds(block(1))));
}

#[tokio::test]
async fn a_full_peer_gets_no_copies_until_it_has_space() {
    let cluster = Cluster::with_capacity(2, 1, 1, 40).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 10).await;
    // The reserve is ten blocks.
    let other = &cluster.nodes[1].store;
    for index in 1..=30 {
        other.put(block_of(1, 100 + index), &content(index)).unwrap();
    }
    set_ring(&cluster.metadata, 3, 1, [2]).await;
    let daemon = start_daemon(&cluster, &cluster.nodes[0]);
    let _other_daemon = start_daemon(&cluster, &cluster.nodes[1]);
    let left = || cluster.nodes[0].server.service().progress().blocks_to_move;
    // Ten copies are missing on peer 2, and ten are misplaced on peer 1.
    eventually("the blocks wait", || left() == 20).await;
    assert_eq!((cluster.nodes[0].store.used_blocks(), other.used_blocks()), (10, 30));
    for index in 1..=15 {
        other.delete(block_of(1, 100 + index)).unwrap();
    }
    let has_room = || daemon.peers.usage(peer(2)).is_some_and(|usage| !usage.is_full());
    eventually("the peer has reported its usage", has_room).await;
    daemon.rebalancer.trigger();
    eventually("the blocks have moved", || cluster.nodes[0].store.used_blocks() == 0).await;
    check_contents(&cluster, 10).await;
}

#[tokio::test]
async fn all_blocks_of_a_deleted_volume_are_dropped() {
    let cluster = Cluster::start(3, 3, 2).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 20).await;
    let _daemons = start_daemons(&cluster);
    delete_volume(&cluster, 1).await;
    let is_empty = || cluster.nodes.iter().all(|node| node.store.used_blocks() == 0);
    eventually("all blocks are gone", is_empty).await;
}

/// Locks the volume and opens a window in its first generation. Returns the session and the epoch.
async fn open_window(cluster: &Cluster, ring: u64, excluded: &[PeerId]) -> (SessionId, Epoch) {
    let opened = Command::OpenSession { owner: "test".to_owned(), ttl_ms: 60_000, origin: None };
    let applied = cluster.metadata.execute(opened).await.unwrap();
    let Outcome::Session(session) = applied.outcome else { panic!("{applied:?}") };
    let locked = Command::LockVolume { volume: volume(1), session, writer: None, former: None };
    let applied = cluster.metadata.execute(locked).await.unwrap();
    let Outcome::Epoch(epoch) = applied.outcome else { panic!("{applied:?}") };
    let reserved = Command::ReserveINodes { volume: volume(1), epoch, count: 2 };
    let applied = cluster.metadata.execute(reserved).await.unwrap();
    assert_eq!(applied.outcome, Outcome::INode(INodeIndex(1)));
    let window = Window {
        layout: None,
        epoch,
        inode: INodeIndex(1),
        ring: RingVersion(ring),
        excluded: excluded.iter().copied().collect(),
        first: block(1).index,
        count: 64,
        after: None,
    };
    let committed = Command::CommitWindow { volume: volume(1), window };
    cluster.metadata.execute(committed).await.unwrap();
    (session, epoch)
}

/// Commits a checkpoint of volume 1 that has the blocks before `next`.
async fn commit_head(cluster: &Cluster, epoch: Epoch, next: u64) {
    let position = LogPosition { inode: INodeIndex(1), block: block(next).index, offset: 0 };
    let head = Head {
        volume: volume(1),
        inode: INodeIndex(2),
        blocks: 1,
        epoch,
        position,
        used_bytes: 0,
        adopted: None,
        clock: None,
    };
    cluster.metadata.execute(Command::CommitHead { volume: volume(1), head }).await.unwrap();
}

#[tokio::test]
async fn blocks_of_an_open_window_are_kept_until_a_checkpoint_includes_them() {
    let cluster = Cluster::start(3, 2, 2).await;
    cluster.create_volume(1, None).await;
    let (_, epoch) = open_window(&cluster, 2, &[]).await;
    store_blocks(&cluster, 20).await;
    let _daemons = start_daemons(&cluster);
    set_ring(&cluster.metadata, 3, 1, [3]).await;
    let has_all = |node: &Node| (1..=20).all(|index| node.holds(block(index)));
    eventually("the new peer has copies", || has_all(&cluster.nodes[2])).await;
    let held_back = |node: &Node| node.server.service().progress().blocks_to_move == 20;
    eventually("the copies on the old peers are blocked", || {
        cluster.nodes[..2].iter().all(held_back)
    })
    .await;
    assert!(cluster.nodes[..2].iter().all(has_all));
    commit_head(&cluster, epoch, 21).await;
    wait_until_balanced(&cluster, 20).await;
    check_contents(&cluster, 20).await;
}

#[tokio::test]
async fn blocks_written_with_an_old_ring_are_moved() {
    let cluster = Cluster::start(2, 1, 1).await;
    cluster.create_volume(1, None).await;
    let (_, epoch) = open_window(&cluster, 2, &[]).await;
    let placement = cluster.pool.current_placement(volume(1)).await.unwrap();
    let _daemons = start_daemons(&cluster);
    set_ring(&cluster.metadata, 3, 1, [2]).await;
    let rings = || cluster.nodes.iter().map(|node| node.server.service().ring().0);
    eventually("all use the new ring", || rings().eq([3, 3])).await;
    let progress = || *cluster.nodes[0].server.service().progress();
    eventually("a pass is over", || progress().unchecked_blocks == 0).await;
    for index in 1..=3 {
        let old = cluster.pool.peers_of(block(index), placement.clone()).await.unwrap();
        assert_eq!(old, [peer(1)]);
        cluster.pool.put(old, block(index), epoch, content(index)).await.unwrap();
    }
    commit_head(&cluster, epoch, 4).await;
    wait_until_balanced(&cluster, 3).await;
}

#[tokio::test]
async fn open_blocks_are_not_moved() {
    let cluster = Cluster::start(2, 1, 1).await;
    cluster.create_volume(1, None).await;
    let data = Bytes::from_static(b"open").into();
    let append =
        Append { block: block(1), epoch: Epoch(1), offset: 0, data, sync: true, past_cache: false };
    // This waits until the peers are connected.
    cluster.pool.current_placement(volume(1)).await.unwrap();
    cluster.pool.append(vec![peer(1)], append).await.unwrap();
    let daemons = start_daemons(&cluster);
    set_ring(&cluster.metadata, 3, 1, [2]).await;
    let progress = || *cluster.nodes[0].server.service().progress();
    eventually("the block waits", || progress().blocks_to_move == 1).await;
    assert!(!cluster.nodes[1].holds(block(1)));
    let seal = Seal::of(b"open");
    cluster.pool.seal(vec![peer(1)], block(1), Epoch(1), seal).await.unwrap();
    daemons[0].rebalancer.trigger();
    wait_until_balanced(&cluster, 1).await;
}

#[tokio::test]
async fn an_open_copy_of_a_block_that_was_completed_elsewhere_is_dropped() {
    let cluster = Cluster::start(2, 1, 1).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 1).await;
    eventually("the other peer is up", || cluster.pool.peers().is_up(peer(2))).await;
    let data = content(1).slice(..100).into();
    let append =
        Append { block: block(1), epoch: Epoch(1), offset: 0, data, sync: true, past_cache: false };
    cluster.pool.append(vec![peer(2)], append).await.unwrap();
    let _daemons = start_daemons(&cluster);
    wait_until_balanced(&cluster, 1).await;
    check_contents(&cluster, 1).await;
}

#[tokio::test]
async fn a_returning_peer_gets_missing_copies() {
    let mut cluster = Cluster::start(3, 3, 3).await;
    cluster.create_volume(1, None).await;
    cluster.pool.current_placement(volume(1)).await.unwrap();
    cluster.nodes[2].kill().await;
    eventually("the peer is down", || !cluster.pool.peers().is_up(peer(3))).await;
    store_blocks(&cluster, 10).await;
    assert!((1..=10).all(|index| !cluster.nodes[2].holds(block(index))));
    let _daemons =
        [start_daemon(&cluster, &cluster.nodes[0]), start_daemon(&cluster, &cluster.nodes[1])];
    cluster.nodes[2].restart().await;
    let _third = start_daemon(&cluster, &cluster.nodes[2]);
    wait_until_balanced(&cluster, 10).await;
    check_contents(&cluster, 10).await;
}

#[tokio::test]
async fn a_peer_that_missed_a_deletion_drops_its_copy() {
    let cluster = Cluster::start(3, 3, 3).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 2).await;
    // Two peers have deleted the block and remember that. The third one missed the deletion.
    let others = vec![peer(1), peer(2)];
    cluster.pool.delete(others, vec![block(1)], Epoch(1)).await.unwrap();
    assert_eq!(holders(&cluster, 1)[&1], [peer(3)].into());
    let _daemons = start_daemons(&cluster);
    eventually("the block is gone", || !cluster.nodes[2].holds(block(1))).await;
    assert_eq!(holders(&cluster, 2)[&1], [].into());
    assert_eq!(holders(&cluster, 2)[&2].len(), 3);
}

#[tokio::test]
async fn unsettled_copies_are_settled_if_another_peer_knows_the_seal() {
    let mut cluster = Cluster::start(2, 2, 2).await;
    cluster.create_volume(1, None).await;
    let placement = cluster.pool.current_placement(volume(1)).await.unwrap();
    let both = cluster.pool.peers_of(block(1), placement).await.unwrap();
    let append = |index, data: &'static [u8]| {
        let data = Bytes::from_static(data).into();
        Append {
            block: block(index),
            epoch: Epoch(1),
            offset: 0,
            data,
            sync: true,
            past_cache: false,
        }
    };
    for index in 1..=3 {
        cluster.pool.append(both.clone(), append(index, b"whole")).await.unwrap();
    }
    // Only the first peer gets the rest of block 2 and the seals of blocks 1 and 2.
    let more = Append { offset: 5, ..append(2, b" and more") };
    cluster.pool.append(vec![peer(1)], more).await.unwrap();
    for (index, data) in [(1, &b"whole"[..]), (2, b"whole and more")] {
        let seal = Seal::of(data);
        cluster.pool.seal(vec![peer(1)], block(index), Epoch(1), seal).await.unwrap();
    }
    cluster.nodes[1].kill().await;
    cluster.nodes[1].restart().await;
    let _second = start_daemon(&cluster, &cluster.nodes[1]);
    let state = |index| cluster.nodes[1].store.state(block(index));
    let sealed = |data| Some(BlockState::Sealed(Seal::of(data)));
    eventually("both are sealed", || {
        (state(1), state(2)) == (sealed(b"whole"), sealed(b"whole and more"))
    })
    .await;
    assert_eq!(state(3), Some(BlockState::Unsettled));
}

/// Makes the copy of block 1 on peer 1 unsettled, as after corruption of its seal entry, and also
/// corrupts its content if `is_corrupt`. The copy on peer 2 is corrupt, the one on peer 3 is valid.
async fn lose_seal(cluster: &Cluster, is_corrupt: bool) {
    cluster.create_volume(1, None).await;
    store_blocks(cluster, 1).await;
    cluster.nodes[0].store.unsettled.lock().extend([block(1)]);
    if is_corrupt {
        cluster.nodes[0].store.corrupt.lock().extend([block(1)]);
    }
    cluster.nodes[1].store.corrupt.lock().extend([block(1)]);
}

async fn check_settled(cluster: &Cluster) {
    let whole = vec![ByteRange { offset: 0, length: 3000 }];
    let avoid = vec![peer(2)];
    let state = || cluster.nodes[0].store.state(block(1));
    let sealed = Some(BlockState::Sealed(Seal::of(&content(1))));
    let reading = async {
        // Reads in the meantime return the right data.
        while state() != sealed {
            let read = cluster.pool.read(block(1), whole.clone(), avoid.clone()).await;
            assert_eq!(read.unwrap().1, content(1));
        }
    };
    tokio::time::timeout(Duration::from_secs(20), reading).await.expect("the copy is settled");
    assert!(!cluster.nodes[0].store.corrupt.lock().contains(&block(1)));
    let copy = cluster.pool.fetch(peer(1), block(1)).await.unwrap();
    assert_eq!(copy.map(|(_, data)| data), Some(content(1)));
}

#[tokio::test]
async fn a_copy_that_lost_its_seal_is_repaired_from_a_valid_one() {
    for is_corrupt in [false, true] {
        let cluster = Cluster::start(3, 3, 3).await;
        lose_seal(&cluster, is_corrupt).await;
        let _daemon = start_daemon(&cluster, &cluster.nodes[0]);
        check_settled(&cluster).await;
    }
}

#[tokio::test]
async fn a_reported_copy_that_lost_its_seal_is_repaired_at_once() {
    let cluster = Cluster::start(3, 3, 3).await;
    let daemon = start_daemon(&cluster, &cluster.nodes[0]);
    let up = || [2, 3].into_iter().all(|number| daemon.peers.is_up(peer(number)));
    eventually("the daemon is idle", up).await;
    lose_seal(&cluster, true).await;
    cluster.pool.report_corrupt(peer(1), block(1));
    check_settled(&cluster).await;
}

#[tokio::test]
async fn a_reported_corrupt_copy_is_replaced_by_a_valid_one() {
    let cluster = Cluster::start(3, 3, 3).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 2).await;
    let _daemons = start_daemons(&cluster);
    let store = &cluster.nodes[0].store;
    store.corrupt.lock().extend([block(1)]);
    // Another corrupt copy must not be used as the source.
    cluster.nodes[1].store.corrupt.lock().extend([block(1)]);
    cluster.pool.report_corrupt(peer(1), block(1));
    cluster.pool.report_corrupt(peer(1), block(2));
    eventually("the copy is valid", || store.corrupt.lock().is_empty()).await;
    let copy = cluster.pool.fetch(peer(1), block(1)).await.unwrap();
    assert_eq!(copy.map(|(_, data)| data), Some(content(1)));
}

#[tokio::test]
async fn a_block_without_an_intact_copy_is_reported_until_one_returns() {
    let cluster = Cluster::start(2, 2, 2).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 1).await;
    let _daemons = start_daemons(&cluster);
    cluster.nodes.iter().for_each(|node| node.store.corrupt.lock().extend([block(1)]));
    let damaged = async || {
        cluster.pool.report_corrupt(peer(1), block(1));
        let status = status(&cluster, peer(1)).await;
        (status.damaged_blocks, status.damaged_volume)
    };
    let until = async |expected| while damaged().await != expected {};
    let limit = Duration::from_secs(20);
    tokio::time::timeout(limit, until((1, block(1).volume.get()))).await.expect("it is reported");
    cluster.nodes[1].store.corrupt.lock().clear();
    tokio::time::timeout(limit, until((0, 0))).await.expect("it is repaired");
}

#[tokio::test]
async fn a_corrupt_copy_does_not_permit_a_drop() {
    let cluster = Cluster::start(2, 1, 1).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 1).await;
    // The new peer reports that it has the block, but the content is corrupt.
    cluster.nodes[1].store.put(block(1), &content(1)).unwrap();
    cluster.nodes[1].store.corrupt.lock().extend([block(1)]);
    let _daemons = start_daemons(&cluster);
    set_ring(&cluster.metadata, 3, 1, [2]).await;
    wait_until_balanced(&cluster, 1).await;
    check_contents(&cluster, 1).await;
}

#[tokio::test]
async fn inode_blocks_are_moved_too() {
    let cluster = Cluster::start(2, 1, 1).await;
    cluster.create_volume(1, None).await;
    let inode = BlockRef { kind: BlockKind::INode, ..block(1) };
    cluster.pool.current_placement(volume(1)).await.unwrap();
    cluster.pool.put(vec![peer(1)], inode, Epoch(1), content(1)).await.unwrap();
    let _daemons = start_daemons(&cluster);
    set_ring(&cluster.metadata, 3, 1, [2]).await;
    let moved = || (cluster.nodes[0].holds(inode), cluster.nodes[1].holds(inode));
    eventually("the block has moved", || moved() == (false, true)).await;
}
