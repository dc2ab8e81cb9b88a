//! Tests of the server with raw frames, valid and invalid.

use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, duplex, split};
use tokio::net::TcpStream;
use torus_blockstore::{Append, BlockRef, ByteRange, Epoch};
use torus_dial::{Access, Name, Role, User};
use torus_metadata_core::{Command, IssuedCredentials, MetadataService};
use uuid::Uuid;

use crate::protocol::APPEND;
use crate::protocol::frame::{self, Body, Frame, FrameReader, Head, REPLY};
use crate::protocol::hello::{Hello, MAGIC, Welcome};
use crate::testing::{BLOCK_SIZE, CLUSTER, Node, block, initialised, peer, volume};
use crate::{Refusal, Request, ServeError};

async fn connect(node: &Node, hello: &Hello) -> (TcpStream, Welcome) {
    let mut stream = TcpStream::connect(&node.address).await.unwrap();
    stream.write_all(&hello.encode()).await.unwrap();
    let mut bytes = [0; Welcome::LEN];
    stream.read_exact(&mut bytes).await.unwrap();
    (stream, Welcome::decode(&bytes).unwrap())
}

fn hello() -> Hello {
    Hello { cluster: *CLUSTER.as_bytes(), peer: Some(peer(1)) }
}

fn bytes(id: u64, request: Request) -> Vec<u8> {
    let (op, flags, body) = request.encode();
    frame::encode(Head { op, flags, status: 0, id }, body).concat()
}

fn append(index: u64, offset: u32, sync: bool) -> Request {
    let (block, data) = (block(index), Bytes::from_static(b"hello").into());
    Request::Append(Append { block, epoch: Epoch(1), offset, data, sync, past_cache: false })
}

fn read(index: u64) -> Request {
    let ranges = vec![ByteRange { offset: 1, length: 4 }];
    Request::Read { block: block(index), ranges }
}

async fn next<R: AsyncRead + Unpin>(frames: &mut FrameReader<R>) -> Option<Frame> {
    loop {
        if let Some(frame) = frames.buffered().unwrap() {
            return Some(frame);
        }
        if !frames.fill().await.unwrap_or(false) {
            return None;
        }
    }
}

#[tokio::test]
async fn replies_can_overtake_those_that_wait_for_a_sync() {
    let node = Node::start(1, 10).await;
    let (mut stream, welcome) = connect(&node, &hello()).await;
    assert_eq!((welcome.refusal, welcome.block_size), (None, BLOCK_SIZE));
    let store = Arc::clone(&node.store);
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (held, is_held) = tokio::sync::oneshot::channel();
    let holder = std::thread::spawn(move || {
        let slow = store.sync_lock.lock();
        held.send(()).unwrap();
        released.recv().ok();
        drop(slow);
    });
    is_held.await.unwrap();
    let requests = [bytes(1, append(1, 0, true)), bytes(2, append(1, 5, false)), bytes(3, read(1))];
    stream.write_all(&requests.concat()).await.unwrap();
    let mut frames = FrameReader::new(stream, BLOCK_SIZE);
    let ids = [next(&mut frames).await.unwrap(), next(&mut frames).await.unwrap()];
    let mut ids = ids.map(|frame| frame.head.id);
    ids.sort_unstable();
    assert_eq!(ids, [2, 3]);
    release.send(()).unwrap();
    let synced = next(&mut frames).await.unwrap();
    let head = Head { op: APPEND | REPLY, flags: 0, status: 0, id: 1 };
    assert_eq!(synced, Frame::new(head, Bytes::new()));
    holder.join().unwrap();
}

#[tokio::test]
async fn a_client_may_use_its_volumes_until_it_is_revoked() {
    let metadata = initialised(1).await;
    let role = Role::Client([(1, Access::Read)].into());
    let (id, user) = (Uuid::from_u128(7), User::new(Name::from_text("ann"), role));
    let connected = metadata.users().connected(Arc::new((id, user.clone())));

    let node = Node::start(1, 10).await;
    let (mut client, accepted) = duplex(1 << 16);
    let (reader, writer) = split(accepted);
    let server = node.server.clone();
    let serving = tokio::spawn(async move { server.serve(reader, writer, Some(connected)).await });
    client.write_all(&hello().encode()).await.unwrap();
    client.read_exact(&mut [0; Welcome::LEN]).await.unwrap();
    let (reader, mut writer) = split(client);
    let mut frames = FrameReader::new(reader, BLOCK_SIZE);
    let mut status = async |request| {
        writer.write_all(&bytes(1, request)).await.unwrap();
        next(&mut frames).await.map(|frame| frame.head.status)
    };
    let (own, foreign) = (block(1), BlockRef { volume: volume(2), ..block(1) });
    const MISSING: Option<u8> = Some(1);
    const FORBIDDEN: Option<u8> = Some(16);
    assert_eq!(status(Request::Status).await, Some(0));
    assert_eq!(status(Request::Fetch { block: own }).await, Some(0));
    assert_eq!(status(read(1)).await, MISSING);
    assert_eq!(status(append(1, 0, false)).await, FORBIDDEN);
    assert_eq!(status(Request::Fetch { block: foreign }).await, FORBIDDEN);
    assert_eq!(status(Request::List { volume: None, after: None }).await, FORBIDDEN);

    let credentials = IssuedCredentials {
        id,
        user,
        created_ms: 0,
        expires_ms: 1,
        is_revoked: false,
        authority: None,
    };
    metadata.execute(Command::AddCredentials(credentials)).await.unwrap();
    metadata.execute(Command::RevokeCredentials(id)).await.unwrap();
    assert_eq!(status(Request::Status).await, None);
    assert!(matches!(serving.await.unwrap(), Err(ServeError::Revoked)));
}

