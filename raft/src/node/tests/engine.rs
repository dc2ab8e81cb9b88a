//! Behaviour of openraft that a node has to avoid.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::BasicNode;
use openraft::storage::RaftLogReader;

use super::{Member, Start};
use crate::config::{Membership, Payload};
use crate::metrics::Watcher;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_node_does_not_spin() {
    let first = Member::start(Start::Bootstrap, 1000).await.unwrap();
    let mut metrics = Watcher::of(&first.node.raft);
    let many = async {
        for _ in 0..200 {
            metrics.read_next(|_| ()).await.unwrap();
        }
    };
    let ended = tokio::time::timeout(Duration::from_secs(1), many).await;
    assert!(ended.is_err(), "there are only 20 heartbeats in that time");
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_on_top_of_an_incomplete_one_has_at_most_two_sets_of_voters() {
    let first = Member::start(Start::Bootstrap, 1000).await.unwrap();
    let mut nodes = BTreeMap::from([(1, BasicNode::new(&first.address))]);
    let mut others = Vec::new();
    for node in 2..=4 {
        let other = Member::start(Start::Join(node), 1000).await.unwrap();
        first.node.add_learner(node, &other.address).await.unwrap();
        nodes.insert(node, BasicNode::new(&other.address));
        others.push(other);
    }
    let joint = Membership::new(vec![[1].into(), [1, 2].into()], nodes).unwrap();
    first.node.raft.append_membership(joint, Payload::Blank, []).await.unwrap();
    first.until("a joint membership", |now| now.joint && now.membership_committed).await;
    first.node.set_voters([1, 3, 4].into()).await.unwrap();

    let entries = first.node.log.clone().try_get_log_entries(0..).await.unwrap();
    let sets = entries.iter().filter_map(|entry| match &entry.payload {
        Payload::Membership(membership) => Some(membership.get_joint_config().len()),
        _ => None,
    });
    assert_eq!(sets.max(), Some(2));
    assert!(first.node.metrics().membership_config.voter_ids().eq([1, 3, 4]));
    for member in others.into_iter().chain([first]) {
        member.stop().await;
    }
}
