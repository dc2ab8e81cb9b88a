//! A peer never calls a count complete that a change has outdated.

use super::*;
use crate::StoreService;

/// Three peers with a copy of each block. The first one rebalances, and has counted five blocks.
async fn start() -> (Cluster, Daemon) {
    let cluster = Cluster::start(3, 3, 3).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 5).await;
    let daemon = start_daemon(&cluster, &cluster.nodes[0]);
    let service = cluster.nodes[0].server.service();
    let is_counted = || service.progress().redundancy.blocks[2] > 0 && is_settled(service);
    eventually("the blocks are counted", is_counted).await;
    (cluster, daemon)
}

fn is_settled(service: &StoreService) -> bool {
    let status = *service.progress();
    (status.unchecked_blocks, status.blocks_to_move, status.redundancy.incomplete) == (0, 0, 0)
}

#[tokio::test]
async fn blocks_of_a_log_without_a_peer_are_not_called_complete() {
    let (cluster, _daemon) = start().await;
    for index in 6..=20 {
        let peers = vec![peer(1), peer(2)];
        cluster.pool.put(peers, block(index), Epoch(1), content(index)).await.unwrap();
    }
    let _second = start_daemon(&cluster, &cluster.nodes[1]);
    let service = cluster.nodes[0].server.service();
    open_window(&cluster, 2, &[peer(3)]).await;
    eventually("all blocks are unchecked", || service.progress().unchecked_blocks == 20).await;
    wait_until_balanced(&cluster, 20).await;
    eventually("they are counted again", || is_settled(service)).await;
}

#[tokio::test]
async fn blocks_are_unchecked_as_soon_as_a_peer_is_down() {
    let (mut cluster, _daemon) = start().await;
    cluster.nodes[2].kill().await;
    let service = cluster.nodes[0].server.service();
    eventually("all blocks are unchecked", || service.progress().unchecked_blocks == 5).await;
}

#[tokio::test]
async fn the_end_of_a_log_is_nothing_to_move_after_a_restart() {
    let (mut cluster, daemon) = start().await;
    let (data, all) = (content(6).into(), vec![peer(1), peer(2), peer(3)]);
    let append =
        Append { block: block(6), epoch: Epoch(1), offset: 0, data, sync: true, past_cache: false };
    cluster.pool.append(all, append).await.unwrap();
    drop(daemon);
    cluster.nodes[0].kill().await;
    cluster.nodes[0].restart().await;
    assert_eq!(cluster.nodes[0].store.state(block(6)), Some(BlockState::Unsettled));
    let _daemon = start_daemon(&cluster, &cluster.nodes[0]);
    let service = cluster.nodes[0].server.service();
    let is_counted = || service.progress().redundancy.blocks[2] > 0 && is_settled(service);
    eventually("the blocks are counted", is_counted).await;
}

#[tokio::test]
async fn a_peer_that_goes_down_without_losing_a_session_is_followed_by_a_count() {
    let (mut cluster, _daemon) = start().await;
    cluster.nodes[2].kill().await;
    let service = cluster.nodes[0].server.service();
    let is_counted = || {
        let status = *service.progress();
        status.unchecked_blocks == 0 && status.redundancy.incomplete > 0
    };
    eventually("the blocks are counted without the peer", is_counted).await;
}

#[tokio::test]
async fn a_count_holds_for_later_revisions_that_change_no_place() {
    let (cluster, _daemon) = start().await;
    let open = Command::OpenSession { owner: "test".to_owned(), ttl_ms: 60_000, origin: None };
    let revision = cluster.metadata.execute(open).await.unwrap().revision;
    let service = cluster.nodes[0].server.service();
    eventually("the count is confirmed", || service.progress().counted_revision >= Some(revision))
        .await;
}
