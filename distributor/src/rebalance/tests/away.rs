//! A peer loses its places in the ring and gets them back.

use super::*;

#[tokio::test]
async fn a_peer_that_is_away_keeps_its_copies_for_its_return() {
    let cluster = Cluster::start(3, 3, 2).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 20).await;
    let before = holders(&cluster, 20);
    let daemons = start_daemons(&cluster);
    let set_away = async |is_away| {
        let mut ring = cluster.ring().await.ring().clone();
        ring.version.0 += 1;
        ring.members[2].is_away = is_away;
        cluster.metadata.execute(Command::SetRing(ring)).await.unwrap();
    };
    set_away(true).await;
    let moved = || -> u64 {
        cluster.nodes.iter().map(|node| node.server.service().progress().blocks_moved).sum()
    };
    // The others get its blocks, and it drops none although all copies are in place.
    let others_have_all = || {
        holders(&cluster, 20)
            .values()
            .all(|peers| [1, 2].iter().all(|it| peers.contains(&peer(*it))))
    };
    eventually("the others have all blocks", others_have_all).await;
    // A block is counted after it has arrived.
    let lacking = before.values().filter(|peers| peers.contains(&peer(3))).count();
    eventually("all copies are counted", || moved() >= lacking as u64).await;
    daemons[2].rebalancer.trigger();
    let is_idle = || {
        cluster.nodes.iter().all(|node| {
            let progress = *node.server.service().progress();
            (progress.unchecked_blocks, progress.blocks_to_move) == (0, 0)
        })
    };
    eventually("nobody has anything to do", is_idle).await;
    let kept = |holders: &BTreeMap<u64, BTreeSet<PeerId>>| -> Vec<bool> {
        holders.values().map(|peers| peers.contains(&peer(3))).collect()
    };
    assert_eq!(kept(&holders(&cluster, 20)), kept(&before));
    let copied = moved();
    set_away(false).await;
    wait_until_balanced(&cluster, 20).await;
    assert_eq!((holders(&cluster, 20), moved()), (before, copied));
}
