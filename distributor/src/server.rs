//! Serves a peer's blocks to other peers and clients. Chooses the thread for each request.
//!
//! - Appends are executed in the order of arrival. Buffered ones run on the connection's task, and so do their seals.
//!   Large ones with direct I/O run on the blocking pool, while the next request is received.
//!   The first one of an epoch is [parked](parking) until its fence is durable.
//! - [Delegated](delegation) appends run beside all other requests.
//! - One thread syncs the store. All replies that wait when a sync starts share it. Later requests
//!   of the same connection continue in the meantime, and their replies can be sent earlier.
//! - Cached reads run on the connection's task. Others wait for their [turn](read_queue), and are then [direct] if possible.
//! - The remaining reads, and all other requests that do disk I/O, run on the blocking pool.

mod access;
mod connection;
mod delegation;
mod direct;
mod forward;
mod parking;
mod read_queue;
mod syncer;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
pub use connection::{ServeError, refuse};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use torus_base::OnPanic;
use torus_blockstore::{Append, BlockStore, FenceTable, LARGE_TRANSFER, PeerId};
use torus_dial::Halves;
use torus_metadata_core::{ConnectedUser, Stopwatch, View};
use uuid::Uuid;

use crate::counters::Traffic;
use crate::outbox::Outbox;
use crate::server::connection::ReplyTo;
use crate::server::delegation::Delegation;
use crate::server::direct::DirectReads;
use crate::server::read_queue::{ReadQueue, Turn};
use crate::server::syncer::{Syncer, Waiter};
use crate::service::{Due, StoreService};
use crate::{PeerError, Refusal, Request, Response};

/// The identity of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster. Connections from other clusters are rejected.
    pub cluster: Uuid,
    /// This peer.
    pub peer: PeerId,
}

/// The server of the data protocol. Clones share the same server.
#[derive(Clone)]
pub struct PeerServer {
    inner: Arc<Inner>,
}

struct Inner {
    identity: Identity,
    service: Arc<StoreService>,
    syncer: Syncer,
    reads: Mutex<ReadQueue<(Request, Responder)>>,
    direct: OnceLock<DirectReads>,
    delegation: OnceLock<Delegation>,
    /// The view, for the addresses of the peers to which connections are forwarded.
    view: OnceLock<View>,
    runtime: Handle,
    traffic: [Arc<Traffic>; 2],
    /// Cancelled at shutdown, and when the store fails.
    stop: CancellationToken,
}

/// An uncached read whose turn has come.
struct DiskRead {
    request: Request,
    responder: Responder,
    turn: Turn,
}

impl DiskRead {
    /// How many blocks it touches at most.
    fn blocks(&self) -> u32 {
        self.request.blocks_read().map_or(1, |(_, blocks)| blocks)
    }
}

/// Receives the reply to a request.
enum Responder {
    Remote(ReplyTo),
    Local(oneshot::Sender<Result<Response, PeerError>>),
}

