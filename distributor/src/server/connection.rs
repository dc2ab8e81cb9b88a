//! A connection of a client: receives requests and dispatches them in order.
//!
//! The memory for unanswered requests is limited per connection. Each request counts with the
//! larger of its body and its reply. At the limit, the server stops reading from the connection
//! until replies have been sent. An append that has been written counts only with one unit until
//! its reply is sent.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use torus_blockstore::field::encode;
use torus_metadata_core::ConnectedUser;

use super::access::allows;
use super::parking::Parking;
use super::{Identity, PeerServer, Responder};
use crate::counters::Counted;
use crate::outbox::Outbox;
use crate::protocol::frame::{self, Body, Frame, FrameReader, Head, NOTICE, REPLY};
use crate::protocol::hello::{Hello, Welcome};
use crate::protocol::{APPEND, BODY_EXTRA, GATHER, LIST_MAX, RELAY, encode_reply};
use crate::{FrameError, Refusal, Request, Response};

/// The timeout for the handshake.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The connection is closed if nothing is received for this time. Clients request the status twice
/// a second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a client is told that a request is still arriving. Its status requests are queued behind that request.
const NOTICE_INTERVAL: Duration = Duration::from_millis(500);

/// A reply of this many bytes is sent at once, while it is in the processor's cache.
const LARGE_REPLY: u64 = 128 << 10;

/// The unit of the memory limit, in bytes.
const UNIT_BYTES: u64 = 4096;

/// The memory limit of a connection, in units: 32 MiB.
const UNITS: u32 = 8192;

/// The reason why the server closed a connection, or why it broke.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    #[error("the connection broke")]
    Io(#[from] io::Error),
    #[error("the client violated the protocol")]
    Protocol(#[from] FrameError),
    #[error("the connection was rejected: {0}")]
    Refused(Refusal),
    #[error("the client sent no handshake within {} s", HELLO_TIMEOUT.as_secs())]
    NoHello,
    #[error("nothing was received for {} s", IDLE_TIMEOUT.as_secs())]
    Silent,
    #[error("the credentials of the client were revoked")]
    Revoked,
}

/// Queues the reply to one request.
pub(super) struct ReplyTo {
    outbox: Arc<Outbox>,
    head: Head,
    permit: OwnedSemaphorePermit,
    counted: Counted,
}

impl ReplyTo {
    pub(super) fn outbox(&self) -> Arc<Outbox> {
        Arc::clone(&self.outbox)
    }

    /// Releases the budget for the data of an append, except for one unit.
    pub(super) fn release_payload(&mut self) {
        if matches!(self.head.op, APPEND | RELAY | GATHER) {
            drop(self.permit.split(self.permit.num_permits().saturating_sub(1)));
        }
    }

    pub(super) fn queue(self, result: Result<Response, Refusal>) {
        let (status, body) = encode_reply(result);
        self.counted.traffic.sent_bytes.add((body.fields.len() + body.payload.length()) as u64);
        let head = Head { op: self.head.op | REPLY, flags: 0, status, id: self.head.id };
        self.outbox.push(frame::encode(head, body), Some(self.permit));
    }
}

/// Serves a connection until the client or the server closes it.
pub(super) async fn serve(
    server: &PeerServer,
    mut reader: impl AsyncRead + Send + Unpin,
    writer: impl AsyncWrite + Send + Unpin + 'static,
    user: Option<ConnectedUser>,
) -> Result<(), ServeError> {
    let hello = read_hello(&mut reader).await?;
    // A forwarded connection has the rights of this daemon.
    if let Some(hello) = Hello::to_forward(&hello).filter(|_| user.is_none()) {
        return server.forward(hello, reader, writer).await;
    }
    let outbox = Outbox::new(writer);
    let service = server.service();
    let block_size = service.store().geometry().block_size;
    welcome(server.identity(), block_size, service.is_usable(), &hello, &outbox)?;
    server.inner.direct.get().inspect(|direct| direct.serve_on(&Handle::current()));
    let mut session = Session {
        server,
        outbox: Arc::clone(&outbox),
        budget: Arc::new(Semaphore::new(UNITS as usize)),
        block_size,
        appending: None,
        parking: Parking::default(),
        counted: Counted::new(&server.traffic()[usize::from(user.is_some())], |it| &it.connections),
        user,
    };
    tokio::select! {
        ended = session.receive(FrameReader::new(reader, block_size)) => ended,
        () = outbox.run(None) => Err(io::Error::from(io::ErrorKind::BrokenPipe).into()),
        () = server.inner.stop.cancelled() => Ok(()),
        () = server.service().stalled() => Ok(()),
    }
}

/// Answers a connection to a peer whose store cannot be opened.
///
/// # Errors
/// Always fails, with the refusal or the error that ended the connection.
pub async fn refuse(
    identity: Identity,
    mut reader: impl AsyncRead + Unpin,
    writer: impl AsyncWrite + Send + Unpin + 'static,
) -> Result<(), ServeError> {
    welcome(identity, 0, false, &read_hello(&mut reader).await?, &Outbox::new(writer))
}

async fn read_hello(reader: &mut (impl AsyncRead + Unpin)) -> Result<[u8; Hello::LEN], ServeError> {
    let mut bytes = [0; Hello::LEN];
    let read = timeout(HELLO_TIMEOUT, reader.read_exact(&mut bytes)).await;
    read.map_err(|_| ServeError::NoHello)??;
    Ok(bytes)
}

/// Answers the handshake. If the client expects another server, or the store cannot be used, it replies with
/// an error and fails.
fn welcome(
    identity: Identity,
    block_size: u32,
    is_usable: bool,
    hello: &[u8; Hello::LEN],
    outbox: &Outbox,
) -> Result<(), ServeError> {
    let refusal = match Hello::decode(hello) {
        Err(FrameError::Version(_)) => Some(Refusal::WrongVersion),
        Err(error) => return Err(error.into()),
        Ok(hello) if hello.cluster != *identity.cluster.as_bytes() => Some(Refusal::WrongCluster),
        Ok(hello) if hello.peer.is_some_and(|peer| peer != identity.peer) => {
            Some(Refusal::WrongPeer)
        }
        Ok(_) if !is_usable => Some(Refusal::Disk),
        Ok(_) => None,
    };
    let welcome = Welcome {
        refusal: refusal.clone(),
        cluster: *identity.cluster.as_bytes(),
        peer: identity.peer,
        block_size,
    };
    // The socket buffer is still empty, so this does not block.
    outbox.push(vec![welcome.encode().into()], None);
    outbox.flush();
    refusal.map_or(Ok(()), |refusal| Err(ServeError::Refused(refusal)))
}

struct Session<'a> {
    server: &'a PeerServer,
    outbox: Arc<Outbox>,
    /// The available memory, in units of [`UNIT_BYTES`].
    budget: Arc<Semaphore>,
    block_size: u32,
    /// An append that runs on the blocking pool.
    appending: Option<JoinHandle<()>>,
    parking: Parking,
    counted: Counted,
    /// The user whose rights limit the requests. With `None`, the client may make all requests.
    user: Option<ConnectedUser>,
}

