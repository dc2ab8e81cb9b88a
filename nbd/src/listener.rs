//! Listens for clients on a TCP port or a unix socket, or on a socket that another process has opened.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::socket::{
    AddressFamily, SockaddrLike, SockaddrStorage, getsockname, getsockopt, setsockopt, sockopt,
};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::Parked;

/// The idle time before TCP keep-alive probes. Without them, a client that disappeared would keep
/// its export open forever.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// The reason why listening failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ListenError {
    /// The port is in use, or the address does not belong to this machine.
    #[error("cannot listen on {address}")]
    Tcp { address: SocketAddr, source: io::Error },
    /// The directory is missing or not writable.
    #[error("cannot listen on {}", .path.display())]
    Unix { path: PathBuf, source: io::Error },
    /// Another server listens on this path.
    #[error("{} is in use by a running server", .path.display())]
    Live { path: PathBuf },
    /// The path is not a socket. It was not changed.
    #[error("{} exists and is not a socket", .path.display())]
    NotASocket { path: PathBuf },
    /// The socket has the wrong type, or is the connection of a client.
    #[error("the socket that was passed to this process does not listen for clients")]
    NotListening(#[source] io::Error),
}

/// A listening socket.
#[derive(Debug)]
pub struct Listener(Kind);

#[derive(Debug)]
enum Kind {
    Tcp(TcpListener),
    Unix { listener: UnixListener, _file: Option<SocketFile> },
}

/// A connection that a [`Listener`] accepted.
#[derive(Debug)]
pub(crate) enum Connection {
    Tcp(TcpStream, SocketAddr),
    Unix(UnixStream),
}

impl Connection {
    /// Takes over a connection that another process has accepted.
    pub(crate) fn adopt(socket: OwnedFd) -> io::Result<Self> {
        if is_unix(&socket)? {
            return Ok(Self::Unix(UnixStream::from_std(socket.into())?));
        }
        let stream = TcpStream::from_std(socket.into())?;
        let peer = stream.peer_addr()?;
        Ok(Self::Tcp(stream, peer))
    }

    /// The client's IP address, if it has one.
    pub(crate) fn client(&self) -> Option<IpAddr> {
        match self {
            Self::Tcp(_, peer) => Some(peer.ip().to_canonical()),
            Self::Unix(_) => None,
        }
    }

    pub(crate) fn socket(&self) -> RawFd {
        match self {
            Self::Tcp(stream, _) => stream.as_raw_fd(),
            Self::Unix(stream) => stream.as_raw_fd(),
        }
    }

    /// `None` for TCP.
    pub(crate) fn inode(&self) -> Option<u64> {
        let Self::Unix(stream) = self else { return None };
        nix::sys::stat::fstat(stream).ok().map(|it| it.st_ino)
    }

    /// The client's process ID. It is 0 for the kernel if the process is in another namespace (pid_namespaces(7)).
    pub(crate) fn process(&self) -> Option<u32> {
        let Self::Unix(stream) = self else { return None };
        u32::try_from(stream.peer_cred().ok()?.pid()?).ok().filter(|id| *id != 0)
    }

    /// The client, for the log.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Tcp(_, peer) => peer.to_string(),
            Self::Unix(_) => match self.process() {
                Some(pid) => format!("process {pid}"),
                None => "unknown process".to_owned(),
            },
        }
    }
}

impl Listener {
    /// Listens on a TCP port. Port 0 selects a free one.
    pub async fn tcp(address: SocketAddr) -> Result<Self, ListenError> {
        let listener = TcpListener::bind(address).await;
        let listener = listener.map_err(|source| ListenError::Tcp { address, source })?;
        Ok(Self(Kind::Tcp(listener)))
    }

    /// Listens on a unix socket that only its owner may use. Replaces the stale socket of a server
    /// that died. The file is removed when the listener is dropped.
    pub async fn unix(path: impl Into<PathBuf>) -> Result<Self, ListenError> {
        let path = path.into();
        remove_stale(&path).await?;
        let failed = |source| ListenError::Unix { path: path.clone(), source };
        let listener = UnixListener::bind(&path).map_err(failed)?;
        let file = SocketFile::new(&path).map_err(failed)?;
        let owner_only = std::fs::Permissions::from_mode(0o600);
        std::fs::set_permissions(&path, owner_only).map_err(failed)?;
        Ok(Self(Kind::Unix { listener, _file: Some(file) }))
    }

    /// Takes over a listening socket, such as one that systemd has opened.
    pub fn passed(socket: OwnedFd) -> Result<Self, ListenError> {
        let take = || -> io::Result<Kind> {
            if !getsockopt(&socket, sockopt::AcceptConn)? {
                return Err(io::ErrorKind::NotConnected.into());
            }
            Ok(match is_unix(&socket)? {
                true => {
                    let listener = std::os::unix::net::UnixListener::from(socket);
                    listener.set_nonblocking(true)?;
                    Kind::Unix { listener: UnixListener::from_std(listener)?, _file: None }
                }
                false => {
                    let listener = std::net::TcpListener::from(socket);
                    listener.set_nonblocking(true)?;
                    Kind::Tcp(TcpListener::from_std(listener)?)
                }
            })
        };
        take().map(Self).map_err(ListenError::NotListening)
    }

