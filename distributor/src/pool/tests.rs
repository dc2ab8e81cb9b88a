//! Tests of replicated operations over TCP, with failing peers.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use torus_blockstore::{
    Append, BlockPool, BlockRef, BlockState, BlockStore, ByteRange, Epoch, Payload, PeerId,
    PoolError, ReplicationError, Seal,
};

use super::Distributor;
use crate::testing::{BLOCK_SIZE, CLUSTER, Cluster, block, eventually, peer, set_ring, volume};
use crate::{Health, PeerError, Peers, Request, Response, TcpPeers};

async fn start(count: u128, members: u128, replication: u32) -> Cluster {
    with_capacity(count, members, replication, 1000).await
}

/// A cluster with volume 1.
async fn with_capacity(count: u128, members: u128, replication: u32, blocks: u64) -> Cluster {
    let cluster = Cluster::with_capacity(count, members, replication, blocks).await;
    cluster.create_volume(1, None).await;
    cluster
}

fn append(epoch: u64, offset: u32, data: &'static [u8], sync: bool) -> Append {
    let data = Bytes::from_static(data).into();
    Append { block: block(1), epoch: Epoch(epoch), offset, data, sync, past_cache: false }
}

fn ranges(list: &[(u32, u32)]) -> Vec<ByteRange> {
    list.iter().map(|&(offset, length)| ByteRange { offset, length }).collect()
}

async fn peers_of_one(pool: &Distributor) -> Vec<PeerId> {
    let placement = pool.current_placement(volume(1)).await.unwrap();
    pool.peers_of(block(1), placement).await.unwrap()
}

/// Writes "hello world" to block 1 on all its peers and seals it. Returns the peers.
async fn store_one(pool: &Distributor) -> Vec<PeerId> {
    let peers = peers_of_one(pool).await;
    pool.append(peers.clone(), append(1, 0, b"hello world", true)).await.unwrap();
    let seal = Seal::of(b"hello world");
    pool.seal(peers.clone(), block(1), Epoch(1), seal).await.unwrap();
    peers
}

#[tokio::test]
async fn an_append_is_stored_on_every_peer() {
    let cluster = start(4, 4, 3).await;
    let pool = &cluster.pool;
    let peers = peers_of_one(pool).await;
    assert_eq!(peers.len(), 3);
    assert_eq!(pool.replication(volume(1)), 3);
    // Both requests are sent before the first reply is awaited.
    let first = pool.append(peers.clone(), append(1, 0, b"hello ", false));
    let second = pool.append(peers.clone(), append(1, 6, b"world", true));
    second.await.unwrap();
    first.await.unwrap();
    for &peer in &peers {
        let copy = pool.fetch(peer, block(1)).await.unwrap();
        let open = BlockState::Open { length: 11 };
        assert_eq!(copy, Some((open, Bytes::from_static(b"hello world"))));
        let asked = ranges(&[(6, 5), (0, 1)]);
        let avoid = peers.iter().copied().filter(|&other| other != peer).collect();
        let read = pool.read(block(1), asked, avoid).await.unwrap();
        assert_eq!(read, (peer, Bytes::from_static(b"worldh")));
    }
    let outsider = cluster.nodes.iter().find(|node| !peers.contains(&node.peer)).unwrap();
    assert_eq!(pool.fetch(outsider.peer, block(1)).await, Ok(None));
    let seal = Seal::of(b"hello world");
    pool.seal(peers.clone(), block(1), Epoch(1), seal).await.unwrap();
    for &peer in &peers {
        let copy = pool.fetch(peer, block(1)).await.unwrap();
        assert_eq!(copy.map(|(state, _)| state), Some(BlockState::Sealed(seal)));
    }
}

#[tokio::test]
async fn a_sync_without_data_confirms_earlier_appends() {
    let cluster = start(2, 2, 2).await;
    let pool = &cluster.pool;
    let peers = peers_of_one(pool).await;
    let sync = |offset| {
        let append = Append { data: Payload::default(), ..append(1, offset, b"", true) };
        pool.append(peers.clone(), append)
    };
    pool.append(peers.clone(), append(1, 0, b"hello", false)).await.unwrap();
    sync(5).await.unwrap();
    assert!(matches!(sync(6).await, Err(ReplicationError::Lost { .. })));
}

