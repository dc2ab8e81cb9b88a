//! How much a pass asks of other peers.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::counting::Counting;
use super::*;

/// What a block lacks on its second peer. A late copy arrives after the first question.
#[derive(Clone, Copy, PartialEq)]
enum Lack {
    Copy,
    LateCopy,
    /// The peer gets no seal from the pass either.
    Seal,
}

async fn hundred_blocks() -> Cluster {
    let cluster = Cluster::start(2, 2, 2).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 100).await;
    cluster
}

/// Takes something from one block, and starts the passes of the first peer. The first two copies that it sends get lost.
async fn start(cluster: &Cluster, lack: Lack) -> (Arc<Counting>, Rebalancer) {
    let store = Arc::clone(&cluster.nodes[1].store);
    let Some(torus_blockstore::BlockState::Sealed(seal)) = store.state(block(7)) else { panic!() };
    let mut content = vec![0; seal.length as usize];
    store.read(block(7), 0, &mut content).unwrap();
    store.delete(block(7)).unwrap();
    if lack == Lack::Seal {
        store.append(block(7), 0, &content).unwrap();
    }
    let meanwhile = move || match lack {
        Lack::Copy | Lack::Seal => {}
        Lack::LateCopy => store.put(block(7), &content).unwrap(),
    };
    let server = &cluster.nodes[0].server;
    let peers = TcpPeers::start(CLUSTER, BLOCK_SIZE, Some(server.clone()), cluster.view.peers());
    eventually("the other peer is up", || peers.is_up(peer(2))).await;
    let [questions, sent] = [0, 0].map(AtomicUsize::new);
    let is_delivered = move |request: &Request| match request {
        Request::State(_) if questions.fetch_add(1, Ordering::Relaxed) > 0 => {
            meanwhile();
            true
        }
        Request::Seal { .. } | Request::Put { .. } if lack == Lack::Seal => false,
        Request::Put { .. } => sent.fetch_add(1, Ordering::Relaxed) >= 2,
        _ => true,
    };
    let peers = Arc::new(Counting::new(peers, Arc::default(), is_delivered));
    let rebalancer =
        Rebalancer::start(server, peers.clone(), cluster.metadata.clone(), cluster.view.clone());
    (peers, rebalancer)
}

#[tokio::test]
async fn a_copy_that_arrives_during_a_pass_does_not_count_as_missing() {
    let cluster = hundred_blocks().await;
    let (peers, _rebalancer) = start(&cluster, Lack::LateCopy).await;
    let incomplete = || cluster.nodes[0].server.service().progress().redundancy.incomplete;
    eventually("it is counted again", || {
        peers.asked.load(Ordering::Relaxed) == 102 && incomplete() == 0
    })
    .await;
}

#[tokio::test]
async fn a_missing_seal_counts_only_when_the_writer_is_gone() {
    let cluster = hundred_blocks().await;
    let (session, _) = open_window(&cluster, 2, &[]).await;
    let is_open = |volume: &torus_metadata_core::Volume| (!volume.windows.is_empty()).then_some(());
    cluster.view.wait_for(|known| known.volume(volume(1), is_open).flatten()).await;
    let (_, _rebalancer) = start(&cluster, Lack::Seal).await;
    let count = || cluster.nodes[0].server.service().progress().redundancy;
    eventually("the blocks are counted", || count().blocks[1] > 0).await;
    assert_eq!(count().incomplete, 0);
    cluster.metadata.execute(Command::CloseSession(session)).await.unwrap();
    eventually("the block counts", || count().incomplete == 1).await;
}

#[tokio::test]
async fn only_the_block_that_lacks_a_copy_is_looked_at_again() {
    let cluster = hundred_blocks().await;
    let (peers, _rebalancer) = start(&cluster, Lack::Copy).await;
    wait_until_balanced(&cluster, 100).await;
    let asked = || peers.asked.load(Ordering::Relaxed);
    eventually("three passes of two rounds, and one that confirms", || asked() == 100 + 6).await;
}

