//! The leader's side of an append connection against a scripted follower, with a paused clock.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::pending;
use openraft::network::RPCOption;
use openraft::raft::VoteRequest;
use openraft::{RaftNetworkV2, Snapshot};
use proto::response::{Done, Partial};
use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;
use torus_dial::{Dial, Socket};

use super::super::connection::MAGIC;
use super::super::link::Network;
use super::*;
use crate::config::{Entry, LeaderId, Payload, Vote};
use crate::identity::Identity;
use crate::snapshot::SnapshotFile;
use crate::storage::Blocking;

const BASE_TIMEOUT: Duration = Duration::from_millis(200);
const LEADER: LeaderId = LeaderId { term: 1, node_id: 1 };

/// A leader's link and the follower's ends of its connections.
struct Pair {
    link: Link,
    accepted: mpsc::UnboundedReceiver<Box<dyn Socket>>,
    /// Each connection attempt takes a permit, and waits for it.
    permits: Arc<Semaphore>,
}

impl Pair {
    fn new() -> Self {
        Self::with_connections(Semaphore::MAX_PERMITS)
    }

    /// The first `count` connections are made at once; the next one waits for a permit.
    fn with_connections(count: usize) -> Self {
        let (accept, accepted) = mpsc::unbounded_channel();
        let permits = Arc::new(Semaphore::new(count));
        let gate = Arc::clone(&permits);
        let dial = Dial::by(move |_| {
            let (accept, gate) = (accept.clone(), Arc::clone(&gate));
            async move {
                gate.acquire().await.unwrap().forget();
                let (here, there) = tokio::io::duplex(1 << 16);
                accept.send(Box::new(there) as Box<dyn Socket>).unwrap();
                Ok(Box::new(here) as Box<dyn Socket>)
            }
            .boxed()
        });
        let network = Network::new(Identity::first([7; 16], 1), dial, Blocking::Threads);
        Self { link: network.link(2, "there:1"), accepted, permits }
    }
}

/// The follower's end of the next connection.
async fn accept(accepted: &mut mpsc::UnboundedReceiver<Box<dyn Socket>>) -> Connection {
    let mut socket = accepted.recv().await.unwrap();
    let mut magic = [0; MAGIC.len()];
    socket.read_exact(&mut magic).await.unwrap();
    assert_eq!(magic, MAGIC);
    Connection::new(socket)
}

fn id(index: u64) -> LogId {
    LogId::new(LEADER, index)
}

/// The entries `previous + 1 ..= last`, committed up to `committed`.
fn request(previous: u64, last: u64, committed: u64) -> Request {
    let entry = |index| Entry { log_id: id(index), payload: Payload::Blank };
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(id(previous)),
        entries: (previous + 1..=last).map(entry).collect(),
        leader_commit: Some(id(committed)),
    }
}

async fn received(connection: &mut Connection) -> (usize, u64) {
    let request: proto::Request = connection.receive().await.unwrap().unwrap();
    let Some(Call::Append(append)) = request.call else { panic!("{request:?}") };
    (append.entries.len(), append.committed.unwrap().index)
}