#[tokio::test]
async fn a_failed_append_reports_the_killed_peer() {
    let mut cluster = start(4, 4, 3).await;
    let pool = cluster.pool.clone();
    let peers = peers_of_one(&pool).await;
    pool.append(peers.clone(), append(1, 0, b"hello ", true)).await.unwrap();
    cluster.node_mut(peers[1]).kill().await;
    let cut_off = pool.append(peers.clone(), append(1, 6, b"world", true)).await;
    assert_eq!(cut_off, Err(ReplicationError::Lost { failed: vec![peers[1]] }));
    eventually("the peer is down", || !pool.peers().is_up(peers[1])).await;
    let placement = pool.current_placement(volume(1)).await.unwrap();
    assert_eq!(placement.excluded, [peers[1]]);
    let others = pool.peers_of(block(2), placement).await.unwrap();
    assert_eq!(others.len(), 3);
    assert!(!others.contains(&peers[1]));
    cluster.node_mut(peers[1]).restart().await;
    eventually("the peer is up again", || pool.peers().is_up(peers[1])).await;
    // Its copy is unsettled: it rejects appends and is not used for reads.
    let cut_off = pool.append(vec![peers[1]], append(1, 6, b"world", true)).await;
    assert_eq!(cut_off, Err(ReplicationError::Lost { failed: vec![peers[1]] }));
    let others = vec![peers[0], peers[2]];
    let read = pool.read(block(1), ranges(&[(0, 5)]), others).await;
    assert!(matches!(read, Err(PoolError::Damaged { .. })), "{read:?}");
    let (_, data) = pool.read(block(1), ranges(&[(0, 5)]), Vec::new()).await.unwrap();
    assert_eq!(data, Bytes::from_static(b"hello"));
}

#[tokio::test]
async fn a_fenced_writer_gets_an_error() {
    let cluster = start(3, 3, 3).await;
    let pool = &cluster.pool;
    let peers = peers_of_one(pool).await;
    pool.append(peers.clone(), append(4, 0, b"hello ", true)).await.unwrap();
    assert_eq!(pool.fence(peers[2], volume(1), Epoch(5)).await, Ok(Epoch(5)));
    assert_eq!(pool.fence(peers[2], volume(1), Epoch(3)).await, Ok(Epoch(5)));
    let fenced = Err(ReplicationError::Fenced { newest: Epoch(5) });
    assert_eq!(pool.append(peers.clone(), append(4, 6, b"world", true)).await, fenced);
    let seal = Seal::of(b"hello ");
    assert_eq!(pool.seal(peers.clone(), block(1), Epoch(4), seal).await, fenced);
    let data = Bytes::from_static(b"other");
    assert_eq!(pool.put(peers.clone(), block(1), Epoch(4), data).await, fenced);
    // An append of a newer epoch fences older ones too. Other volumes are not affected.
    pool.append(vec![peers[0]], Append { block: block(2), ..append(6, 0, b"x", true) })
        .await
        .unwrap();
    let newest = pool.fence(peers[0], volume(1), Epoch(1)).await;
    assert_eq!(newest, Ok(Epoch(6)));
    assert_eq!(pool.fence(peers[0], volume(2), Epoch(1)).await, Ok(Epoch(1)));
}

#[tokio::test]
async fn a_read_skips_missing_and_unsettled_copies() {
    let cluster = start(3, 3, 3).await;
    let pool = &cluster.pool;
    let peers = store_one(pool).await;
    cluster.node(peers[0]).store.delete(block(1)).unwrap();
    cluster.node(peers[1]).store.unsettled.lock().insert(block(1));
    let read = pool.read(block(1), ranges(&[(0, 5)]), Vec::new()).await;
    assert_eq!(read, Ok((peers[2], Bytes::from_static(b"hello"))));
    // No copy has data past the end.
    let read = pool.read(block(1), ranges(&[(7, 5)]), Vec::new()).await;
    assert!(matches!(read, Err(PoolError::Damaged { .. })), "{read:?}");
    let unknown = pool.read(block(9), ranges(&[(0, 5)]), Vec::new()).await;
    assert_eq!(unknown, Err(PoolError::NoSuchBlock { block: block(9) }));
}