#[tokio::test]
async fn a_rejected_client_gets_the_reason() {
    let node = Node::start(1, 10).await;
    let elsewhere = Hello { cluster: [9; 16], ..hello() };
    let (mut stream, welcome) = connect(&node, &elsewhere).await;
    assert_eq!(welcome.refusal, Some(Refusal::WrongCluster));
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    let (_, welcome) = connect(&node, &Hello { peer: Some(peer(2)), ..hello() }).await;
    assert_eq!((welcome.refusal, welcome.peer), (Some(Refusal::WrongPeer), peer(1)));
    let (_, welcome) = connect(&node, &Hello { peer: None, ..hello() }).await;
    assert_eq!(welcome.refusal, None);
}

#[tokio::test]
async fn a_connection_with_another_protocol_is_closed() {
    let node = Node::start(1, 10).await;
    let mut stream = TcpStream::connect(&node.address).await.unwrap();
    let request = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n................................";
    assert_ne!(request[..8], MAGIC);
    stream.write_all(request).await.unwrap();
    // Unread data can turn the close into a reset.
    assert_eq!(stream.read(&mut [0]).await.unwrap_or(0), 0);
}

#[tokio::test]
async fn an_unknown_request_fails_and_the_connection_stays_open() {
    let node = Node::start(1, 10).await;
    let (mut stream, _) = connect(&node, &hello()).await;
    let head = Head { op: 77, flags: 0, status: 0, id: 1 };
    let unknown = frame::encode(head, Body::default()).concat();
    stream.write_all(&[unknown, bytes(2, Request::Status)].concat()).await.unwrap();
    let mut frames = FrameReader::new(stream, BLOCK_SIZE);
    let heads = [next(&mut frames).await.unwrap().head, next(&mut frames).await.unwrap().head];
    assert_eq!(heads.map(|head| (head.id, head.status)), [(1, 14), (2, 0)]);
}

#[tokio::test]
async fn a_frame_above_the_limit_closes_the_connection() {
    let node = Node::start(1, 10).await;
    let (mut stream, _) = connect(&node, &hello()).await;
    let big = Bytes::from(vec![0; 2 * BLOCK_SIZE as usize + 1]);
    let head = Head { op: APPEND, flags: 0, status: 0, id: 1 };
    let body = Body { fields: Vec::new(), payload: big.into() };
    stream.write_all(&frame::encode(head, body)[0]).await.unwrap();
    assert!(next(&mut FrameReader::new(stream, BLOCK_SIZE)).await.is_none());
}

#[tokio::test]
async fn the_server_applies_backpressure_to_clients_that_do_not_read() {
    let node = Node::start(1, 10).await;
    let (stream, _) = connect(&node, &hello()).await;
    let (reader, mut writer) = stream.into_split();
    let whole = Bytes::from(vec![7; BLOCK_SIZE as usize]).into();
    let append = Append {
        block: block(1),
        epoch: Epoch(1),
        offset: 0,
        data: whole,
        sync: false,
        past_cache: false,
    };
    writer.write_all(&bytes(0, Request::Append(append))).await.unwrap();
    let ranges = vec![ByteRange { offset: 0, length: BLOCK_SIZE }];
    let count = 2000_usize;
    // 125 MiB of replies: more than the socket buffers and the server's limit allow.
    let asking = tokio::spawn(async move {
        for id in 1..=count as u64 {
            let read = Request::Read { block: block(1), ranges: ranges.clone() };
            writer.write_all(&bytes(id, read)).await.unwrap();
        }
        writer
    });
    let stream = reader;
    let mut frames = FrameReader::new(stream, BLOCK_SIZE);
    let mut seen = std::collections::BTreeSet::new();
    while seen.len() < count + 1 {
        if let Some(frame) = frames.buffered().unwrap() {
            seen.insert(frame.head.id);
        } else {
            assert!(frames.fill().await.unwrap());
        }
    }
    asking.await.unwrap();
}
