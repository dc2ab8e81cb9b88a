//! The server: accepts connections, serves them, and shuts them down in an orderly way.

mod parking;
mod places;

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use torus_base::chain;
use tracing::{Instrument, Span, debug, debug_span, warn};

use self::places::{Permit, Places};
use crate::check::ConnectionParams;
use crate::handshake::{Encryption, Handshake};
use crate::listener::{Connection, Listener};
use crate::migration::{Helpers, Movable, Socket, ThreadMigration};
use crate::negotiate::{Negotiated, Next, negotiate};
use crate::parked::{Backlog, Parked, ParkedState};
use crate::reservation::Budget;
use crate::siblings::{Families, Member, Siblings};
use crate::tls::exports_for;
use crate::transmission::{End, Settings, transmit};
use crate::wire::Headers;
use crate::{Export, Exports, Progress, Tls};

/// How long the server continues to read and discard data after its last reply. If it closed the
/// socket at once, the kernel could discard replies that the client has not read yet.
const LINGER: Duration = Duration::from_millis(500);
/// The delay after accepting a connection failed, for example because the process has no free file
/// descriptor.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The limits of a server.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The largest number of connections. Further ones are closed at once.
    pub max_connections: usize,
    /// The largest number of connections from one IP address.
    pub max_connections_per_address: usize,
    /// The timeout for a client's part of the handshake. It starts again after each question about
    /// an export.
    pub handshake_timeout: Duration,
    /// A connection is closed if the client makes no progress in sending a request or receiving a
    /// reply for this time. While others wait for its memory, it must transfer 1 MiB in this time.
    pub stall_timeout: Duration,
    /// How long a shutdown waits for requests in flight.
    pub drain_timeout: Duration,
    /// The memory limit for payloads of all connections together, in bytes. The first MiB of each
    /// connection does not count.
    pub max_payload_bytes: u64,
    /// All clients must use TLS, with certificates.
    pub tls: Option<Tls>,
    pub helpers: Helpers,
    /// At a shutdown, the connections are sent here instead of being closed. Those with TLS cannot be: their keys are in this
    /// process.
    pub parking: Option<UnboundedSender<Parked>>,
}

impl ServerOptions {
    fn parks(&self) -> bool {
        self.parking.is_some() && self.tls.is_none()
    }
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            max_connections: 800,
            max_connections_per_address: 100,
            handshake_timeout: Duration::from_secs(10),
            stall_timeout: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(30),
            max_payload_bytes: 1 << 30,
            tls: None,
            helpers: Helpers::default(),
            parking: None,
        }
    }
}

/// An NBD server.
#[derive(Debug)]
pub struct Server;

impl Server {
    /// Serves clients until `shutdown`. Then finishes the requests in flight, closes all exports
    /// and returns. Later requests get no reply, so that clients repeat them when they reconnect.
    pub async fn serve(
        listener: Listener,
        exports: Arc<dyn Exports>,
        shutdown: CancellationToken,
        options: ServerOptions,
    ) {
        Self::serve_parked(listener, Vec::new(), exports, shutdown, options).await;
    }