#[tokio::test]
async fn a_corrupt_copy_can_be_avoided() {
    let cluster = start(2, 2, 2).await;
    let pool = &cluster.pool;
    let peers = store_one(pool).await;
    cluster.node(peers[0]).store.corrupt.lock().insert(block(1));
    let avoid = vec![peers[0]];
    let read = pool.read(block(1), ranges(&[(0, 5)]), avoid).await;
    assert_eq!(read, Ok((peers[1], Bytes::from_static(b"hello"))));
    let nobody = pool.read(block(1), ranges(&[(0, 5)]), peers.clone()).await;
    assert_eq!(nobody, Err(PoolError::Damaged { block: block(1), peers }));
}

#[tokio::test]
async fn a_peer_with_a_failed_disk_gets_no_new_blocks() {
    let cluster = start(3, 3, 2).await;
    let pool = &cluster.pool;
    let peers = peers_of_one(pool).await;
    cluster.node(peers[0]).store.sync_fails.store(true, Ordering::Relaxed);
    let cut_off = pool.append(peers.clone(), append(1, 0, b"hello", true)).await;
    assert_eq!(cut_off, Err(ReplicationError::Lost { failed: vec![peers[0]] }));
    assert_eq!(pool.current_placement(volume(1)).await.unwrap().excluded, [peers[0]]);
    // To everybody else it is as good as dead, too.
    let others = TcpPeers::start(CLUSTER, BLOCK_SIZE, None, cluster.view.peers());
    let status = others.request(peers[0], Request::Status).await;
    assert_eq!(status, Err(PeerError::StoreDown));
    let mut health = others.health();
    let is_down = health.wait_for(|health| health.get(&peers[0]) == Some(&Health::Down));
    drop(is_down.await.unwrap());
    let fenced = pool.fence(peers[0], volume(1), Epoch(2)).await;
    assert!(fenced.is_err(), "{fenced:?}");
}

#[tokio::test]
async fn a_put_replaces_an_open_copy() {
    let cluster = start(2, 2, 2).await;
    let pool = &cluster.pool;
    let peers = peers_of_one(pool).await;
    pool.append(peers.clone(), append(1, 0, b"hello", true)).await.unwrap();
    let data = Bytes::from_static(b"something else");
    pool.put(peers.clone(), block(1), Epoch(2), data.clone()).await.unwrap();
    for &peer in &peers {
        let sealed = BlockState::Sealed(Seal::of(&data));
        assert_eq!(pool.fetch(peer, block(1)).await, Ok(Some((sealed, data.clone()))));
    }
}

#[tokio::test]
async fn an_older_ring_can_still_be_used() {
    let cluster = start(4, 3, 2).await;
    let pool = &cluster.pool;
    let old = pool.current_placement(volume(1)).await.unwrap();
    let peers = pool.peers_of(block(1), old.clone()).await.unwrap();
    set_ring(&cluster.metadata, 3, 2, [4]).await;
    eventually("the ring is followed", || pool.ring() == 3).await;
    let new = pool.current_placement(volume(1)).await.unwrap();
    assert_eq!(pool.peers_of(block(1), new).await, Ok(vec![peer(4)]));
    let found = pool.peers_of(block(1), old).await;
    assert!(found == Ok(peers) || found == Err(PoolError::UnknownRing { version: 2 }), "{found:?}");
}

#[tokio::test]
async fn io_continues_during_a_metadata_outage_and_the_ring_is_updated_after_it() {
    let cluster = start(3, 2, 2).await;
    let pool = &cluster.pool;
    let peers = store_one(pool).await;
    cluster.metadata.set_reachable(false);
    // Reads and placements still work.
    let read = pool.read(block(1), ranges(&[(0, 5)]), Vec::new()).await;
    assert!(read.is_ok(), "{read:?}");
    let placement = pool.current_placement(volume(1)).await.unwrap();
    assert_eq!(pool.peers_of(block(1), placement).await, Ok(peers));
    cluster.metadata.set_reachable(true);
    set_ring(&cluster.metadata, 3, 3, [1, 2, 3]).await;
    eventually("the ring is followed", || pool.replication(volume(1)) == 3).await;
}