impl PeerServer {
    /// Creates a server for `store` and starts its sync thread. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(
        identity: Identity,
        store: Arc<dyn BlockStore>,
        fences: Arc<FenceTable>,
    ) -> std::io::Result<Self> {
        let service = Arc::new(StoreService::new(store, fences));
        let syncer = Syncer::start(Arc::clone(&service))?;
        let runtime = Handle::current();
        let stop = service.failed().child_token();
        let traffic = Default::default();
        let reads = Mutex::new(ReadQueue::new());
        let (direct, delegation, view) = Default::default();
        let inner = Inner {
            identity,
            service,
            syncer,
            reads,
            direct,
            delegation,
            view,
            runtime,
            traffic,
            stop,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// The identity of this server.
    pub fn identity(&self) -> Identity {
        self.inner.identity
    }

    /// The store service, which executes the requests.
    pub fn service(&self) -> &Arc<StoreService> {
        &self.inner.service
    }

    #[doc(hidden)]
    pub fn keeper(&self) -> &Arc<StoreService> {
        self.service()
    }

    /// The traffic of other daemons, and that of users. Without TLS, every client counts as a daemon.
    pub fn traffic(&self) -> &[Arc<Traffic>; 2] {
        &self.inner.traffic
    }

    /// Closes all connections and rejects later requests.
    pub fn shut_down(&self) {
        self.inner.stop.cancel();
    }

    /// Serves an accepted connection until it ends. No bytes may have been read from it. Replies wait for
    /// each other unless `TCP_NODELAY` is set. The client may make all requests unless it is a `user`.
    ///
    /// # Errors
    /// If the connection breaks or the client violates the protocol.
    pub async fn serve(
        &self,
        reader: impl AsyncRead + Send + Unpin,
        writer: impl AsyncWrite + Send + Unpin + 'static,
        user: Option<ConnectedUser>,
    ) -> Result<(), ServeError> {
        connection::serve(self, reader, writer, user).await
    }

    /// A non-generic [`serve`](Self::serve), which is compiled fully optimised here and not in the caller's crate.
    pub fn serve_halves(
        &self,
        (reader, writer): Halves,
        user: Option<ConnectedUser>,
    ) -> BoxFuture<'_, Result<(), ServeError>> {
        Box::pin(self.serve(reader, writer, user))
    }

    /// Executes a request of this process. Appends, and requests without disk I/O, are executed
    /// before this returns.
    pub(crate) fn call(&self, request: Request) -> oneshot::Receiver<Result<Response, PeerError>> {
        let (sender, receiver) = oneshot::channel();
        // Local appends are executed before this returns, so there is nothing to wait for. The caller may be a worker,
        // which must not go on after a panic within the store.
        drop(OnPanic::Abort.during(|| self.dispatch(request, Responder::Local(sender))));
        self.inner.syncer.begin();
        receiver
    }

    /// Executes a request on the right thread. Returns a handle for an append on the blocking pool.
    /// The connection must wait for it before its next request, to preserve the order.
    fn dispatch(&self, request: Request, responder: Responder) -> Option<JoinHandle<()>> {
        if !self.service().is_usable() {
            responder.unusable();
            return None;
        }
        if self.inner.stop.is_cancelled() {
            responder.reply(Err(Refusal::ShuttingDown));
            return None;
        }
        if request.delegated_bytes().is_some() {
            self.take_on(request, responder);
            return None;
        }
        let in_place = match &request {
            Request::Seal { block, epoch, seal } => {
                self.service().can_seal_at_once(*block, *epoch, *seal)
            }
            Request::Append(append) => {
                matches!(responder, Responder::Local(_)) || !uses_direct_io(append)
            }
            Request::Suspect { .. }
            | Request::Status
            | Request::FullStatus
            | Request::Probe { .. } => true,
            Request::State(query) => !query.verify,
            Request::Read { .. } | Request::ReadMany(_) => {
                if let Some(read) = self.read_cached(&request) {
                    responder.reply(read.map(Response::Data));
                    return None;
                }
                false
            }
            _ => false,
        };
        if in_place {
            self.execute(request, responder);
            return None;
        }
        if let Some((volume, _)) = request.blocks_read() {
            self.inner.reads.lock().push(volume, (request, responder));
            self.start_reads();
            return None;
        }
        let is_append = matches!(request, Request::Append(_));
        let server = self.clone();
        let execute = move || _ = server.execute_and_send(request, responder);
        let executing = self.inner.runtime.spawn_blocking(execute);
        is_append.then_some(executing)
    }

    /// The result of a read, unless that has to wait for the disk.
    fn read_cached(&self, request: &Request) -> Option<Result<Bytes, Refusal>> {
        let (service, direct) = (self.service(), self.inner.direct.get());
        let read = match request {
            _ if direct.is_some_and(|it| !it.expects_hit(service, request)) => None,
            Request::Read { block, ranges } => service.read_cached(*block, ranges).transpose(),
            Request::ReadMany(ranges) => service.read_many(ranges, true).transpose(),
            _ => None,
        };
        direct.inspect(|direct| direct.count(read.is_some()));
        read
    }

    /// Begins the direct reads that the disk can take, until the next read needs a thread.
    fn next_read(&self) -> Option<DiskRead> {
        loop {
            let ((request, responder), turn) = self.inner.reads.lock().pop()?;
            let read = DiskRead { request, responder, turn };
            let Some(direct) = self.inner.direct.get() else { return Some(read) };
            if let read @ Some(_) = direct.begin(self, read) {
                return read;
            }
        }
    }

    /// Begins each read that the disk can take.
    fn start_reads(&self) {
        while let Some(read) = self.next_read() {
            self.read_on_thread(read);
        }
    }

    /// The thread then continues with the waiting reads.
    fn read_on_thread(&self, read: DiskRead) {
        let (server, mut next) = (self.clone(), Some(read));
        self.inner.runtime.spawn_blocking(move || {
            while let Some(read) = next {
                let blocks = read.blocks();
                let took = server.execute_and_send(read.request, read.responder);
                server.end_turn(read.turn, took / blocks);
                next = server.next_read();
                server.start_reads();
            }
        });
    }

    /// A read `took` so long for each of its blocks.
    fn end_turn(&self, turn: Turn, took: Duration) {
        self.service().record_read(took);
        self.inner.reads.lock().done(turn, took);
    }

    /// Executes a request and sends its reply. Returns how long the execution has taken.
    fn execute_and_send(&self, request: Request, responder: Responder) -> Duration {
        let outbox = responder.outbox();
        let began = Instant::now();
        self.execute(request, responder);
        let took = began.elapsed();
        self.inner.syncer.begin();
        outbox.inspect(|outbox| outbox.flush());
        took
    }

    fn execute(&self, request: Request, mut responder: Responder) {
        let is_write = match &request {
            Request::Append(append) => append.data.length() > 0,
            other => {
                matches!(other, Request::Put { .. } | Request::PutPiece { .. } | Request::Relay(_))
            }
        };
        let stopwatch = is_write.then(Stopwatch::start).flatten();
        let is_of_client = matches!(request, Request::Append(_) | Request::Relay(_))
            || request.blocks_read().is_some();
        let waits_since = is_of_client.then(Instant::now);
        let result = self.inner.service.execute(request);
        match (&result, stopwatch) {
            (Ok(_), Some(stopwatch)) => {
                self.service().counters().writes.record(stopwatch.elapsed())
            }
            (Err(Refusal::Disk), _) => self.service().counters().errors += 1,
            _ => {}
        }
        responder.release_payload();
        match result {
            Ok((response, Due::Now)) => {
                waits_since.inspect(|since| self.service().client_load.add_wait(since.elapsed()));
                responder.reply(Ok(response));
            }
            Ok((response, Due::AfterSync)) => {
                self.inner.syncer.after_sync(Waiter { response, responder, waits_since })
            }
            Err(refusal) => responder.reply(Err(refusal)),
        }
    }
}

