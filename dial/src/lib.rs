//! Connects to the daemons of a cluster, over TCP with TLS or a simulated network.
//!
//! [`security`] says how a process identifies itself, [`tls`] how connections are secured, and
//! [`authority`] who signs the certificates.

mod authority;
pub mod expiry;
mod identity;
mod metered;
mod names;
mod once;
mod peeked;
mod security;
pub mod small_file;
mod tls;
mod web;

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint, Uri};

pub use authority::{Authority, Credentials, CredentialsError, fingerprint_of};
pub use identity::{Access, Caller, Duty, Identity, Name, Quota, Role, User};
pub use metered::{MeteredSocket, TcpCounts};
pub use names::{is_own_address, is_own_socket};
pub use peeked::{MEMBER, PeekedStream};
pub use security::{
    Halves, Security, ask_for_credentials, authority_at, connect_for_data, connect_for_relays,
    has_several_clusters, is_plain, newest_authority_at, plain_halves, secure_process,
    server_halves,
};
#[cfg(feature = "bench")]
pub use tls::bench;
#[cfg(any(test, feature = "fuzz"))]
pub use tls::fuzz;
pub use tls::{Protocol, TlsClient, TlsReader, TlsServer, TlsStream, TlsWriter, peer_tls};
pub use web::WebTls;

/// How long connecting may take. A member on the same network answers at once or is down.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long connecting to one address of a host name may take if it has further addresses.
const ADDRESS_TIMEOUT: Duration = Duration::from_millis(300);

/// A connection that carries bytes in both directions.
pub trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

/// A connection attempt.
pub type Connecting = BoxFuture<'static, io::Result<Box<dyn Socket>>>;

/// Connects to a `HOST:PORT`.
#[derive(Clone, Default)]
pub struct Dial {
    /// `None`: by TCP, [secured](Security) like all connections of the process.
    connect: Option<Arc<dyn Fn(String) -> Connecting + Send + Sync>>,
    is_member: bool,
}

impl Dial {
    /// Uses `connect` to make connections.
    pub fn by(connect: impl Fn(String) -> Connecting + Send + Sync + 'static) -> Self {
        Self { connect: Some(Arc::new(connect)), is_member: false }
    }

    /// Connects with other credentials than those of the process.
    pub fn with_credentials(client: TlsClient) -> Self {
        Self::by(move |address| security::connect_as(client.clone(), address))
    }

    /// The same for a member of the group. It says so first on every connection of a gRPC channel, so that
    /// servers can distinguish it from clients.
    #[must_use]
    pub fn for_member(self) -> Self {
        Self { is_member: true, ..self }
    }

    /// A new connection to `HOST:PORT`; an error after one second.
    pub async fn connect(&self, address: &str) -> io::Result<Box<dyn Socket>> {
        let protocol = if self.is_member { Protocol::Member } else { Protocol::Client };
        let connecting = match &self.connect {
            Some(connect) => connect(address.to_owned()),
            None => security::connect(address.to_owned(), protocol),
        };
        let limited = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        limited.map_err(|late| io::Error::new(io::ErrorKind::TimedOut, late))?
    }

    /// A gRPC channel to an endpoint, which connects on the first request.
    pub fn channel(&self, endpoint: &Endpoint) -> Channel {
        let dial = self.clone();
        endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
            let dial = dial.clone();
            async move {
                let address = uri.authority().map_or("", |authority| authority.as_str());
                let mut socket = dial.connect(address).await?;
                if dial.is_member {
                    socket.write_all(&MEMBER).await?;
                }
                Ok::<_, io::Error>(TokioIo::new(socket))
            }
        }))
    }
}

async fn tcp(address: String) -> io::Result<TcpStream> {
    tcp_by(address, TcpStream::connect).await
}

async fn tcp_by<F: Future<Output = io::Result<TcpStream>>>(
    address: String,
    connect: impl Fn(std::net::SocketAddr) -> F,
) -> io::Result<TcpStream> {
    let mut addresses = names::resolve(address).await?.into_iter().peekable();
    let mut failed = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    while let Some(address) = addresses.next() {
        let connecting = connect(address);
        let connected = match addresses.peek() {
            Some(_) => tokio::time::timeout(ADDRESS_TIMEOUT, connecting)
                .await
                .map_err(io::Error::from)
                .flatten(),
            None => connecting.await,
        };
        match connected {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

impl fmt::Debug for Dial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dial")
    }
}