#[tokio::test]
async fn peers_of_another_cluster_count_as_down() {
    let cluster = start(1, 1, 1).await;
    let view = cluster.view.peers();
    let stranger = crate::TcpPeers::start(uuid::Uuid::from_u128(9), 64 * 1024, None, view);
    let mut health = stranger.health();
    let is_down = health.wait_for(|health| health.get(&peer(1)) == Some(&Health::Down));
    drop(is_down.await.unwrap());
    assert!(stranger.request(peer(1), Request::Status).await.is_err());
}

#[tokio::test]
async fn the_local_peer_is_called_without_a_socket() {
    let mut cluster = start(2, 2, 2).await;
    let server = cluster.nodes[0].server.clone();
    let view = cluster.view.peers();
    let peers = crate::TcpPeers::start(crate::testing::CLUSTER, 64 * 1024, Some(server), view);
    assert_eq!(peers.local(), Some(peer(1)));
    let pool = Distributor::new(64 * 1024, std::sync::Arc::new(peers), cluster.view.clone());
    // The ring prefers the other peer for this block.
    let ring = cluster.ring().await;
    let prefers_other = |index: &u64| ring.permutation(&block(*index))[0] == peer(2);
    let block = block((1..).find(prefers_other).unwrap());
    let append = Append { block, ..append(1, 0, b"hello", true) };
    pool.append(vec![peer(1), peer(2)], append).await.unwrap();
    let (reader, _) = pool.read(block, ranges(&[(0, 5)]), Vec::new()).await.unwrap();
    assert_eq!(reader, peer(1), "the local copy is the nearest");
    cluster.nodes[1].kill().await;
    let status = pool.peers().request(peer(1), Request::Status).await;
    let Ok(Response::Status(status)) = status else { panic!("{status:?}") };
    assert_eq!((status.used_blocks, status.capacity_blocks), (1, 1000));
}

#[tokio::test]
async fn blocks_can_be_listed_by_volume() {
    let cluster = start(1, 1, 1).await;
    let pool = &cluster.pool;
    for index in 1..=3 {
        let append = Append { block: block(index), ..append(1, 0, b"x", true) };
        pool.append(vec![peer(1)], append).await.unwrap();
    }
    let list = |volume, after| {
        let answer = pool.peers().request(peer(1), Request::List { volume, after });
        async move {
            match answer.await {
                Ok(Response::Blocks(blocks)) => {
                    blocks.iter().map(|(block, _)| block.index.0).collect::<Vec<_>>()
                }
                other => panic!("{other:?}"),
            }
        }
    };
    assert_eq!(list(None, None).await, [1, 2, 3]);
    assert_eq!(list(Some(volume(1)), None).await, [1, 2, 3]);
    assert_eq!(list(Some(volume(1)), Some(block(2))).await, [3]);
    assert!(list(Some(volume(2)), None).await.is_empty());
    let delete = Request::Delete { epoch: Epoch(1), blocks: vec![block(1), block(3)] };
    assert_eq!(pool.peers().request(peer(1), delete).await, Ok(Response::Done));
    assert_eq!(list(None, None).await, [2]);
}

#[tokio::test]
async fn concurrent_requests_get_their_own_replies() {
    let cluster = start(3, 3, 3).await;
    let pool = &cluster.pool;
    let placement = pool.current_placement(volume(1)).await.unwrap();
    let mut writes = BTreeMap::new();
    for index in 1..=200 {
        let peers = pool.peers_of(block(index), placement.clone()).await.unwrap();
        let data = Bytes::from(vec![u8::try_from(index).unwrap(); 5000]).into();
        let append = Append {
            block: block(index),
            epoch: Epoch(1),
            offset: 0,
            data,
            sync: true,
            past_cache: false,
        };
        writes.insert(index, pool.append(peers, append));
    }
    for write in writes.into_values() {
        write.await.unwrap();
    }
    let reads = (1..=200_u64)
        .map(|index| (index, pool.read(block(index), ranges(&[(4000, 1000)]), Vec::new())));
    for (index, read) in reads.collect::<Vec<_>>() {
        assert_eq!(read.await.unwrap().1, vec![u8::try_from(index).unwrap(); 1000]);
    }
}

