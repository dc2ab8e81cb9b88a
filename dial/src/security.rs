//! How this process secures its connections to daemons.
//!
//! A process has one identity, so this is set at its start, for all connections. Nothing can forget to pass
//! credentials on, and fall back to plain text.

use std::io;

use futures::FutureExt;
use parking_lot::RwLock;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use uuid::Uuid;

use crate::identity::{ANY_PEER, peer_name};
use crate::tls::{ServerStream, Side, TlsStream};
use crate::{CONNECT_TIMEOUT, Connecting, Protocol, Socket, TlsClient, tcp};

/// How connections to daemons are secured.
#[derive(Clone)]
pub enum Security {
    /// They are not: for a cluster that was started with `--insecure`, and for tests.
    Plain,
    Tls(TlsClient),
    /// This process has no credentials, for this reason. It cannot connect.
    NoCredentials(String),
}

static SECURITY: RwLock<Security> = RwLock::new(Security::Plain);

/// Determines how this process secures the connections that it makes from now on. Without this call they are
/// in plain text.
pub fn secure_process(security: Security) {
    *SECURITY.write() = security;
}

/// Whether this process connects in plain text.
pub fn is_plain() -> bool {
    matches!(*SECURITY.read(), Security::Plain)
}

/// Whether this process has a user's credentials for more than one cluster.
pub fn has_several_clusters() -> bool {
    matches!(&*SECURITY.read(), Security::Tls(client) if client.has_several_clusters)
}

fn security() -> io::Result<Option<TlsClient>> {
    match SECURITY.read().clone() {
        Security::Plain => Ok(None),
        Security::Tls(client) => Ok(Some(client)),
        Security::NoCredentials(why) => Err(io::Error::new(io::ErrorKind::PermissionDenied, why)),
    }
}

/// Connects to any peer at `HOST:PORT`.
pub(crate) fn connect(address: String, protocol: Protocol) -> Connecting {
    async move {
        // First, so that a daemon that is down is reported rather than missing credentials.
        let stream = tcp(address).await?;
        Ok(match security()? {
            None => Box::new(stream) as Box<dyn Socket>,
            Some(client) => Box::new(client.connect(stream, ANY_PEER.to_owned(), protocol).await?),
        })
    }
    .boxed()
}

/// Connects a client with these credentials to any peer at `HOST:PORT`.
pub(crate) fn connect_as(client: TlsClient, address: String) -> Connecting {
    async move {
        let stream = client.connect(tcp(address).await?, ANY_PEER.to_owned(), Protocol::Client);
        Ok(Box::new(stream.await?) as Box<dyn Socket>)
    }
    .boxed()
}

/// The [fingerprint](crate::Authority::fingerprint) of the authority of the peer at `HOST:PORT`. `None` if
/// connections are in plain text.
///
/// # Errors
/// If no peer answers that this process accepts.
pub async fn authority_at(address: &str) -> io::Result<Option<Uuid>> {
    let Some(client) = security()? else { return Ok(None) };
    let stream = tcp(address.to_owned()).await?;
    let stream = client.connect(stream, ANY_PEER.to_owned(), Protocol::Client).await?;
    Ok(stream.reader().authority())
}

/// The fingerprint of the newest authority of the peer at `HOST:PORT`, whatever cluster it belongs to.
///
/// # Errors
/// If no peer with TLS answers within a second.
pub async fn newest_authority_at(address: &str) -> io::Result<Option<Uuid>> {
    // A client that names no authority is shown the certificate of the newest.
    let stranger = TlsClient::for_stranger(None).map_err(io::Error::other)?;
    let connecting = async {
        let stream = tcp(address.to_owned()).await?;
        stranger.connect(stream, ANY_PEER.to_owned(), Protocol::Credentials).await
    };
    Ok(tokio::time::timeout(CONNECT_TIMEOUT, connecting).await??.reader().authority())
}

/// Connects to any peer at `HOST:PORT` to ask for credentials. `None`: with those of this process.
///
/// # Errors
/// If no peer that `client` accepts answers within a second.
pub async fn ask_for_credentials(
    client: Option<&TlsClient>,
    address: &str,
) -> io::Result<Box<dyn Socket>> {
    let client = match client {
        Some(client) => client.clone(),
        None => security()?.ok_or(io::ErrorKind::Unsupported)?,
    };
    let connecting = async {
        let stream = tcp(address.to_owned()).await?;
        client.connect(stream, ANY_PEER.to_owned(), Protocol::Credentials).await
    };
    Ok(Box::new(tokio::time::timeout(CONNECT_TIMEOUT, connecting).await??))
}

/// The two directions of a connection.
pub type Halves = (Box<dyn AsyncRead + Send + Unpin>, Box<dyn AsyncWrite + Send + Unpin>);

/// Splits a connection without TLS.
pub fn plain_halves(stream: TcpStream) -> Halves {
    let (reader, writer) = stream.into_split();
    (Box::new(reader), Box::new(writer))
}

/// Splits a connection that a daemon has accepted.
pub fn server_halves(stream: ServerStream) -> Halves {
    tls_halves(stream)
}

/// It is private because generic code is compiled in the crate that calls it, and encryption must be optimised.
fn tls_halves(stream: TlsStream<impl Side>) -> Halves {
    let (reader, writer) = stream.into_inner();
    (Box::new(reader), Box::new(writer))
}

/// Connects to the peer with this ID for the data protocol.
///
/// # Errors
/// If nobody answers, or another peer.
pub async fn connect_for_data(address: &str, peer: Uuid) -> io::Result<Halves> {
    secure_for_data(tcp(address.to_owned()).await?, peer).await
}

/// Like [`connect_for_data`], but closing the connection discards what it has not delivered (`SO_LINGER` in socket(7)).
///
/// # Errors
/// If nobody answers, or another peer.
pub async fn connect_for_relays(address: &str, peer: Uuid) -> io::Result<Halves> {
    let stream = tcp(address.to_owned()).await?;
    stream.set_zero_linger()?;
    secure_for_data(stream, peer).await
}

pub(crate) async fn secure_for_data(stream: TcpStream, peer: Uuid) -> io::Result<Halves> {
    Ok(match security()? {
        None => plain_halves(stream),
        Some(client) => tls_halves(client.connect(stream, peer_name(peer), Protocol::Data).await?),
    })
}