impl Session<'_> {
    async fn receive<R: AsyncRead + Unpin>(
        &mut self,
        mut frames: FrameReader<R>,
    ) -> Result<(), ServeError> {
        let mut quiet_since = None;
        loop {
            while let Some(frame) = frames.buffered()? {
                quiet_since = None;
                self.handle(frame).await;
            }
            if let Some(id) = frames.arriving()
                && quiet_since.get_or_insert_with(Instant::now).elapsed() >= NOTICE_INTERVAL
            {
                quiet_since = Some(Instant::now());
                let notice = frame::encode(NOTICE, Body { fields: encode(&id), ..Body::default() });
                let permit = self.acquire_budget(0).await;
                self.outbox.push(notice, Some(permit));
            }
            self.flush();
            let filled = timeout(IDLE_TIMEOUT, frames.fill()).await;
            if !filled.map_err(|_| ServeError::Silent)?? {
                return Ok(());
            }
            if self.user.as_ref().is_some_and(ConnectedUser::is_revoked) {
                return Err(ServeError::Revoked);
            }
        }
    }

    /// Sends all ready replies in one write, and begins one sync for the others. Call it before any wait.
    fn flush(&self) {
        self.outbox.flush();
        self.server.inner.syncer.begin();
    }

    async fn handle(&mut self, frame: Frame) {
        let head = frame.head;
        let body_bytes = frame.body.len() as u64;
        let request = Request::decode(frame);
        let reply_bytes = request.as_ref().map_or(0, |request| self.reply_bytes(request));
        let permit = self.acquire_budget(body_bytes.max(reply_bytes)).await;
        self.counted.traffic.received_bytes.add(body_bytes);
        let counted = Counted::new(&self.counted.traffic, |it| &it.queue);
        let reply_to = ReplyTo { outbox: Arc::clone(&self.outbox), head, permit, counted };
        match request {
            Some(request) if self.user.as_ref().is_some_and(|user| !allows(user, &request)) => {
                reply_to.queue(Err(Refusal::Forbidden));
            }
            Some(request) => {
                if let Some(appending) = self.appending.take() {
                    // Preserve the order of requests.
                    self.flush();
                    drop(appending.await);
                }
                let ready = self.parking.offer(self.server, request, Responder::Remote(reply_to));
                self.appending = ready.and_then(|(request, to)| self.server.dispatch(request, to));
                if reply_bytes >= LARGE_REPLY {
                    self.outbox.flush();
                }
            }
            // The frame was valid, so a newer client has sent a request that this release does not
            // support.
            None => reply_to.queue(Err(Refusal::Invalid)),
        }
    }

    async fn acquire_budget(&self, bytes: u64) -> OwnedSemaphorePermit {
        let units = u32::try_from(1 + bytes / UNIT_BYTES).map_or(UNITS, |units| units.min(UNITS));
        loop {
            if let Ok(permit) = Arc::clone(&self.budget).try_acquire_many_owned(units) {
                return permit;
            }
            // Queued replies hold a part of the budget until they are sent.
            self.flush();
            if let Ok(permit) = Arc::clone(&self.budget).acquire_many_owned(units).await {
                return permit;
            }
        }
    }

    /// The largest possible size of the reply, in bytes.
    fn reply_bytes(&self, request: &Request) -> u64 {
        match request {
            Request::Fetch { .. } | Request::Outline(_) => self.block_size.into(),
            Request::List { .. } | Request::Damaged { .. } => LIST_MAX as u64 * 36,
            Request::Digests(query) => query.ranges.len() as u64 * 16,
            Request::Parts(_) | Request::Probe { .. } => BODY_EXTRA.into(),
            other => other.read_bytes().unwrap_or(0),
        }
    }
}