#[tokio::test]
async fn blocks_are_deleted_in_batches_on_every_peer() {
    let mut cluster = with_capacity(3, 3, 2, 4000).await;
    let pool = cluster.pool.clone();
    let both = vec![peer(1), peer(2)];
    let fill = |cluster: &Cluster| {
        for node in &cluster.nodes[..2] {
            for index in 1..=2500 {
                node.store.put(block(index), b"x").unwrap();
            }
        }
    };
    fill(&cluster);
    // Some of these blocks do not exist.
    let blocks: Vec<_> = (2..=2600).map(block).collect();
    let all: Vec<_> = vec![peer(1), peer(2), peer(3)];
    pool.current_placement(volume(1)).await.unwrap();
    assert_eq!(pool.delete(all, blocks.clone(), Epoch(3)).await, Ok(()));
    let left = |cluster: &Cluster| [0, 1, 2].map(|node| cluster.nodes[node].store.used_blocks());
    assert_eq!(left(&cluster), [1, 1, 0]);
    assert_eq!(pool.delete(both.clone(), Vec::new(), Epoch(3)).await, Ok(()));
    assert_eq!(pool.delete(Vec::new(), blocks.clone(), Epoch(3)).await, Ok(()));
    fill(&cluster);
    let fenced = pool.delete(both.clone(), blocks.clone(), Epoch(2)).await;
    assert_eq!(fenced, Err(ReplicationError::Fenced { newest: Epoch(3) }));
    assert_eq!(left(&cluster)[..2], [2500, 2500]);
    cluster.nodes[0].kill().await;
    let lost = pool.delete(both, blocks, Epoch(3)).await;
    assert_eq!(lost, Err(ReplicationError::Lost { failed: vec![peer(1)] }));
    assert_eq!(left(&cluster)[1], 1, "the blocks on the other peer are deleted");
}

#[tokio::test]
async fn large_volumes_are_listed_in_several_requests() {
    let cluster = with_capacity(1, 1, 1, 4000).await;
    let pool = &cluster.pool;
    let other = |index| BlockRef { volume: volume(2), ..block(index) };
    for index in 1..=2500 {
        cluster.nodes[0].store.put(block(index), b"x").unwrap();
    }
    for index in 1..=1000 {
        cluster.nodes[0].store.put(other(index), b"x").unwrap();
    }
    pool.current_placement(volume(1)).await.unwrap();
    let mut found = Vec::new();
    loop {
        let page = pool.list(peer(1), volume(1), found.last().copied()).await.unwrap();
        if page.is_empty() {
            break;
        }
        found.extend(page.into_iter().map(|(block, state)| {
            assert_eq!(state, BlockState::Sealed(Seal::of(b"x")));
            block
        }));
    }
    assert!(found.into_iter().eq((1..=2500).map(block)));
    assert_eq!(pool.list(peer(1), volume(3), None).await, Ok(Vec::new()));
    assert_eq!(
        pool.list(peer(9), volume(1), None).await,
        Err(PoolError::NoReply { peer: peer(9) })
    );
}

#[tokio::test]
async fn the_volume_of_a_block_sets_the_number_of_copies() {
    let cluster = start(4, 4, 2).await;
    let placement = cluster.pool.current_placement(volume(1)).await.unwrap();
    let peers_of =
        |id| cluster.pool.peers_of(BlockRef { volume: volume(id), ..block(1) }, placement.clone());
    for (id, spec, expected) in
        [(2, "crc", 2), (3, "crc,rep=1", 1), (4, "crc,rep=3", 3), (5, "crc,rep=16", 4)]
    {
        assert_eq!(peers_of(id).await, Err(PoolError::UnknownVolume { volume: volume(id) }));
        cluster.create_volume(id, Some(spec)).await;
        assert_eq!(peers_of(id).await.unwrap().len(), expected);
    }
}

/// Adds or deletes blocks on a node until `free` slots are free.
fn set_free_blocks(cluster: &Cluster, node: usize, free: u64) {
    let store = &cluster.nodes[node].store;
    let used = store.geometry().capacity_blocks - free;
    for index in 1..=store.geometry().capacity_blocks {
        let block = block(10_000 + index);
        if index <= used {
            store.put(block, b"x").unwrap();
        } else {
            store.delete(block).unwrap();
        }
    }
}

