//! Serves all protocols on the daemon's port.
//!
//! The first message of a TLS handshake says what a connection is for, so the right thread can perform the
//! handshake and serve the connection. Without TLS, the first bytes of the protocol say it.
//!
//! Data connections are served on the data threads. Members are served on the control runtime, together
//! with the metadata group, and clients there or on the calls runtime.

mod handshakes;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::select_all;
use futures::{Stream, StreamExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;
use torus_dial::{
    Caller, Dial, Identity, PeekedStream, Protocol, Socket, plain_halves, server_halves,
};

use self::handshakes::{PendingHandshake, PendingHandshakes};
use crate::access::Access;
use crate::storage::Storage;
use crate::threads::DataThreads;

/// Timeout for the first bytes of a connection, and for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed accept. The process may be out of file descriptors until connections close.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Interval at which incomplete first bytes are read again.
const PEEK_INTERVAL: Duration = Duration::from_millis(5);
/// The first message of a TLS handshake is shorter, in bytes.
const FIRST_MESSAGE_MAX: usize = 4096;

/// Client connections that the control runtime serves at a time, in addition to those of members. Their
/// requests need no switch to another thread, so a single client has a lower latency. More connections
/// would take too much CPU time from the metadata group.
const CONTROL_CLIENTS: usize = 4;

/// What serves the connections, apart from the control runtime.
pub(crate) struct Backends {
    pub(crate) storage: Arc<Storage>,
    pub(crate) data: Arc<DataThreads>,
    /// The runtime for most gRPC calls.
    pub(crate) calls: Handle,
    /// `None`: all connections are in plain text.
    pub(crate) access: Option<Arc<Access>>,
}

/// A connection after the handshake.
type Secured = Box<dyn Socket>;
/// Connections of members, which may use the Raft protocol or gRPC.
type Members = ReceiverStream<io::Result<Secured>>;
/// A connection for a gRPC server.
type Call = PeekedStream<Secured>;

/// Serves the connections of `listeners` until `stop`. Must be called on the control runtime. `routes` are
/// the gRPC services of the metadata. `demux` removes the connections for Raft and returns those for gRPC.
pub(crate) fn start<S>(
    listeners: Vec<TcpListener>,
    routes: Routes,
    demux: impl FnOnce(Members) -> S,
    backends: Backends,
    stop: CancellationToken,
) -> JoinHandle<()>
where
    S: Stream<Item = io::Result<Call>> + Send + 'static,
{
    let Backends { storage, data, calls: calls_runtime, access } = backends;
    let (members, incoming) = mpsc::channel(64);
    let (control, control_connections) = mpsc::channel(64);
    let (calls, calls_connections) = mpsc::channel(64);
    let servers = [
        tokio::spawn(serve(routes.clone(), control_connections, stop.clone())),
        calls_runtime.spawn(serve(routes, calls_connections, stop.clone())),
    ];
    let member_calls = forward(demux(ReceiverStream::new(incoming)), control.clone());
    let stopped = stop.clone();
    tokio::spawn(async move { stopped.run_until_cancelled(member_calls).await });
    let places = Arc::new(Semaphore::new(CONTROL_CLIENTS));
    let port = Arc::new(Port { storage, access, calls_runtime, members, control, calls, places });
    let handshakes = Arc::new(PendingHandshakes::default());
    let mut accepted = select_all(listeners.into_iter().map(TcpListenerStream::new));
    tokio::spawn(async move {
        while let Some(Some(accepted)) = stop.run_until_cancelled(accepted.next()).await {
            match accepted {
                Ok(stream) => {
                    let address = stream.peer_addr().ok().map(|address| address.ip());
                    match address.and_then(|address| handshakes.admit(address)) {
                        Some(handshake) => {
                            tokio::spawn(Arc::clone(&port).dispatch(
                                stream,
                                handshake,
                                data.next(),
                            ));
                        }
                        None => {
                            tracing::debug!(
                                ?address,
                                "rejected a connection: too many handshakes are in progress"
                            )
                        }
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
        drop(accepted);
        for server in servers {
            if let Err(error) = server.await {
                tracing::error!(%error, "the task of a gRPC server failed");
            }
        }
    })
}

/// Serves `routes` within this process. Returns how to connect as a caller whose identity is known.
pub(crate) fn in_process(
    routes: Routes,
    runtime: &Handle,
    stop: CancellationToken,
) -> impl Fn(Caller) -> Dial + use<> {
    let (server, connections) = mpsc::channel(64);
    runtime.spawn(serve(routes, connections, stop));
    move |caller| {
        let server = server.clone();
        Dial::by(move |_| {
            let ((near, far), server) = (tokio::io::duplex(64 << 10), server.clone());
            let call = PeekedStream::unread(Box::new(far) as Secured, Some(caller.clone()));
            Box::pin(async move {
                server
                    .send(call)
                    .await
                    .map_err(|_| io::Error::other("the daemon is shutting down"))?;
                Ok(Box::new(near) as Secured)
            })
        })
    }
}

/// Passes the gRPC connections of members to the server.
async fn forward(members: impl Stream<Item = io::Result<Call>>, server: mpsc::Sender<Call>) {
    let mut members = std::pin::pin!(members);
    while let Some(connection) = members.next().await {
        match connection {
            Ok(connection) => drop(server.send(connection).await),
            Err(error) => tracing::debug!(%error, "a connection failed before its first call"),
        }
    }
}

/// Runs a gRPC server on these connections until `stop`.
async fn serve(routes: Routes, connections: mpsc::Receiver<Call>, stop: CancellationToken) {
    let server = Server::builder()
        .tcp_nodelay(true)
        .http2_keepalive_interval(Some(Duration::from_secs(5)))
        .http2_keepalive_timeout(Some(Duration::from_secs(5)))
        .add_routes(routes);
    let connections = ReceiverStream::new(connections).map(Ok::<_, Infallible>);
    let ended = server.serve_with_incoming_shutdown(connections, stop.cancelled_owned()).await;
    if let Err(error) = ended {
        tracing::error!(%error, "a gRPC server failed");
    }
}

/// Distributes new connections to the threads that serve them.
struct Port {
    storage: Arc<Storage>,
    access: Option<Arc<Access>>,
    calls_runtime: Handle,
    members: mpsc::Sender<io::Result<Secured>>,
    control: mpsc::Sender<Call>,
    calls: mpsc::Sender<Call>,
    /// For clients on the control runtime.
    places: Arc<Semaphore>,
}

impl Port {
    /// Finds out what a connection is for, and serves it on the right thread: `data` if it is for blocks.
    async fn dispatch(
        self: Arc<Self>,
        stream: TcpStream,
        handshake: PendingHandshake,
        data: Handle,
    ) {
        let protocol = async {
            stream.set_nodelay(true)?;
            protocol_of(&stream, self.access.is_some()).await
        };
        let protocol = match in_time(protocol).await {
            Ok(protocol) => protocol,
            Err(error) => return log(&error),
        };
        let is_client = protocol == Protocol::Client;
        let place = is_client.then(|| Arc::clone(&self.places).try_acquire_owned().ok()).flatten();
        let runtime = match protocol {
            Protocol::Data if !self.storage.is_stalled() => data,
            Protocol::Client if place.is_some() => Handle::current(),
            Protocol::Member => Handle::current(),
            Protocol::Data | Protocol::Client | Protocol::Credentials => self.calls_runtime.clone(),
        };
        // Registers the socket with that runtime.
        let moved = stream.into_std();
        runtime.spawn(async move {
            let served = async {
                self.serve(TcpStream::from_std(moved?)?, protocol, place, handshake).await
            };
            if let Err(error) = served.await {
                log(&error);
            }
        });
    }

    async fn serve(
        &self,
        stream: TcpStream,
        protocol: Protocol,
        place: Option<OwnedSemaphorePermit>,
        handshake: PendingHandshake,
    ) -> io::Result<()> {
        let storage = &self.storage;
        let address = stream.peer_addr()?.ip().to_canonical();
        let Some(access) = &self.access else {
            drop(handshake);
            if protocol == Protocol::Data {
                storage.serve(plain_halves(stream), None).await;
            } else {
                let caller = Some(Caller { user: None, address });
                self.pass_on(Box::new(stream), protocol, caller, place).await;
            }
            return Ok(());
        };
        let is_local = address.is_loopback() || address == stream.local_addr()?.ip().to_canonical();
        let (stream, identity) = in_time(access.authorities.tls().accept(stream, protocol)).await?;
        if let Some(identity @ Identity::User(id, user)) = &identity {
            let (authority, lifetime) = (stream.reader().authority(), stream.reader().lifetime());
            access.authorities.note(identity, address, authority);
            access.look_up(*id, user, authority, lifetime).await;
        }
        if protocol == Protocol::Credentials {
            return in_time(access.answer(stream, identity, address, is_local)).await;
        }
        drop(handshake);
        let user = match identity {
            Some(Identity::User(id, user)) => Some(Arc::new((id, user))),
            Some(Identity::Peer(_)) => None,
            None => return Err(io::Error::other("the client is nobody")),
        };
        match protocol {
            Protocol::Data => {
                storage
                    .serve(server_halves(stream), user.map(|user| access.users.connected(user)))
                    .await;
            }
            Protocol::Member if user.is_some() => {
                return Err(io::Error::other("the client is not a peer, but uses their protocol"));
            }
            _ => {
                let caller = user.map(|user| Caller { user: Some(user), address });
                self.pass_on(Box::new(stream), protocol, caller, place).await;
            }
        }
        Ok(())
    }

    /// Passes a connection on to one of the servers. `caller`: `None` for a daemon.
    async fn pass_on(
        &self,
        connection: Secured,
        protocol: Protocol,
        caller: Option<Caller>,
        place: Option<OwnedSemaphorePermit>,
    ) {
        let is_open = match (protocol, place) {
            (Protocol::Member, _) => self.members.send(Ok(connection)).await.is_ok(),
            (_, Some(place)) => {
                let connection = PeekedStream::unread(connection, caller).keeping(place);
                self.control.send(connection).await.is_ok()
            }
            (_, None) => self.calls.send(PeekedStream::unread(connection, caller)).await.is_ok(),
        };
        if !is_open {
            tracing::debug!("rejected a connection: the daemon is shutting down");
        }
    }
}

fn log(error: &io::Error) {
    tracing::debug!(%error, "a connection failed before its first request");
}

/// Limits the time until a connection is served.
async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(HANDSHAKE_TIMEOUT, step).await.map_err(io::Error::from).flatten()
}

/// What a connection is for. Consumes no bytes.
async fn protocol_of(stream: &TcpStream, is_secure: bool) -> io::Result<Protocol> {
    let mut first = [0; FIRST_MESSAGE_MAX];
    loop {
        let count = stream.peek(&mut first).await?;
        let protocol = match is_secure {
            true => Protocol::of_client(&first[..count])?,
            false => plain_protocol(&first[..count]),
        };
        match protocol {
            Some(protocol) => return Ok(protocol),
            None if count == 0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            None if count == first.len() => return Err(io::ErrorKind::InvalidData.into()),
            // `peek` returns at once if any bytes are there, so it cannot wait for the rest.
            None => tokio::time::sleep(PEEK_INTERVAL).await,
        }
    }
}

/// The protocol that starts with these bytes. `None` if more are needed.
fn plain_protocol(first: &[u8]) -> Option<Protocol> {
    /// The protocols of members start with this, and so does the data protocol.
    const TORUS: &[u8] = b"TORUS";
    let magic = &torus_distributor::MAGIC;
    if !first.starts_with(&TORUS[..first.len().min(TORUS.len())]) {
        return Some(Protocol::Client);
    }
    let start = first.get(..magic.len())?;
    Some(if start == magic { Protocol::Data } else { Protocol::Member })
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use torus_dial::MEMBER;

    use super::*;

    #[tokio::test]
    async fn the_control_runtime_serves_members_and_a_limited_number_of_clients() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (members, mut member) = mpsc::channel(64);
        let (control, mut controlled) = mpsc::channel(64);
        let (calls, mut called) = mpsc::channel(64);
        let places = Arc::new(Semaphore::new(CONTROL_CLIENTS));
        let port = Arc::new(Port {
            storage: Arc::new(Storage::new(
                true,
                Arc::new(torus_metadata::TempService::new()),
                &Default::default(),
            )),
            access: None,
            calls_runtime: Handle::current(),
            members,
            control,
            calls,
            places,
        });
        let handshakes = Arc::new(PendingHandshakes::default());
        let clients = async {
            let connect = async |first: &[u8; 8]| {
                let mut client = TcpStream::connect(address).await.unwrap();
                client.write_all(first).await.unwrap();
                let (stream, address) = listener.accept().await.unwrap();
                let handshake = handshakes.admit(address.ip()).unwrap();
                Arc::clone(&port).dispatch(stream, handshake, Handle::current()).await;
                client
            };
            let mut clients = Vec::new();
            let mut served = Vec::new();
            for _ in 0..CONTROL_CLIENTS {
                clients.push(connect(b"PRI * HT").await);
                served.push(controlled.recv().await.unwrap());
            }
            clients.push(connect(b"PRI * HT").await);
            called.recv().await.unwrap();
            clients.push(connect(&MEMBER).await);
            member.recv().await.unwrap().unwrap();
            drop(served.pop());
            clients.push(connect(b"PRI * HT").await);
            controlled.recv().await.unwrap();
        };
        tokio::time::timeout(HANDSHAKE_TIMEOUT, clients).await.unwrap();
    }

    #[test]
    fn protocols_are_told_by_their_first_bytes() {
        let found = |first| plain_protocol(first);
        assert_eq!(found(b""), None);
        assert_eq!(found(b"TORUSDP"), None);
        assert_eq!(found(&torus_distributor::MAGIC), Some(Protocol::Data));
        assert_eq!(found(b"TORUSRF1"), Some(Protocol::Member));
        assert_eq!(found(&MEMBER), Some(Protocol::Member));
        assert_eq!(found(b"PRI * HTTP/2.0"), Some(Protocol::Client));
        assert_eq!(found(b"TORS"), Some(Protocol::Client));
    }
}