#[tokio::test]
async fn moves_that_wait_for_a_low_rate_go_on_when_it_is_raised() {
    let cluster = Cluster::start(2, 1, 1).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 10).await;
    let limit = |rebuild_rate| {
        cluster.metadata.execute(Command::SetHealing(torus_metadata_core::Healing {
            rebuild_rate,
            ..Default::default()
        }))
    };
    limit(Some(1)).await.unwrap();
    let _daemons = start_daemons(&cluster);
    set_ring(&cluster.metadata, 3, 1, [2]).await;

    eventually("the moves have begun", || {
        cluster.nodes[0].server.service().progress().blocks_to_move == 20
    })
    .await;
    limit(None).await.unwrap();
    wait_until_balanced(&cluster, 10).await;
}

/// Two peers with 1,500 blocks of volume 1, which the first has counted.
async fn counted_store() -> (Cluster, Arc<Counting>, Rebalancer) {
    let cluster = Cluster::with_capacity(2, 2, 2, 10_000).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 1500).await;
    let (peers, rebalancer) = start(&cluster, Lack::LateCopy).await;
    let progress = || *cluster.nodes[0].server.service().progress();
    eventually("the blocks are counted", || {
        peers.asked.load(Ordering::Relaxed) >= 1502 && progress().unchecked_blocks == 0
    })
    .await;
    (cluster, peers, rebalancer)
}

#[tokio::test]
async fn a_deletion_asks_nothing_about_other_volumes() {
    let (cluster, peers, _rebalancer) = counted_store().await;
    let (before, dead) = (peers.asked.load(Ordering::Relaxed), block_of(2, 1));
    cluster.create_volume(2, None).await;
    cluster.pool.put(vec![peer(1), peer(2)], dead, Epoch(1), content(1)).await.unwrap();
    delete_volume(&cluster, 2).await;
    eventually("the block is dropped", || !cluster.nodes[0].holds(dead)).await;
    // A log without a peer starts a pass, whose end shows.
    open_window(&cluster, 2, &[peer(2)]).await;
    wait_for_count(&cluster).await;
    assert!(peers.asked.load(Ordering::Relaxed) <= before + 1);
}

#[tokio::test]
async fn writes_during_an_outage_cost_no_count_of_the_other_blocks() {
    let (mut cluster, peers, _rebalancer) = counted_store().await;
    cluster.nodes[1].kill().await;
    let incomplete = || cluster.nodes[0].server.service().progress().redundancy.incomplete;
    eventually("the outage is counted", || incomplete() == 1500).await;
    let before = peers.asked.load(Ordering::Relaxed);
    cluster.pool.put(vec![peer(1)], block(1501), Epoch(1), content(1)).await.unwrap();
    open_window(&cluster, 2, &[peer(2)]).await;
    eventually("the new block is counted", || incomplete() == 1501).await;
    assert_eq!(peers.asked.load(Ordering::Relaxed), before + 1);
}

async fn wait_for_count(cluster: &Cluster) {
    cluster.view.catch_up().await.unwrap();
    let (now, service) = (cluster.view.read().revision(), cluster.nodes[0].server.service());
    eventually("the count is current", || service.progress().counted_revision >= now).await;
}

#[tokio::test]
async fn a_deleted_volume_is_dropped_while_moves_wait() {
    let cluster = Cluster::start(2, 1, 1).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 10).await;
    cluster.create_volume(2, None).await;
    cluster.pool.put(vec![peer(1)], block_of(2, 1), Epoch(1), content(1)).await.unwrap();
    let slow = torus_metadata_core::Healing { rebuild_rate: Some(1), ..Default::default() };
    cluster.metadata.execute(Command::SetHealing(slow)).await.unwrap();
    let _daemons = start_daemons(&cluster);
    set_ring(&cluster.metadata, 3, 1, [2]).await;
    let to_move = || cluster.nodes[0].server.service().progress().blocks_to_move;
    eventually("the moves have begun", || to_move() > 10).await;
    delete_volume(&cluster, 2).await;
    eventually("the block is dropped", || !cluster.nodes[0].holds(block_of(2, 1))).await;
    assert!(to_move() > 10);
}
