//! Invalid requests that a node must reject.

use std::time::Duration;

use bytes::Bytes;
use expect_test::{Expect, expect};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::TcpListenerStream;
use torus_dial::Dial;

use super::connection::{Connection, MAGIC};
use crate::RaftNode;
use crate::identity::Identity;
use crate::machine::{SnapshotWriter, StateMachine};
use crate::options::{Options, Timing};
use crate::wire::proto::request::Call;
use crate::wire::proto::response::Outcome;
use crate::wire::proto::{self, Append, LogId, Request, Snapshot, Vote};

const CLUSTER: [u8; 16] = [7; 16];
const LEADER: Vote = Vote { term: 1, node: 1, committed: true };
const CANDIDATE: Vote = Vote { term: 1, node: 1, committed: false };

struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, _: u64, _: &[u8]) -> crate::Response {
        Box::new(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> {
        Ok(())
    }
}

/// Node 2 of the group, which has joined but received nothing yet.
struct Target {
    node: RaftNode,
    dir: TempDir,
    address: String,
}

impl Target {
    async fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut options = Options::new(dir.path(), &address);
        options.snapshot_size_max = 1000;
        // A lease outlasts every test.
        options.timing = Timing { election_max_ms: 3_600_000, ..options.timing };
        let identity = Identity::first(CLUSTER, 2);
        let node = RaftNode::join(options, identity, Nothing).await.unwrap();
        let transport = node.transport();
        let incoming = TcpListenerStream::new(listener);
        tokio::spawn(async move {
            let others = crate::demux(incoming, move || Some(transport.clone()));
            let mut others = Box::pin(others);
            while others.next().await.is_some() {}
        });
        Self { node, dir, address }
    }

    async fn connection(&self) -> Connection {
        Connection::open(&Dial::default(), &self.address).await.unwrap()
    }

    async fn check(&self, request: Request, expected: Expect) {
        let mut connection = self.connection().await;
        connection.send(&request).await.unwrap();
        expected.assert_eq(&refusal(&mut connection).await);
    }

    async fn append(&self, append: Append, expected: Expect) {
        self.check(request(Call::Append(append)), expected).await;
    }

    /// Sends a snapshot file that the node accepts to receive.
    async fn snapshot(&self, size: u64, data: &'static [u8], expected: Expect) {
        let mut connection = self.connection().await;
        connection.send(&request(snapshot(size))).await.unwrap();
        let accepted = connection.response().await.unwrap().outcome;
        assert!(matches!(accepted, Some(Outcome::Done(_))), "{accepted:?}");
        connection.send(&proto::Chunk { data: Bytes::from_static(data) }).await.unwrap();
        expected.assert_eq(&refusal(&mut connection).await);
    }

    /// Stops the node after checking that it has stored nothing.
    async fn stop(self) {
        assert_eq!(std::fs::read_dir(self.dir.path().join("snapshot")).unwrap().count(), 0);
        let status = self.node.status();
        assert_eq!((status.last_log, status.term), (None, 0));
        self.node.shutdown().await;
    }
}

async fn refusal(connection: &mut Connection) -> String {
    match connection.response().await.unwrap().outcome {
        Some(Outcome::Refusal(refusal)) => format!("{:?}: {}", refusal.reason(), refusal.text),
        other => panic!("{other:?}"),
    }
}

fn request(call: Call) -> Request {
    Request { group: CLUSTER.to_vec().into(), target: 2, from: 0, call: Some(call) }
}

fn append() -> Append {
    Append { vote: Some(LEADER), ..Append::default() }
}

fn blank(index: u64) -> proto::Entry {
    let payload = Some(proto::entry::Payload::Blank(proto::Blank {}));
    proto::Entry { id: Some(LogId { term: 1, node: 1, index }), payload }
}

fn snapshot(size: u64) -> Call {
    Call::Snapshot(Snapshot { vote: Some(LEADER), size })
}

#[tokio::test]
async fn invalid_requests_are_rejected() {
    let target = Target::start().await;
    let nothing = Request { call: None, ..request(snapshot(1)) };
    target.check(nothing, expect!["Invalid: field call is missing"]).await;
    let elsewhere = Request { group: vec![8; 16].into(), ..request(Call::Append(append())) };
    target.check(elsewhere, expect!["OtherNode: this node belongs to another group"]).await;
    let other = Request { target: 3, ..request(Call::Append(append())) };
    target.check(other, expect!["OtherNode: this is node 2, not node 3"]).await;
    let vote = Call::Vote(proto::VoteRequest::default());
    target.check(request(vote), expect!["Invalid: field vote is missing"]).await;
    target
        .append(Append { vote: None, ..append() }, expect!["Invalid: field vote is missing"])
        .await;
    let candidate = Append { vote: Some(CANDIDATE), ..append() };
    target.append(candidate, expect!["Invalid: field vote has an invalid value"]).await;
    let gap = Append { entries: vec![blank(0), blank(2)], ..append() };
    target.append(gap, expect!["Invalid: field entries has an invalid value"]).await;
    let half = proto::Entry { payload: None, ..blank(0) };
    let half = Append { entries: vec![half], ..append() };
    target.append(half, expect!["Invalid: field payload is missing"]).await;
    target.stop().await;
}

