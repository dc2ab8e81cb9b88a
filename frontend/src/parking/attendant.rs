//! `torusblk parked`: holds the connections of a server that has stopped, until the next one fetches them.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::unistd::Uid;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::time::{Instant, sleep_until, timeout};
use torus_base::{poll_while, until_ok};
use torus_client::Failure;
use torus_nbd::Parked;
use tracing::{error, info, warn};

use super::transfer;

/// The pause between two looks at the clients, and at the address of their server.
const INTERVAL: Duration = Duration::from_millis(200);
/// How long the next server may take to receive all connections.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

/// Takes the connections from standard input, and holds them for at most `patience`.
pub async fn run(patience: Duration) -> Result<(), Failure> {
    let (listener, parked) = receive().await?;
    let (count, deadline) = (parked.len(), Instant::now() + patience);
    let Some(first) = parked.first() else { return Ok(()) };
    let process = std::process::id();
    info!(count, process, "clients wait for the next server; end this process to disconnect them");
    loop {
        let server = tokio::select! {
            biased;
            accepted = listener.accept() => accepted?.0,
            () = all_closed(&parked) => return Ok(()),
            () = greeting(&first.socket) => {
                warn!(count, "the new server does not keep connections, so their clients must connect again");
                return Ok(());
            }
            () = sleep_until(deadline) => {
                error!(count, "no server has started within {patience:?}; disconnecting its clients");
                return Ok(());
            }
        };
        let sent = timeout(TRANSFER_TIMEOUT, send(server, &parked)).await;
        match sent.unwrap_or_else(|late| Err(late.into())) {
            Ok(()) => return Ok(()),
            Err(error) => warn!(%error, "cannot pass the connections on; they still wait"),
        }
    }
}

/// The socket for the next server comes first. The list is cut off when the former server ends, in whatever way.
async fn receive() -> io::Result<(UnixListener, Vec<Parked>)> {
    let input = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    // This fails for a terminal, which must stay blocking.
    input.local_addr()?;
    input.set_nonblocking(true)?;
    let mut input = UnixStream::from_std(input)?;
    let listener = transfer::receive(&mut input).await?.ok_or(ErrorKind::InvalidData)?.socket;
    let listener = std::os::unix::net::UnixListener::from(listener);
    listener.set_nonblocking(true)?;
    let mut parked = Vec::new();
    loop {
        match transfer::receive(&mut input).await {
            Ok(Some(connection)) => parked.push(connection),
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => return Err(error),
            _ => return Ok((UnixListener::from_std(listener)?, parked)),
        }
    }
}

/// The server uses the connections only if it gets the end of the list. So after an error, they are still untouched.
async fn send(mut server: UnixStream, parked: &[Parked]) -> io::Result<()> {
    if server.peer_cred()?.uid() != Uid::effective().as_raw() {
        return Err(io::Error::new(ErrorKind::PermissionDenied, "the server is of another user"));
    }
    for Parked { socket, state } in parked {
        transfer::send(&mut server, socket.as_fd(), state).await?;
    }
    transfer::end(&mut server).await
}

async fn all_closed(parked: &[Parked]) {
    poll_while(INTERVAL, || !parked.iter().all(Parked::is_closed)).await;
}

/// Ends when a server greets a new client at the address of this connection. One that keeps connections fetches them before
/// that. Connecting also makes systemd start a service that was only stopped, as a client would that connects again.
async fn greeting(socket: &OwnedFd) {
    until_ok(INTERVAL, || await_greeting(socket), drop).await;
}

async fn await_greeting(socket: &OwnedFd) -> io::Result<u8> {
    if let Ok(address) = std::net::TcpStream::from(socket.try_clone()?).local_addr() {
        return TcpStream::connect(address).await?.read_u8().await;
    }
    let address = std::os::unix::net::UnixStream::from(socket.try_clone()?).local_addr()?;
    let path = address.as_pathname().ok_or(ErrorKind::AddrNotAvailable)?;
    UnixStream::connect(path).await?.read_u8().await
}
