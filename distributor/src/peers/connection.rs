//! A connection to one peer. Small requests are sent on the caller's thread, large ones by a helper thread if
//! there is one. Replies are matched by request ID.
//!
//! A request fails when the connection breaks, when the peer sends nothing at all for
//! [`IDLE_TIMEOUT`], or when the queue [stops moving](super::open).
//!
//! The connection requests the peer's status regularly and after each deletion. This serves as
//! keep-alive, and reports the space usage.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use torus_blockstore::{DELEGATION_TIMEOUT, PeerId, field};
use uuid::Uuid;

use super::open::OpenRequests;
use crate::outbox::Outbox;
use crate::protocol::frame::{self, Frame, FrameReader, Head, NOTICE, REPLY};
use crate::protocol::hello::{Hello, Welcome};
use crate::protocol::{DELETE, decode_reply};
use crate::{FrameError, PeerError, Refusal, Request, Response, Usage};

/// The connection is closed if nothing is received for this time, although status requests were
/// sent.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_millis(2500);

/// How often timeouts are checked.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// Number of ticks between two status requests.
const TICKS_PER_STATUS: u64 = 2;

/// The time between status requests on a [resting](Duty::Resting) connection. Servers close it after 30 s of silence.
const REST: Duration = Duration::from_secs(20);
/// The payload size from which encrypting and sending take longer than waking a helper thread.
pub(super) const BULK: usize = 48 << 10;
/// With this many requests in flight, the peer is busy anyway. So further reads are sent together.
const BUSY: usize = 2;

pub(super) type Reply = oneshot::Sender<Result<Response, PeerError>>;

pub(super) struct Connection {
    outbox: Arc<Outbox>,
    next_id: AtomicU64,
    pending: Mutex<PendingRequests>,
    target: Target,
    runtime: Handle,
    /// Wakes a resting connection when a request is sent.
    used: Notify,
    /// The peer's space usage from the last status, plus the blocks that were sent since.
    usage: Mutex<Option<Usage>>,
}

/// Requests without a reply.
#[derive(Default)]
struct PendingRequests {
    is_closed: bool,
    requests: OpenRequests<PendingRequest>,
}

struct PendingRequest {
    op: u8,
    reply: Reply,
}

/// The reason why a connection failed or ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("the connection broke")]
    Io(#[from] std::io::Error),
    #[error("the peer violated the protocol")]
    Protocol(#[from] FrameError),
    #[error("the peer rejected the connection: {0}")]
    Refused(Refusal),
    #[error("the peer has a block size of {found} bytes, not {expected}")]
    BlockSize { found: u32, expected: u32 },
    #[error("the peer does not respond")]
    Silent,
    #[error("the detour is no longer needed")]
    DetourEnded,
}

/// The expected identity of the peer, and how it is used.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) cluster: Uuid,
    pub(super) peer: PeerId,
    pub(super) block_size: u32,
    pub(super) helper: Option<Handle>,
    pub(super) duty: Duty,
}

/// How closely a connection watches its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    /// It asks for the status all the time.
    Watching,
    /// While it has no requests, it asks only rarely.
    Resting,
    /// It rests too, and is reset when replies take longer than clients wait. On a slow link, blocks that nobody needs any
    /// more would hold up everything else that this host sends, also for the metadata.
    Relaying,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Direct,
    /// Through a third peer.
    Forwarded,
}

impl Connection {
    /// Performs the handshake with the peer.
    pub(super) async fn open(
        target: Target,
        route: Route,
        reader: &mut (impl AsyncRead + Unpin),
        writer: impl AsyncWrite + Send + Unpin + 'static,
    ) -> Result<Arc<Self>, LinkError> {
        let outbox = Outbox::new(writer);
        let hello = Hello { cluster: *target.cluster.as_bytes(), peer: Some(target.peer) };
        let hello = match route {
            Route::Direct => hello.encode(),
            Route::Forwarded => hello.encode_for_forwarding(),
        };
        outbox.push(vec![hello.into()], None);
        outbox.flush();
        let mut bytes = [0; Welcome::LEN];
        reader.read_exact(&mut bytes).await?;
        let welcome = Welcome::decode(&bytes)?;
        if let Some(refusal) = welcome.refusal {
            return Err(LinkError::Refused(refusal));
        }
        let found = welcome.block_size;
        let expected = target.block_size;
        if found != expected {
            return Err(LinkError::BlockSize { found, expected });
        }
        Ok(Arc::new(Self {
            outbox,
            next_id: AtomicU64::new(1),
            pending: Mutex::default(),
            target,
            runtime: Handle::current(),
            used: Notify::new(),
            usage: Mutex::default(),
        }))
    }