    /// The address of a TCP listener.
    pub fn tcp_address(&self) -> Option<SocketAddr> {
        match &self.0 {
            Kind::Tcp(listener) => listener.local_addr().ok(),
            Kind::Unix { .. } => None,
        }
    }

    /// Whether the connection is of this listener's kind: over TCP, or on a unix socket.
    pub fn suits(&self, parked: &Parked) -> bool {
        is_unix(&parked.socket).is_ok_and(|it| it == matches!(self.0, Kind::Unix { .. }))
    }

    pub(crate) async fn accept(&self) -> io::Result<Connection> {
        match &self.0 {
            Kind::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                prepare(&stream)?;
                Ok(Connection::Tcp(stream, peer))
            }
            Kind::Unix { listener, .. } => Ok(Connection::Unix(listener.accept().await?.0)),
        }
    }
}

fn is_unix(socket: &OwnedFd) -> io::Result<bool> {
    let address: SockaddrStorage = getsockname(socket.as_raw_fd())?;
    Ok(address.family() == Some(AddressFamily::Unix))
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    let seconds = |time: Duration| u32::try_from(time.as_secs()).unwrap_or(u32::MAX);
    setsockopt(stream, sockopt::TcpKeepIdle, &seconds(KEEPALIVE_IDLE))?;
    setsockopt(stream, sockopt::TcpKeepInterval, &seconds(KEEPALIVE_INTERVAL))?;
    setsockopt(stream, sockopt::TcpKeepCount, &KEEPALIVE_PROBES)?;
    Ok(())
}

async fn remove_stale(path: &Path) -> Result<(), ListenError> {
    let failed = |source| ListenError::Unix { path: path.to_owned(), source };
    let found = match std::fs::symlink_metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(failed(error)),
    };
    if !found.file_type().is_socket() {
        return Err(ListenError::NotASocket { path: path.to_owned() });
    }
    match UnixStream::connect(path).await {
        // The socket is stale: no server listens on it.
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path).map_err(failed)
        }
        Err(error) => Err(failed(error)),
        Ok(_) => Err(ListenError::Live { path: path.to_owned() }),
    }
}

/// The file of a unix socket. It is removed on drop, unless another server has replaced it.
#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
    inode: (u64, u64),
}

impl SocketFile {
    fn new(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), inode: inode(path)? })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if inode(&self.path).is_ok_and(|found| found == self.inode) {
            // If this fails, the next server replaces the file.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

fn inode(path: &Path) -> io::Result<(u64, u64)> {
    let found = std::fs::symlink_metadata(path)?;
    Ok((found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_stale_sockets_are_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("nbd.sock");

        let first = Listener::unix(&path).await.unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        let second = Listener::unix(&path).await.unwrap_err();
        assert!(matches!(second, ListenError::Live { .. }), "{second}");
        drop(first);
        assert!(!path.exists());

        // A killed server leaves its socket file behind.
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists());
        let third = Listener::unix(&path).await.unwrap();
        UnixStream::connect(&path).await.unwrap();
        drop(third);
    }

    #[tokio::test]
    async fn other_files_are_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        std::fs::write(&path, "content").unwrap();
        let error = Listener::unix(&path).await.unwrap_err();
        assert!(matches!(error, ListenError::NotASocket { .. }), "{error}");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "content");
    }

    #[tokio::test]
    async fn the_socket_of_another_server_is_not_removed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("nbd.sock");
        let first = Listener::unix(&path).await.unwrap();
        std::fs::remove_file(&path).unwrap();
        let second = Listener::unix(&path).await.unwrap();
        drop(first);
        assert!(path.exists());
        drop(second);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn listening_sockets_can_be_passed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("nbd.sock");
        let passed = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let unix = Listener::passed(passed.into()).unwrap();
        let client = UnixStream::connect(&path).await.unwrap();
        assert!(matches!(unix.accept().await, Ok(Connection::Unix(_))));
        drop(unix);
        assert!(path.exists(), "the file belongs to the process that made it");

        let passed = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = passed.local_addr().unwrap();
        let tcp = Listener::passed(passed.into()).unwrap();
        assert_eq!(tcp.tcp_address(), Some(address));

        let error = Listener::passed(client.into_std().unwrap().into()).unwrap_err();
        assert!(matches!(error, ListenError::NotListening(_)), "{error}");
    }

    #[tokio::test]
    async fn a_used_port_is_reported() {
        let first = Listener::tcp("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = first.tcp_address().unwrap();
        let error = Listener::tcp(address).await.unwrap_err();
        assert_eq!(error.to_string(), format!("cannot listen on {address}"));
    }
}