    /// Like [`serve`](Self::serve), and continues the connections that a former server has [parked](ServerOptions::parking).
    pub fn serve_parked(
        listener: Listener,
        parked: Vec<Parked>,
        exports: Arc<dyn Exports>,
        shutdown: CancellationToken,
        options: ServerOptions,
    ) -> BoxFuture<'static, ()> {
        // An `async fn` would be compiled in the crate of each caller, and the data path with it.
        Box::pin(Self::accept_all(listener, parked, exports, shutdown, options))
    }

    async fn accept_all(
        listener: Listener,
        parked: Vec<Parked>,
        exports: Arc<dyn Exports>,
        shutdown: CancellationToken,
        options: ServerOptions,
    ) {
        let (mut places, families) = (Places::default(), Families::default());
        let budget = Budget::new(options.max_payload_bytes);
        let end_connections = CancellationToken::new();
        // A client in its handshake may go on, so that its connection can be parked.
        let end_handshakes =
            if options.parks() { CancellationToken::new() } else { end_connections.child_token() };
        let options = Arc::new(options);
        let mut start = |connection: Connection, state, tasks: &mut JoinSet<()>| {
            let place = match places.take(connection.client(), &options) {
                Ok(place) => place,
                Err(full) => {
                    return warn!(client = connection.name(), "rejected a connection: {full}");
                }
            };
            let context = ConnectionContext {
                exports: Arc::clone(&exports),
                shutdown: end_connections.clone(),
                end_handshake: end_handshakes.clone(),
                options: Arc::clone(&options),
                budget: budget.clone(),
                socket: Some(connection.socket()),
                inode: connection.inode(),
                process: connection.process(),
                families: families.clone(),
                migration: ThreadMigration::new(&options.helpers),
                _permit: place,
            };
            context.spawn(connection, state, tasks);
        };
        let mut connections = JoinSet::new();
        for (connection, state) in parked.into_iter().filter_map(parking::unpack) {
            start(connection, Some(state), &mut connections);
        }
        loop {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => break,
                Some(ended) = connections.join_next(), if !connections.is_empty() => reap(ended),
                accepted = listener.accept() => match accepted {
                    Ok(connection) => start(connection, None, &mut connections),
                    Err(error) => accept_failed(&error, &shutdown).await,
                },
            }
        }
        // In this order, as clients reconnect at once. Linux may forget a connection that is made while the listener
        // closes, without a reset. Its client would wait for the greeting for ever.
        drop(listener);
        end_connections.cancel();
        if timeout(options.handshake_timeout, reap_all(&mut connections)).await.is_err() {
            end_handshakes.cancel();
            reap_all(&mut connections).await;
        }
    }

    /// Serves one client, which is connected by this stream. Returns after the client has
    /// disconnected, or after `shutdown`, which it treats like [`serve`](Self::serve).
    pub async fn serve_client<S>(
        stream: S,
        exports: Arc<dyn Exports>,
        shutdown: CancellationToken,
        options: ServerOptions,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let budget = Budget::new(options.max_payload_bytes);
        let context = ConnectionContext {
            exports,
            end_handshake: shutdown.clone(),
            shutdown,
            options: Arc::new(options),
            budget,
            socket: None,
            inode: None,
            process: None,
            families: Families::default(),
            migration: ThreadMigration::new(&Helpers::default()),
            _permit: Permit::default(),
        };
        context.run(stream).await;
    }

    /// Serves one export to the kernel's client: without a handshake and with simple replies.
    /// Returns after the connection has ended, or after `shutdown`, which it treats like
    /// [`serve`](Self::serve). Closes the export. Returns whether the client has asked to disconnect.
    /// `siblings` are the connections of the same device.
    ///
    /// `progress` is shared by the connections of a device. While requests wait for long, the limit for payloads does not
    /// apply: otherwise a few writes that wait for space would keep all reads behind them from being received.
    pub async fn serve_stream(
        stream: UnixStream,
        export: Arc<dyn Export>,
        siblings: Siblings,
        progress: Progress,
        shutdown: CancellationToken,
        options: ServerOptions,
    ) -> bool {
        let migration = ThreadMigration::new(&options.helpers);
        let serving = Arc::clone(&migration).run(async move {
            let params = ConnectionParams::new(&export.info(), Headers::Simple, Vec::new());
            let settings = Settings {
                shutdown: &shutdown,
                parks: false,
                migration: &migration,
                budget: Budget::new(options.max_payload_bytes),
                // The kernel is trusted, and losing its connection would interrupt the users of the
                // device.
                stall_timeout: None,
                drain_timeout: options.drain_timeout,
                member: Some(siblings.join(stream.as_raw_fd())),
                progress: Some(progress),
            };
            let mut stream = Movable::new(stream, &migration);
            let end =
                transmit(&mut stream, Backlog::default(), export.as_ref(), params, settings).await;
            close(stream, export.as_ref(), &end).await;
            end
        });
        matches!(serving.await, End::Disconnected)
    }
}

async fn reap_all(connections: &mut JoinSet<()>) {
    while let Some(ended) = connections.join_next().await {
        reap(ended);
    }
}

fn reap(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended {
        warn!(error = %chain(&error), "the task of a connection panicked");
    }
}

async fn accept_failed(error: &io::Error, shutdown: &CancellationToken) {
    // The client disconnected before it was accepted.
    if error.kind() == io::ErrorKind::ConnectionAborted {
        return;
    }
    warn!(error = %chain(error), "cannot accept a connection");
    let _ = timeout(ACCEPT_RETRY_DELAY, shutdown.cancelled()).await;
}

/// The parts of the server that a connection uses.
struct ConnectionContext {
    exports: Arc<dyn Exports>,
    shutdown: CancellationToken,
    end_handshake: CancellationToken,
    options: Arc<ServerOptions>,
    budget: Budget,
    /// Is open until the connection has ended.
    socket: Option<RawFd>,
    /// Of a Unix socket.
    inode: Option<u64>,
    process: Option<u32>,
    families: Families,
    migration: Arc<ThreadMigration>,
    _permit: Permit,
}

impl ConnectionContext {
    /// `state` is that of a parked connection.
    fn spawn(self, connection: Connection, state: Option<ParkedState>, tasks: &mut JoinSet<()>) {
        match connection {
            Connection::Tcp(stream, peer) => {
                tasks.spawn(self.roam(stream, state, debug_span!("nbd", %peer)))
            }
            Connection::Unix(stream) => tasks.spawn(self.roam(stream, state, debug_span!("nbd"))),
        };
    }