    /// The space usage of the peer, once it has reported it.
    pub(super) fn usage(&self) -> Option<Usage> {
        *self.usage.lock()
    }

    /// Counts a new block at once: a fast writer could use up the reserve between two status replies.
    pub(super) fn count_block(&self) {
        if let Some(usage) = &mut *self.usage.lock() {
            usage.used_blocks += 1;
        }
    }

    /// Sends a request. Does not block.
    pub(super) fn send(&self, request: Request, reply: Reply) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let begins_block = request.begins_block();
        let is_read = request.read_bytes().is_some();
        let is_seal = matches!(request, Request::Seal { .. });
        let (op, flags, body) = request.encode();
        let is_bulk = body.payload.length() >= BULK;
        let parts = frame::encode(Head { op, flags, status: 0, id }, body);
        let in_flight = {
            let mut pending = self.pending.lock();
            if pending.is_closed {
                return fail(reply, PeerError::NoReply);
            }
            pending.requests.sent(id, PendingRequest { op, reply }, Instant::now());
            pending.requests.count() - 1
        };
        if self.target.duty != Duty::Watching {
            self.used.notify_waiters();
        }
        if begins_block {
            self.count_block();
        }
        self.outbox.push(parts, None);
        match &self.target.helper {
            // A busy writer's next block follows a seal at once, so both can be sent in one system call.
            Some(helper) if is_bulk || (is_seal && in_flight > 0) => self.outbox.flush_on(helper),
            // Seals come in groups, which share a sync if they arrive together.
            _ if is_seal || (is_read && in_flight >= BUSY) => self.outbox.flush_on(&self.runtime),
            _ => self.outbox.flush(),
        }
    }

    /// Receives replies until the connection ends. Then fails all pending requests and returns the
    /// reason.
    pub(super) async fn run(&self, reader: impl AsyncRead + Unpin) -> LinkError {
        let ended = tokio::select! {
            ended = self.receive(FrameReader::new(reader, self.target.block_size)) => ended,
            () = self.outbox.run(self.target.helper.as_ref()) => Err(broken_pipe()),
        };
        self.close();
        ended.err().unwrap_or_else(broken_pipe)
    }

    async fn receive<R: AsyncRead + Unpin>(
        &self,
        mut frames: FrameReader<R>,
    ) -> Result<(), LinkError> {
        let mut ticker = interval(TICK_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_received = Instant::now();
        let mut last_reply = last_received;
        let mut ticks = 0_u64;
        loop {
            while let Some(frame) = frames.buffered()? {
                if frame.head != NOTICE {
                    last_reply = last_received;
                }
                self.handle_reply(frame, last_received)?;
            }
            // Registered before the check, so that no request is missed.
            let used = self.used.notified();
            if self.target.duty != Duty::Watching
                && ticks > 0
                && self.pending.lock().requests.count() == 0
            {
                tokio::select! {
                    // Nothing is expected but the end of the connection.
                    filled = frames.fill() => if !filled? { return Ok(()) },
                    woken = timeout(REST, used) => if woken.is_err() { ticks = 0 },
                }
                last_received = Instant::now();
                last_reply = last_received;
                continue;
            }
            tokio::select! {
                biased;
                filled = frames.fill() => {
                    if !filled? {
                        return Ok(());
                    }
                    last_received = Instant::now();
                }
                now = ticker.tick() => {
                    let idle = now.saturating_duration_since(last_received);
                    let is_late = now.saturating_duration_since(last_reply) >= DELEGATION_TIMEOUT;
                    if idle >= IDLE_TIMEOUT || (is_late && self.target.duty == Duty::Relaying) {
                        return Err(LinkError::Silent);
                    }
                    if ticks.is_multiple_of(TICKS_PER_STATUS) {
                        self.request_status();
                    }
                    ticks += 1;
                    if let Some(id) = frames.arriving() {
                        let requests = &mut self.pending.lock().requests;
                        requests.was_receiving(TICK_INTERVAL);
                        requests.advanced(id, last_received);
                    }
                    self.expire(now);
                }
            }
        }
    }

    fn handle_reply(&self, frame: Frame, now: Instant) -> Result<(), LinkError> {
        if frame.head == NOTICE
            && let Some(id) = field::decode(&frame.body)
        {
            self.pending.lock().requests.advanced(id, now);
        }
        // The request may have timed out.
        let Some(request) = self.pending.lock().requests.answered(frame.head.id, now) else {
            return Ok(());
        };
        if frame.head.op != request.op | REPLY {
            return Err(FrameError::Malformed { what: "reply" }.into());
        }
        let answer = decode_reply(request.op, frame)?;
        if matches!(answer, Ok(Response::Done)) && request.op == DELETE {
            // Writers on a full cluster wait for free space.
            self.request_status();
        }
        if let Ok(Response::Status(status)) = &answer {
            *self.usage.lock() = Some(Usage::of(status, self.target.block_size));
        }
        // The caller may have stopped waiting.
        drop(request.reply.send(answer.map_err(PeerError::Refused)));
        Ok(())
    }

    fn request_status(&self) {
        // `handle_reply` records the usage, so the reply itself is not needed.
        let (reply, _) = oneshot::channel();
        self.send(Request::Status, reply);
    }

    /// Fails the requests whose deadline has passed.
    fn expire(&self, now: Instant) {
        let mut pending = self.pending.lock();
        while let Some(request) = pending.requests.pop_expired(now) {
            fail(request.reply, PeerError::TooSlow);
        }
    }

    pub(super) fn close(&self) {
        let requests = {
            let mut pending = self.pending.lock();
            pending.is_closed = true;
            pending.requests.take_all()
        };
        for request in requests {
            fail(request.reply, PeerError::NoReply);
        }
    }
}

