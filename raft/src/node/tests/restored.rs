//! A member whose disk was restored from an older copy.

use std::path::Path;

use super::*;

/// A copy of the folder of a stopped member.
pub(super) fn copy(dir: &TempDir) -> Arc<TempDir> {
    fn copy_all(from: &Path, to: &Path) {
        for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
            let to = to.join(entry.file_name());
            if entry.file_type().unwrap().is_dir() {
                std::fs::create_dir(&to).unwrap();
                copy_all(&entry.path(), &to);
            } else {
                std::fs::copy(entry.path(), to).unwrap();
            }
        }
    }
    let copy = TempDir::new().unwrap();
    copy_all(dir.path(), copy.path());
    Arc::new(copy)
}

/// Three voters that have ten entries more than `older`, a copy of the third one's folder. That one is
/// stopped; the first one leads, and has its address.
async fn with_older_copy(snapshot_after: u64) -> ([Member; 2], Arc<TempDir>, String) {
    let [first, second, third] = three(snapshot_after).await;
    for line in 0..10 {
        first.write(&format!("old {line}")).await.unwrap();
    }
    let last = first.node.status().last_log;
    third.until("the first entries", |now| now.last_log == last).await;
    let (dir, address) = third.stop().await;
    let older = copy(&dir);
    let third = Member::start_in(Start::Open, snapshot_after, dir, &address).await.unwrap();
    for line in 0..10 {
        first.write(&format!("new {line}")).await.unwrap();
    }
    let last = first.node.status().last_log;
    first.until("all have confirmed", |now| now.members.iter().all(|it| it.matched == last)).await;
    third.stop().await;
    ([first, second], older, address)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_gets_everything_again_and_then_counts_as_before() {
    // With and without a snapshot.
    for snapshot_after in [1000, 8] {
        let ([first, second], older, address) = with_older_copy(snapshot_after).await;
        let third = Member::start_in(Start::Open, snapshot_after, older, &address).await.unwrap();
        let last = first.node.status().last_log;
        third.until("all entries", |now| now.applied >= last).await;
        assert_eq!(third.list.lines(), first.list.lines());
        assert!(!third.node.log.lacks_lost());

        // It is needed for a majority now, also for that of a new leader.
        second.stop().await;
        first.write("with the third").await.unwrap();
        first.node.transfer_leader(Some(3)).await.unwrap();
        third.wait_for_leadership().await;
        third.write("led by the third").await.unwrap();
        first.stop().await;
        third.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_does_not_vote_while_another_voter_may_know_of_a_newer_vote() {
    let ([first, second], older, address) = with_older_copy(1000).await;
    let (dir, second_address) = second.stop().await;
    let third = Member::start_in(Start::Open, 1000, older, &address).await.unwrap();
    let told = async {
        while !third.node.log.lacks_lost() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, told).await.expect("the leader tells it");
    let candidate = crate::config::LeaderId { term: 1000, node_id: 2 };
    let vote = network(CLUSTER).link(3, &address).vote(candidate, None, TIMEOUT).await;
    assert_eq!(vote, None);
    // A restart changes nothing.
    let (older, _) = third.stop().await;
    let third = Member::start_in(Start::Open, 1000, older, &address).await.unwrap();
    assert!(third.node.log.lacks_lost());
    let alone = first.node.write("alone", Duration::from_secs(1)).await;
    assert!(matches!(alone, Err(WriteError::Unknown | WriteError::NotLeader { .. })), "{alone:?}");

    let second = Member::start_in(Start::Open, 1000, dir, &second_address).await.unwrap();
    let wanted = "all lines";
    third.until(wanted, |_| third.list.lines().iter().any(|line| line == "new 9")).await;
    let found = third.until("a vote", |_| !third.node.log.lacks_lost()).await;
    assert_eq!(found.members.len(), 3);
    for member in [first, second, third] {
        member.stop().await;
    }
}