async fn respond(connection: &mut Connection, outcome: Outcome) {
    connection.send(&proto::Response { outcome: Some(outcome) }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn entries_wait_for_the_previous_response_and_a_commit_index_for_entries() {
    let Pair { mut link, mut accepted, .. } = Pair::new();
    let (give, input) = mpsc::unbounded_channel();
    let leader = async {
        let mut results = Box::pin(link.appends(UnboundedReceiverStream::new(input), BASE_TIMEOUT));
        let mut matched = Vec::new();
        while let Some(result) = results.next().await {
            matched.push(result.unwrap().unwrap().unwrap().index);
        }
        matched
    };
    let follower = async {
        give.send(request(0, 2, 0)).unwrap();
        give.send(request(2, 5, 0)).unwrap();
        let mut connection = accept(&mut accepted).await;
        assert_eq!(received(&mut connection).await, (2, 0));
        // Nothing else is sent before the response.
        let early = tokio::time::timeout(BASE_TIMEOUT * 2, received(&mut connection)).await;
        assert!(early.is_err(), "{early:?}");
        respond(&mut connection, Outcome::Done(Done {})).await;
        assert_eq!(received(&mut connection).await, (3, 0));
        respond(&mut connection, Outcome::Done(Done {})).await;
        // The commit index is sent with entries that follow at once,
        give.send(request(5, 5, 5)).unwrap();
        give.send(request(5, 6, 5)).unwrap();
        assert_eq!(received(&mut connection).await, (1, 5));
        respond(&mut connection, Outcome::Done(Done {})).await;
        // alone if there are none,
        let asked = Instant::now();
        give.send(request(6, 6, 6)).unwrap();
        assert_eq!(received(&mut connection).await, (0, 6));
        assert!(
            asked.elapsed() >= COMMIT_DELAY && asked.elapsed() < COMMIT_DELAY * 4,
            "{:?}",
            asked.elapsed()
        );
        // and then delays no entries.
        give.send(request(6, 7, 6)).unwrap();
        assert_eq!(received(&mut connection).await, (1, 6));
        respond(&mut connection, Outcome::Done(Done {})).await;
        respond(&mut connection, Outcome::Done(Done {})).await;
        // At the end of the stream, a delayed request is sent at once.
        give.send(request(7, 7, 7)).unwrap();
        drop(give);
        assert_eq!(received(&mut connection).await, (0, 7));
        respond(&mut connection, Outcome::Done(Done {})).await;
        connection
    };
    let (matched, connection) = tokio::join!(leader, follower);
    assert_eq!(matched, [2, 5, 6, 6, 7, 7]);
    // The connection is reused until the follower closes it.
    let reuse = |connection: Connection| async move {
        let mut connection = connection;
        assert_eq!(received(&mut connection).await, (0, 7));
        respond(&mut connection, Outcome::Done(Done {})).await;
    };
    let (result, ()) = tokio::join!(link.append(request(7, 7, 7), BASE_TIMEOUT), reuse(connection));
    assert_eq!(result.unwrap(), Ok(Some(id(7))));
    let results = async { reuse(accept(&mut accepted).await).await };
    let (result, ()) = tokio::join!(link.append(request(7, 7, 7), BASE_TIMEOUT), results);
    assert_eq!(result.unwrap(), Ok(Some(id(7))));
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_append_ends_the_stream() {
    let partial = Outcome::Partial(Partial { matched: Some(id(1).into()) });
    let refusal = proto::Refusal { reason: 0, text: "full".to_owned() };
    for (outcome, wanted) in [
        (
            Some(partial),
            "Some(Ok(Ok(Some(LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index: 1 }))))",
        ),
        (Some(Outcome::Refusal(refusal)), "full"),
        // No response in time.
        (None, "Timeout"),
    ] {
        let Pair { mut link, mut accepted, .. } = Pair::new();
        let input = stream::iter([request(0, 2, 0), request(2, 3, 0)]);
        let leader = async {
            let mut results = Box::pin(link.appends(input, BASE_TIMEOUT));
            let first = format!("{:?}", results.next().await);
            assert!(first.contains(wanted), "{first}");
            let second = results.next().await;
            assert!(second.is_none(), "{second:?}");
        };
        let is_answered = outcome.is_some();
        let follower = async {
            let mut connection = accept(&mut accepted).await;
            assert_eq!(received(&mut connection).await, (2, 0));
            if let Some(outcome) = outcome {
                respond(&mut connection, outcome).await;
            }
            connection
        };
        let ((), mut connection) = tokio::join!(leader, follower);
        // A late response would be taken for the response to another request.
        assert_eq!(link.connection.is_some(), is_answered);
        if !is_answered {
            assert_eq!(connection.receive::<proto::Request>().await.unwrap(), None);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_vote_for_the_leader_itself_deposes_it() {
    let Pair { mut link, mut accepted, .. } = Pair::new();
    let follower = async {
        let mut connection = accept(&mut accepted).await;
        received(&mut connection).await;
        respond(&mut connection, Outcome::Vote(Vote::new(9, 1).into())).await;
        connection
    };
    let (result, _connection) = tokio::join!(link.append(request(4, 5, 0), BASE_TIMEOUT), follower);
    let Ok(Err(AppendError::HigherVote(vote))) = result else { panic!("{result:?}") };
    assert_eq!(vote, Vote::new(10, 2));
}

#[tokio::test(start_paused = true)]
async fn the_answer_to_a_snapshot_deposes_it_too() {
    let own = Vote::new_committed(1, 1);
    for (answer, expected) in [(own, own), (Vote::new(9, 1), Vote::new(10, 2))] {
        let Pair { mut link, mut accepted, .. } = Pair::new();
        let follower = async {
            let mut connection = accept(&mut accepted).await;
            connection.receive::<proto::Request>().await.unwrap();
            respond(&mut connection, Outcome::Done(Done {})).await;
            respond(&mut connection, Outcome::Vote(answer.into())).await;
            connection
        };
        let empty = SnapshotFile { file: tempfile::tempfile().unwrap(), temp: None };
        let snapshot = Snapshot { meta: Default::default(), snapshot: empty };
        let sent = link.full_snapshot(own, snapshot, pending(), RPCOption::new(BASE_TIMEOUT));
        assert_eq!(tokio::join!(sent, follower).0.unwrap().vote, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_vote_request_says_whether_it_is_for_a_transfer() {
    for from in [None, Some(Vote::new_committed(1, 3))] {
        let Pair { mut link, mut accepted, .. } = Pair::new();
        let request = VoteRequest {
            vote: Vote::new(2, 1),
            last_log_id: None,
            leadership_transfer_from: from,
        };
        let voter = async { accept(&mut accepted).await.receive::<proto::Request>().await };
        let asked = RaftNetworkV2::vote(&mut link, request, RPCOption::new(BASE_TIMEOUT));
        let call = tokio::join!(asked, voter).1.unwrap().unwrap().call;
        let Some(Call::Vote(sent)) = call else { panic!("{call:?}") };
        assert_eq!(sent.leadership_transfer, from.is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_or_idle_connection_is_not_reused() {
    let Pair { mut link, mut accepted, .. } = Pair::new();
    // openraft may drop a stream while a response is pending.
    let request_in_flight = async {
        let mut results = Box::pin(link.appends(stream::iter([request(0, 1, 0)]), BASE_TIMEOUT));
        let early = tokio::time::timeout(BASE_TIMEOUT / 2, results.next()).await;
        assert!(early.is_err(), "{early:?}");
    };
    let (mut first, ()) = tokio::join!(accept(&mut accepted), request_in_flight);
    assert_eq!(received(&mut first).await, (1, 0));
    assert_eq!(first.receive::<proto::Request>().await.unwrap(), None);

    let conflict = Outcome::Conflict(proto::response::Conflict {});
    let mut connection = None;
    for (idle, outcome) in [(0, conflict), (29, Outcome::Vote(Vote::new(9, 2).into()))] {
        tokio::time::advance(Duration::from_secs(idle)).await;
        let follower = async {
            let mut used = match connection.take() {
                Some(connection) => connection,
                None => accept(&mut accepted).await,
            };
            assert_eq!(received(&mut used).await, (1, 0));
            respond(&mut used, outcome.clone()).await;
            used
        };
        let (result, used) = tokio::join!(link.append(request(4, 5, 0), BASE_TIMEOUT), follower);
        match (&outcome, result.unwrap()) {
            (Outcome::Conflict(_), Err(AppendError::Conflict { log_id, .. })) => {
                assert_eq!(log_id, id(4))
            }
            (Outcome::Vote(_), Err(AppendError::HigherVote(vote))) => {
                assert_eq!(vote, Vote::new(9, 2));
            }
            other => panic!("{other:?}"),
        }
        connection = Some(used);
    }
    tokio::time::advance(Duration::from_secs(31)).await;
    let follower = async {
        let mut connection = accept(&mut accepted).await;
        assert_eq!(received(&mut connection).await, (1, 0));
        respond(&mut connection, Outcome::Done(Done {})).await;
    };
    let (result, ()) = tokio::join!(link.append(request(4, 5, 0), BASE_TIMEOUT), follower);
    assert_eq!(result.unwrap(), Ok(Some(id(5))));
}

#[tokio::test(start_paused = true)]
async fn a_slow_connection_attempt_serves_the_next_request() {
    let Pair { mut link, mut accepted, permits } = Pair::with_connections(0);
    let late = link.append(request(4, 4, 4), BASE_TIMEOUT).await;
    assert!(matches!(late, Err(RpcError::Timeout(_))), "{late:?}");
    permits.add_permits(1);
    let follower = async {
        let mut connection = accept(&mut accepted).await;
        assert_eq!(received(&mut connection).await, (0, 4));
        respond(&mut connection, Outcome::Done(Done {})).await;
    };
    let (result, ()) = tokio::join!(link.append(request(4, 4, 4), BASE_TIMEOUT), follower);
    assert_eq!(result.unwrap(), Ok(Some(id(4))));
}

#[tokio::test(start_paused = true)]
async fn only_a_connected_learner_is_spared_heartbeats() {
    let Pair { mut link, .. } = Pair::new();
    let (here, there) = tokio::io::duplex(64);
    link.connection = Some(Connection::new(Box::new(here)));
    link.network.learners().insert(2);
    assert!(!link.skips_heartbeat(), "this link is for entries");
    link.last_heartbeat = Some(Instant::now());
    let mut sent = 0;
    for _ in 0..30 {
        tokio::time::advance(Duration::from_millis(100)).await;
        sent += u32::from(!link.skips_heartbeat());
    }
    assert_eq!(sent, 3);
    link.network.learners().clear();
    assert!(!link.skips_heartbeat(), "it votes");
    link.network.learners().insert(2);
    drop(there);
    assert!(!link.skips_heartbeat(), "it was restarted");
}