#[tokio::test]
async fn only_a_transfer_gets_a_vote_during_the_lease() {
    let target = Target::start().await;
    let mut connection = target.connection().await;
    connection.send(&request(Call::Append(append()))).await.unwrap();
    connection.response().await.unwrap();
    for leadership_transfer in [false, true] {
        let vote = Some(Vote { term: 2, node: 3, committed: false });
        let call = Call::Vote(proto::VoteRequest { vote, last: None, leadership_transfer });
        connection.send(&request(call)).await.unwrap();
        let outcome = connection.response().await.unwrap().outcome;
        let Some(Outcome::Voted(voted)) = outcome else { panic!("{outcome:?}") };
        assert_eq!(voted.granted, leadership_transfer);
    }
    target.node.shutdown().await;
}

/// Whether the server closes a connection after receiving `bytes`.
async fn closes_after(target: &Target, bytes: &[u8]) -> bool {
    let mut stream = TcpStream::connect(&target.address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    let mut response = Vec::new();
    let read = tokio::time::timeout(Duration::from_secs(20), stream.read_to_end(&mut response));
    read.await.is_ok() && response.is_empty()
}

#[tokio::test]
async fn an_invalid_frame_closes_the_connection() {
    let target = Target::start().await;
    let whole = |length: u32, rest: &[u8]| [&MAGIC[..], &length.to_le_bytes(), rest].concat();
    // Longer than any message; shorter than a checksum; with a wrong checksum; not a message.
    assert!(closes_after(&target, &whole(1 << 30, b"")).await);
    assert!(closes_after(&target, &whole(3, b"abc")).await);
    assert!(closes_after(&target, &whole(8, b"0000data")).await);
    let crc = crc32fast::hash(b"data").to_le_bytes();
    assert!(closes_after(&target, &whole(8, &[&crc[..], b"data"].concat())).await);
    // The port still serves others.
    let mut connection = target.connection().await;
    connection.send(&request(Call::Append(append()))).await.unwrap();
    connection.send(&request(Call::Append(append()))).await.unwrap();
    for _ in 0..2 {
        let response = connection.response().await.unwrap().outcome;
        assert!(matches!(response, Some(Outcome::Done(_))), "{response:?}");
    }
    target.node.shutdown().await;
}

#[tokio::test]
async fn invalid_snapshots_are_rejected() {
    let target = Target::start().await;
    let long = request(snapshot(1001));
    target.check(long, expect!["Unavailable: 1001 bytes exceed the limit of 1000"]).await;
    let candidate = Call::Snapshot(Snapshot { vote: Some(CANDIDATE), size: 1 });
    target.check(request(candidate), expect!["Invalid: field vote has an invalid value"]).await;
    target.snapshot(3, b"four", expect!["Closed: more bytes than announced"]).await;
    let garbage = b"0123456789012345678901234567890123456789";
    let expected = expect!["Invalid: the received snapshot is damaged: it is not a snapshot file"];
    target.snapshot(40, garbage, expected).await;
    // The leader disconnects before the end. Then there is room for the next snapshot.
    let mut connection = target.connection().await;
    connection.send(&request(snapshot(10))).await.unwrap();
    connection.response().await.unwrap();
    connection.send(&proto::Chunk { data: Bytes::from_static(b"four") }).await.unwrap();
    drop(connection);
    let mut connection = target.connection().await;
    loop {
        connection.send(&request(snapshot(10))).await.unwrap();
        match connection.response().await.unwrap().outcome {
            Some(Outcome::Refusal(refusal)) => assert!(refusal.text.contains("another snapshot")),
            other => break assert!(matches!(other, Some(Outcome::Done(_))), "{other:?}"),
        }
        tokio::task::yield_now().await;
    }
    drop(connection);
    while std::fs::read_dir(target.dir.path().join("snapshot")).unwrap().count() > 0 {
        tokio::task::yield_now().await;
    }
    target.stop().await;
}

#[tokio::test]
async fn an_invalid_address_has_no_read_index() {
    let from = Identity::first(CLUSTER, 1);
    let network = super::Network::new(from, Dial::default(), crate::storage::Blocking::Threads);
    for address in ["", "no port", "127.0.0.1:1"] {
        let found = network.link(2, address).read_index(Duration::from_secs(5)).await;
        assert_eq!(found, None);
    }
}