/// Whether the store writes the data with direct I/O, which waits for the disk.
fn uses_direct_io(append: &Append) -> bool {
    append.past_cache && LARGE_TRANSFER <= append.data.length()
}

impl Responder {
    /// Releases the memory budget for the payload of the request.
    fn release_payload(&mut self) {
        if let Responder::Remote(reply_to) = self {
            reply_to.release_payload();
        }
    }

    /// The send queue for a remote reply. The caller must flush it.
    fn outbox(&self) -> Option<Arc<Outbox>> {
        match self {
            Responder::Remote(reply_to) => Some(reply_to.outbox()),
            Responder::Local(_) => None,
        }
    }

    /// Replies that the store cannot be used now. This says nothing about its copies, which may be intact.
    fn unusable(self) {
        match self {
            // The connection is about to be closed.
            Responder::Remote(_) => self.reply(Err(Refusal::ShuttingDown)),
            Responder::Local(sender) => drop(sender.send(Err(PeerError::StoreDown))),
        }
    }

    /// Sends the reply. Remote replies are only queued, so that several can be sent in one write.
    fn reply(self, result: Result<Response, Refusal>) {
        match self {
            Responder::Remote(reply_to) => reply_to.queue(result),
            // The caller may have stopped waiting.
            Responder::Local(sender) => drop(sender.send(result.map_err(PeerError::Refused))),
        }
    }
}