fn is_full(pool: &impl BlockPool) -> bool {
    pool.space(volume(1)).free == 0
}

#[tokio::test]
async fn a_pool_is_full_while_too_few_peers_have_room() {
    // The reserve of each peer is ten blocks.
    let mut cluster = with_capacity(3, 3, 2, 40).await;
    let pool = cluster.pool.clone();
    assert!(!is_full(&pool), "the usage is not known yet");
    for _ in 0..2 {
        set_free_blocks(&cluster, 0, 10);
        let has_said = |number, free| {
            pool.peers().usage(peer(number)).is_some_and(|usage| usage.free_blocks() == free)
        };
        eventually("a peer has no room", || has_said(1, 10)).await;
        assert!(!is_full(&pool));
        set_free_blocks(&cluster, 1, 3);
        eventually("the pool is full", || is_full(&pool)).await;
        // Existing writers can still place blocks in the reserves.
        assert!(pool.current_placement(volume(1)).await.unwrap().excluded.is_empty());
        set_free_blocks(&cluster, 1, 11);
        eventually("the pool is not full", || !is_full(&pool)).await;
        set_free_blocks(&cluster, 0, 40);
    }
    // Two peers of three are up, and one has room.
    set_free_blocks(&cluster, 0, 10);
    eventually("a peer has no room", || pool.peers().usage(peer(1)).unwrap().is_full()).await;
    assert!(!is_full(&pool));
    cluster.nodes[2].kill().await;
    eventually("the pool is full", || is_full(&pool)).await;
    assert_eq!(pool.peers().usage(peer(3)), None);
}

#[tokio::test]
async fn peers_without_reserve_get_no_new_blocks_until_they_have_some() {
    let cluster = with_capacity(3, 3, 2, 40).await;
    let pool = &cluster.pool;
    pool.current_placement(volume(1)).await.unwrap();
    let says = async |free: u64| {
        let usage = || pool.peers().usage(peer(1)).map(|usage| usage.free_blocks());
        eventually("the peer has reported its usage", || usage() == Some(free)).await;
    };
    for index in 1..=2 {
        set_free_blocks(&cluster, 0, 2);
        says(2).await;
        assert_eq!(pool.current_placement(volume(1)).await.unwrap().excluded, [peer(1)]);
        set_free_blocks(&cluster, 0, 0);
        says(0).await;
        // The error is returned at once.
        let began = tokio::time::Instant::now();
        let append = Append { block: block(index), ..append(1, 0, b"x", true) };
        let cut_off = pool.append(vec![peer(1), peer(2)], append).await;
        assert_eq!(cut_off, Err(ReplicationError::Lost { failed: vec![peer(1)] }));
        assert!(began.elapsed() < std::time::Duration::from_secs(3));
        set_free_blocks(&cluster, 0, 3);
        let mut look = tokio::time::interval(std::time::Duration::from_millis(20));
        let begins_again = async {
            while !pool.current_placement(volume(1)).await.unwrap().excluded.is_empty() {
                look.tick().await;
            }
        };
        let within = std::time::Duration::from_secs(5);
        tokio::time::timeout(within, begins_again).await.expect("it gets blocks again");
    }
}

#[tokio::test]
async fn a_volume_with_more_copies_than_the_ring_loses_none_to_the_limits_of_the_ring() {
    let cluster = with_capacity(3, 3, 2, 40).await;
    let pool = &cluster.pool;
    pool.current_placement(volume(1)).await.unwrap();
    set_free_blocks(&cluster, 0, 2);
    eventually("the peer has reported its usage", || {
        pool.peers().usage(peer(1)).is_some_and(|usage| usage.free_blocks() == 2)
    })
    .await;
    cluster.create_volume(2, Some("crc,rep=3")).await;
    let excluded = async |id| pool.current_placement(volume(id)).await.unwrap().excluded;
    assert_eq!(excluded(1).await, [peer(1)], "two copies have room elsewhere");
    assert_eq!(excluded(2).await, []);
    assert!(!is_full(pool) && pool.space(volume(2)).free == 0);
}
