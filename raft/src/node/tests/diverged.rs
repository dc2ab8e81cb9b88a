//! Members that differ from the majority.

use super::restored::copy;
use super::*;
use crate::config::Vote;
use crate::node::forks::follow;
use crate::{Divergence, Failure};

type Stopped = (Arc<TempDir>, String);

async fn open((dir, address): Stopped, snapshot_after: u64) -> Member {
    Member::start_in(Start::Open, snapshot_after, dir, &address).await.unwrap()
}

async fn stop_all(members: [Member; 3]) -> Vec<Stopped> {
    futures::future::join_all(members.map(Member::stop)).await
}

/// Writes `count` lines, and waits until all `members` have applied them.
async fn write(members: &[&Member], name: &str, count: usize) {
    let leader = wait_for_leader(members).await;
    for line in 0..count {
        leader.write(&format!("{name} {line}")).await.unwrap();
    }
    for member in members {
        member.node.linearize(TIMEOUT).await.unwrap();
    }
}

/// Waits until the member stops for this reason, and restarts it.
async fn restart(member: Member, expected: Divergence, snapshot_after: u64) -> Member {
    let failure = tokio::time::timeout(TIMEOUT, member.node.failed()).await.expect("it stops");
    assert!(matches!(failure, Failure::Diverged(found) if found == expected), "{failure:?}");
    let stopped = member.stop().await;
    let options = options(&stopped.0, "", snapshot_after);
    let stored = || RaftNode::peek(&*options.storage, &options.dir).unwrap().unwrap().divergence;
    assert_eq!(stored(), Some(expected));
    let member = open(stopped, snapshot_after).await;
    assert_eq!(stored(), None);
    member.node.linearize(TIMEOUT).await.unwrap();
    member
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_from_a_later_backup_gets_the_history_of_the_majority() {
    // The other history is longer or shorter, and in a snapshot or not.
    for (lost, new, snapshot_after) in [(20, 2, 1000), (2, 20, 1000), (30, 2, 8)] {
        let members = three(snapshot_after).await;
        write(&members.each_ref(), "old", 3).await;
        let stopped = stop_all(members).await;
        let older = [0, 1].map(|at| (copy(&stopped[at].0), stopped[at].1.clone()));
        let started = stopped.into_iter().map(|it| open(it, snapshot_after));
        let members: [Member; 3] =
            futures::future::join_all(started).await.try_into().ok().unwrap();
        write(&members.each_ref(), "lost", lost).await;
        let later = stop_all(members).await.pop().unwrap();

        let [first, second] = older.map(|it| open(it, snapshot_after));
        let (first, second) = (first.await, second.await);
        write(&[&first, &second], "new", new).await;
        let third = open(later, snapshot_after).await;
        assert!(third.node.linearize(Duration::from_millis(100)).await.is_err());
        let third = restart(third, Divergence::History, snapshot_after).await;
        assert_eq!(third.list.lines().len(), 3 + new);
        assert_eq!(third.list.lines(), first.list.lines());
        stop_all([first, second, third]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_another_state_stops_and_gets_that_of_the_majority() {
    let [first, second, third] = three(1000).await;
    write(&[&first, &second, &third], "line", 10).await;
    first.node.transfer_leader(Some(2)).await.unwrap();
    second.wait_for_leadership().await;
    first.list.0.lock().unwrap()[7] = "wrong".to_owned();
    // It may have been found out before it leads.
    drop(second.node.transfer_leader(Some(1)).await);
    let first = restart(first, Divergence::State, 1000).await;
    write(&[&first, &second, &third], "more", 1).await;
    assert_eq!(first.list.lines(), second.list.lines());
    stop_all([first, second, third]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_nothing_is_discarded_and_the_leader_names_both() {
    let [first, second, third] = three(1000).await;
    write(&[&first, &second, &third], "line", 1).await;
    let third = third.stop().await;
    second.list.0.lock().unwrap()[0] = "wrong".to_owned();
    first.node.transfer_leader(Some(2)).await.unwrap();
    let mut undecided = second.node.undecided.clone();
    let named = tokio::time::timeout(TIMEOUT, undecided.wait_for(|nodes| *nodes == [1, 2])).await;
    assert!(named.is_ok(), "{:?}", second.node.undecided());
    drop(named);
    let third = open(third, 1000).await;
    let second = restart(second, Divergence::State, 1000).await;
    assert_eq!(second.list.lines(), ["line 0"]);
    stop_all([first, second, third]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_does_not_elect_itself_while_it_gets_the_log_again() {
    let first = Member::start(Start::Bootstrap, 10_000).await.unwrap();
    // For many appends it is the only voter.
    let lines = (0..3000).map(async |line| first.write(&line.to_string()).await.unwrap());
    futures::future::join_all(lines).await;
    let second = Member::start(Start::Join(2), 10_000).await.unwrap();
    first.node.add_learner(2, &second.address).await.unwrap();
    first.node.set_voters([2].into()).await.unwrap();
    second.node.linearize(TIMEOUT).await.unwrap();
    first.node.transfer_leader(Some(2)).await.ok();
    second.wait_for_leadership().await;
    first.node.linearize(TIMEOUT).await.unwrap();
    let term = second.node.status().term;
    first.node.log.set_diverged(crate::wire::proto::Divergence { end: None }).await.unwrap();
    let first = restart(first, Divergence::State, 10_000).await;
    assert_eq!((first.node.status().term, first.list.lines().len()), (term, 3000));
    first.stop().await;
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_from_before_the_others_voted_yields_to_them() {
    let first = Member::start(Start::Bootstrap, 1000).await.unwrap();
    let second = Member::start(Start::Join(2), 1000).await.unwrap();
    let third = Member::start(Start::Join(3), 1000).await.unwrap();
    first.node.add_learner(2, &second.address).await.unwrap();
    first.node.add_learner(3, &third.address).await.unwrap();
    let stopped = first.stop().await;
    let older = (copy(&stopped.0), stopped.1.clone());
    let first = open(stopped, 1000).await;
    first.wait_for_leadership().await;
    first.node.set_voters([1, 2, 3].into()).await.unwrap();
    write(&[&first, &second, &third], "line", 3).await;
    let others = stop_all([first, second, third]).await.split_off(1);

    // It elects itself, and has a majority of the voters that it knows.
    let first = open(older, 1000).await;
    write(&[&first], "alone", 1).await;
    let [second, third] = [0, 1].map(|at| open(others[at].clone(), 1000));
    let (second, third) = (second.await, third.await);
    let first = restart(first, Divergence::History, 1000).await;
    assert_eq!(first.list.lines(), ["line 0", "line 1", "line 2"]);
    assert_eq!(first.list.lines(), second.list.lines());
    stop_all([first, second, third]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_steps_down_only_for_the_leader_of_another_history_that_was_elected() {
    let first = Member::start(Start::Bootstrap, 1000).await.unwrap();
    first.write("a").await.unwrap();
    let term = first.node.status().term;
    for vote in [Vote::new(term + 5, 2), Vote::new_committed(term + 5, 1)] {
        follow(&first.node.raft, vote).await;
        first.write("b").await.unwrap();
        assert_eq!(first.node.status().term, term);
    }
    follow(&first.node.raft, Vote::new_committed(term + 5, 2)).await;
    first.until("a later term", |status| status.term >= term + 5).await;
    first.stop().await;
}