    async fn roam(self, stream: impl Socket, state: Option<ParkedState>, span: Span) {
        let (stream, migration) =
            (Movable::new(stream, &self.migration), Arc::clone(&self.migration));
        match state {
            Some(state) => migration.run(self.resume(stream, state).instrument(span)).await,
            None => migration.run(self.run(stream).instrument(span)).await,
        }
    }

    async fn run<S>(mut self, stream: S)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let tls = self.options.tls.clone();
        let encryption = tls.as_ref().map_or(Encryption::Unsupported, |_| Encryption::Required);
        let mut greeting = BytesMut::new();
        let handshake = Handshake::new(encryption, &mut greeting);
        let starting = self.negotiate_and_serve(stream, handshake, greeting).await;
        if let (Some((stream, handshake)), Some(tls)) = (starting, tls) {
            match timeout(self.options.handshake_timeout, tls.acceptor.accept(stream)).await {
                Ok(Ok(stream)) => {
                    self.exports = exports_for(&stream, self.exports);
                    self.negotiate_and_serve(stream, handshake, BytesMut::new()).await;
                }
                Ok(Err(error)) => warn!(error = %chain(&error), "a client could not start TLS"),
                Err(_) => debug!("the client took too long to start TLS"),
            }
        }
    }

    /// Returns the connection if the client wants to start TLS.
    async fn negotiate_and_serve<S>(
        &self,
        mut stream: S,
        handshake: Handshake,
        out: BytesMut,
    ) -> Option<(S, Handshake)>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let (exports, time_limit) = (self.exports.as_ref(), self.options.handshake_timeout);
        let negotiated =
            negotiate(&mut stream, handshake, out, exports, &self.end_handshake, time_limit).await;
        match negotiated {
            Ok(Next::StartTls(handshake)) => return Some((stream, handshake)),
            Ok(Next::Serve(Negotiated { name, export, agreement, input })) => {
                let params =
                    ConnectionParams::new(&agreement.info, agreement.headers, agreement.contexts);
                let backlog = Backlog { input: input.into(), output: Vec::new() };
                let member = self.join(&name);
                self.serve(stream, name, export, params, backlog, member).await;
            }
            Err(error) => {
                debug!(error = %chain(&error), "the handshake failed");
                close_gracefully(&mut stream).await;
            }
        }
        None
    }

    fn join(&self, name: &str) -> Option<Member> {
        self.socket.map(|socket| self.families.of(name).join(socket))
    }

    async fn serve<S>(
        &self,
        mut stream: S,
        name: String,
        export: Arc<dyn Export>,
        params: ConnectionParams,
        backlog: Backlog,
        member: Option<Member>,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        if let Some(inode) = self.inode {
            export.connected_locally(inode);
        }
        if let Some(process) = self.process {
            export.connected_from(process);
        }
        let settings = Settings {
            shutdown: &self.shutdown,
            parks: self.options.parks() && self.socket.is_some(),
            migration: &self.migration,
            budget: self.budget.clone(),
            stall_timeout: Some(self.options.stall_timeout),
            drain_timeout: self.options.drain_timeout,
            member,
            progress: None,
        };
        let mut end =
            transmit(&mut stream, backlog, export.as_ref(), params.clone(), settings).await;
        if let End::Parked(backlog) = &mut end
            && let Some(token) = export.park()
        {
            let ConnectionParams { headers, contexts, .. } = params;
            self.park(&ParkedState {
                name,
                headers,
                contexts,
                token,
                backlog: std::mem::take(backlog),
            });
        }
        close(stream, export.as_ref(), &end).await;
    }
}

/// Closes the export and the stream of a transmission that has ended.
async fn close<S>(mut stream: S, export: &dyn Export, end: &End)
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    match end {
        End::Disconnected
        | End::Eof
        | End::Drained
        | End::Parked(_)
        | End::Replaced
        | End::Orphaned => {
            debug!(%end, "connection closed");
        }
        End::Abandoned | End::Stalled | End::Protocol(_) | End::Broken(_) => {
            warn!(error = %chain(end), "connection closed");
        }
    }
    if matches!(end, End::Disconnected) {
        export.disconnected();
    }
    // Close the export before the connection. A client may wait for the end of the connection and
    // then open the export again.
    export.close().await;
    match end {
        End::Broken(_)
        | End::Stalled
        | End::Eof
        | End::Parked(_)
        | End::Replaced
        | End::Orphaned => {}
        End::Disconnected => drop(stream.shutdown().await),
        End::Drained | End::Abandoned | End::Protocol(_) => {
            close_gracefully(&mut stream).await;
        }
    }
}

/// Shuts down the sending side, then reads and discards data for up to [`LINGER`].
async fn close_gracefully<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S) {
    if stream.shutdown().await.is_err() {
        return;
    }
    let mut discarded = [0; 4096];
    let drained = async { while matches!(stream.read(&mut discarded).await, Ok(1..)) {} };
    let _ = timeout(LINGER, drained).await;
}