/// Reports an error to the caller, if it still waits.
pub(super) fn fail(reply: Reply, error: PeerError) {
    drop(reply.send(Err(error)));
}

fn broken_pipe() -> LinkError {
    LinkError::Io(std::io::ErrorKind::BrokenPipe.into())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex, split};
    use torus_blockstore::{
        Append, BlockIndex, BlockKind, BlockRef, Epoch, Geometry, INodeIndex, VolumeId,
    };

    use super::*;
    use crate::Status;
    use crate::peers::REQUEST_TIMEOUT;
    use crate::protocol::encode_reply;

    const TARGET: Target = Target {
        cluster: Uuid::from_u128(7),
        peer: PeerId(Uuid::from_u128(9)),
        block_size: 65536,
        helper: None,
        duty: Duty::Watching,
    };

    /// Returns a connection and its remote end after the handshake.
    async fn connect() -> (Arc<Connection>, impl AsyncRead + Unpin, DuplexStream) {
        connect_to(TARGET).await
    }

    async fn connect_to(target: Target) -> (Arc<Connection>, impl AsyncRead + Unpin, DuplexStream) {
        let (near, mut far) = duplex(1 << 20);
        let (mut reader, writer) = split(near);
        let welcome = Welcome {
            refusal: None,
            cluster: *TARGET.cluster.as_bytes(),
            peer: TARGET.peer,
            block_size: TARGET.block_size,
        };
        far.write_all(&welcome.encode()).await.unwrap();
        let connection =
            Connection::open(target, Route::Direct, &mut reader, writer).await.unwrap();
        let mut hello = [0; Hello::LEN];
        far.read_exact(&mut hello).await.unwrap();
        (connection, reader, far)
    }

    #[tokio::test(start_paused = true)]
    async fn requests_to_an_unresponsive_peer_fail_within_three_seconds() {
        let (connection, reader, _far) = connect().await;
        let (reply, answer) = oneshot::channel();
        connection.send(fetch(), reply);
        let began = Instant::now();
        let ended = connection.run(reader).await;
        assert!(matches!(ended, LinkError::Silent), "{ended:?}");
        assert!(began.elapsed() <= Duration::from_secs(3), "{:?}", began.elapsed());
        assert_eq!(answer.await.unwrap(), Err(PeerError::NoReply));
        let (reply, answer) = oneshot::channel();
        connection.send(Request::Status, reply);
        assert_eq!(answer.await.unwrap(), Err(PeerError::NoReply));
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_rests_asks_seldom_and_still_notices_silence() {
        let (connection, reader, mut far) =
            connect_to(Target { duty: Duty::Resting, ..TARGET }).await;
        let script = async {
            timeout(Duration::from_secs(65), answer_status(&mut far)).await.unwrap_err();
            assert_eq!(connection.usage().unwrap().used_blocks, 4);
            connection.send(fetch(), oneshot::channel().0);
            Instant::now()
        };
        let (ended, sent) = tokio::join!(connection.run(reader), script);
        assert!(matches!(ended, LinkError::Silent), "{ended:?}");
        assert!((IDLE_TIMEOUT..Duration::from_secs(3)).contains(&sent.elapsed()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_for_relays_ends_soon_if_they_only_trickle() {
        let (connection, reader, mut far) =
            connect_to(Target { duty: Duty::Relaying, ..TARGET }).await;
        let script = async {
            timeout(Duration::from_secs(65), answer_status(&mut far)).await.unwrap_err();
            connection.send(append(0), oneshot::channel().0);
            let sent = Instant::now();
            let body = || frame::Body { fields: field::encode(&5_u64), ..Default::default() };
            for _ in 0..4 {
                tokio::time::sleep(Duration::from_millis(150)).await;
                far.write_all(&frame::encode(NOTICE, body()).concat()).await.unwrap();
            }
            sent
        };
        let (ended, sent) = tokio::join!(connection.run(reader).map(|_| Instant::now()), script);
        assert_eq!(ended - sent, 2 * TICK_INTERVAL);
    }

    fn block() -> BlockRef {
        let (volume, kind) = (VolumeId::new(1).unwrap(), BlockKind::Data);
        BlockRef { volume, kind, inode: INodeIndex(1), index: BlockIndex(1) }
    }

    fn fetch() -> Request {
        Request::Fetch { block: block() }
    }

    fn append(offset: u32) -> Request {
        let data = Bytes::from_static(&[1; 4096]).into();
        Request::Append(Append {
            block: block(),
            epoch: Epoch(1),
            offset,
            data,
            sync: false,
            past_cache: false,
        })
    }

    /// Replies only to status requests. Each reply reports one more used block.
    async fn answer_status(far: &mut DuplexStream) {
        let (source, mut sink) = split(far);
        let mut frames = FrameReader::new(source, TARGET.block_size);
        let mut status = Status { capacity_blocks: 9, ..Status::default() };
        loop {
            while let Some(frame) = frames.buffered().unwrap() {
                if frame.head.op == Request::Status.encode().0 {
                    let head = Head { op: frame.head.op | REPLY, ..frame.head };
                    status.used_blocks += 1;
                    let (_, body) = encode_reply(Ok(Response::Status(status)));
                    sink.write_all(&frame::encode(head, body).concat()).await.unwrap();
                }
            }
            frames.fill().await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_affects_only_its_request() {
        let (connection, reader, mut far) = connect().await;
        let (reply, answer) = oneshot::channel();
        connection.send(fetch(), reply);
        let began = Instant::now();
        let answer: Result<Response, PeerError> = tokio::select! {
            answer = answer => answer.unwrap(),
            ended = connection.run(reader) => panic!("{ended:?}"),
            () = answer_status(&mut far) => unreachable!(),
        };
        assert_eq!(answer, Err(PeerError::TooSlow));
        assert!(began.elapsed() >= REQUEST_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn the_usage_is_updated_twice_a_second() {
        let (connection, reader, mut far) = connect().await;
        assert_eq!(connection.usage(), None);
        let ten_seconds = tokio::time::sleep(Duration::from_millis(10_100));
        tokio::select! {
            () = ten_seconds => {}
            ended = connection.run(reader) => panic!("{ended:?}"),
            () = answer_status(&mut far) => unreachable!(),
        }
        let geometry = Geometry { block_size: TARGET.block_size, capacity_blocks: 9 };
        assert_eq!(connection.usage(), Some(Usage { used_blocks: 21, geometry }));
    }

    #[tokio::test(start_paused = true)]
    async fn the_usage_includes_blocks_sent_since_the_last_status() {
        let (connection, reader, mut far) = connect().await;
        let second = tokio::time::sleep(Duration::from_millis(600));
        let sending = async {
            second.await;
            let before = connection.usage().unwrap().used_blocks;
            for offset in [0, 4096] {
                let (reply, _) = oneshot::channel();
                connection.send(append(offset), reply);
            }
            assert_eq!(connection.usage().unwrap().used_blocks, before + 1);
        };
        tokio::select! {
            () = sending => {}
            ended = connection.run(reader) => panic!("{ended:?}"),
            () = answer_status(&mut far) => unreachable!(),
        }
    }

    #[tokio::test]
    async fn a_reply_with_a_wrong_op_ends_the_connection() {
        let (connection, reader, mut far) = connect().await;
        let (reply, answer) = oneshot::channel();
        connection.send(fetch(), reply);
        let head = Head { op: Request::Status.encode().0 | REPLY, flags: 0, status: 0, id: 1 };
        far.write_all(&frame::encode(head, frame::Body::default()).concat()).await.unwrap();
        let ended = connection.run(reader).await;
        assert!(matches!(ended, LinkError::Protocol(_)), "{ended:?}");
        // The reply channel is dropped. Callers treat that as `PeerError::NoReply`.
        assert!(answer.await.is_err());
    }
}
