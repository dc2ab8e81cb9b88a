//! Blocks in pieces, on daemons: reads with failed peers and damaged pieces, and missed deletions.

use torus_blockstore::{BlockSpec, ErasureCode, PoolError};
use torus_metadata_core::{Coding, Feed, Transaction, Volume, VolumeEdit, VolumeSetting};

use super::*;
use crate::erasure::cut;
use crate::testing::{initialised, noise, register};

const CODE: ErasureCode = ErasureCode::ALL[2];

fn long_content() -> Bytes {
    noise(60_000).into()
}

/// Six peers with the pieces of block 1, which no mark says to be cold. Returns their names and places.
async fn with_pieces() -> (Cluster, Vec<(BlockRef, PeerId)>) {
    let cluster = Cluster::start(6, 6, 3).await;
    cluster.create_volume(1, None).await;
    let settings = vec![VolumeSetting::ColdCode(Some(CODE))];
    cluster.metadata.execute(Command::ChangeVolume { volume: volume(1), settings }).await.unwrap();
    let peers = cluster.ring().await.piece_places(&block(1), &Coding { code: CODE, class: None });
    let places: Vec<_> =
        CODE.pieces().map(|piece| piece.of(block(1))).zip(peers.into_iter().flatten()).collect();
    for ((name, peer), data) in places.iter().zip(cut(CODE, &long_content(), BLOCK_SIZE).unwrap()) {
        cluster.node(*peer).store.put_piece(*name, Seal::of(&long_content()), &data).unwrap();
    }
    (cluster, places)
}

/// Reads ranges that begin a piece, cross pieces, and are not aligned. Returns the peer, and whether they are right.
async fn read(cluster: &Cluster, avoid: Vec<PeerId>) -> Result<(PeerId, bool), PoolError> {
    let ranges = [(0, 10), (16_000, 17_001), (59_999, 1), (77, 100)]
        .map(|(offset, length)| ByteRange { offset, length });
    let expected = ranges.map(|range| {
        long_content().split_off(range.offset as usize).split_to(range.length as usize)
    });
    let (peer, data) = cluster.pool.read(block(1), ranges.to_vec(), avoid).await?;
    Ok((peer, data == expected.concat()))
}

#[tokio::test]
async fn reads_and_recoveries_find_pieces_and_wait_when_too_few_answer() {
    let (mut cluster, places) = with_pieces().await;
    for (_, peer) in &places[..3] {
        assert!(read(&cluster, Vec::new()).await.unwrap().1);
        assert_eq!(
            cluster.pool.fetch(places[5].1, block(1)).await.unwrap().unwrap().1,
            long_content()
        );
        cluster.node_mut(*peer).kill().await;
    }
    assert!(matches!(read(&cluster, Vec::new()).await, Err(PoolError::Unavailable { .. })));
    assert!(matches!(
        cluster.pool.fetch(places[5].1, block(1)).await,
        Err(PoolError::NoReply { .. })
    ));
}

#[tokio::test]
async fn corrupt_pieces_are_read_around_and_repaired_unless_they_are_too_many() {
    let (cluster, places) = with_pieces().await;
    let corrupt = |at: usize| cluster.node(places[at].1).store.corrupt.lock();
    [0, 1, 4].into_iter().for_each(|at| _ = corrupt(at).insert(places[at].0));
    let (peer, is_right) = read(&cluster, Vec::new()).await.unwrap();
    assert!(!is_right);
    let mut avoid = vec![peer];
    while let Ok((peer, is_right)) = read(&cluster, avoid.clone()).await {
        assert!(!is_right && !avoid.contains(&peer));
        avoid.push(peer);
    }
    assert!(matches!(read(&cluster, avoid).await, Err(PoolError::Damaged { .. })));
    corrupt(1).clear();
    assert!(read(&cluster, vec![peer]).await.unwrap().1);
    let _daemons = start_daemons(&cluster);
    eventually("both pieces are repaired", || corrupt(0).is_empty() && corrupt(4).is_empty()).await;
    assert!(read(&cluster, Vec::new()).await.unwrap().1);
}

#[tokio::test]
async fn pieces_that_have_missed_a_deletion_do_not_bring_the_block_back() {
    for informed in [1, 5] {
        let (cluster, places) = with_pieces().await;
        let peers = places[..informed].iter().map(|(_, peer)| *peer).collect();
        cluster.pool.delete(peers, vec![block(1)], Epoch(1)).await.unwrap();
        let _daemons = start_daemons(&cluster);
        eventually("all pieces are gone", || {
            cluster.nodes.iter().all(|node| node.store.used_blocks() == 0)
        })
        .await;
    }
}

#[tokio::test]
async fn a_view_that_has_missed_the_end_of_a_restore_releases_no_copy_of_the_log() {
    let cluster = Cluster::start(6, 6, 3).await;
    cluster.create_volume(1, None).await;
    let (_, epoch) = open_window(&cluster, 2, &[]).await;
    let peers = cluster.ring().await.places(&block(1), &BTreeSet::new(), None);
    cluster.pool.put(peers, block(1), epoch, long_content()).await.unwrap();

    let stale = Arc::new(initialised(3).await);
    for node in &cluster.nodes {
        register(&stale, node).await;
    }
    set_ring(&stale, 2, 3, 1..=6).await;
    let mut loading = Volume::new(volume(1), "disk1".to_owned(), 1 << 20, BlockSpec::default());
    (loading.feed, loading.classes.cold_code) = (Some(Feed::Preparing), Some(CODE));
    let volumes = vec![(volume(1), VolumeEdit::Create(Box::new(loading)))];
    stale
        .execute(Command::Transact(Transaction { volumes, ..Transaction::default() }))
        .await
        .unwrap();
    let view = View::new(stale, Scope::All);
    let daemons: Vec<_> =
        cluster.nodes.iter().map(|node| start_with_view(&cluster, node, view.clone())).collect();

    let services = || cluster.nodes.iter().map(|node| node.server.service());
    eventually("the block is coded", || {
        services().map(|service| service.progress().blocks_moved).sum::<u64>() >= 6
    })
    .await;
    eventually("the passes have ended", || {
        services().all(|service| service.progress().unchecked_blocks == 0)
    })
    .await;
    assert_eq!(holders(&cluster, 1)[&1].len(), 3);
    commit_head(&cluster, epoch, 2).await;
    daemons.iter().for_each(|daemon| daemon.rebalancer.trigger());
    eventually("the copies are released", || holders(&cluster, 1)[&1].is_empty()).await;
}
