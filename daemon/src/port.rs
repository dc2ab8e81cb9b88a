//! The daemon's TCP listeners.

use std::fmt::Display;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket};
use torus_base::retry;
use torus_client::Failure;
use torus_client::address::{Address, loopback_behind, warn_of_loopback};

/// Length of the accept queue.
const BACKLOG: u32 = 1024;
/// The pause between attempts to get a port that a connection uses.
const PAUSE: Duration = Duration::from_millis(500);
/// What Debian and Ubuntu write to /etc/hosts for the host's own name (Debian Reference, "The hostname resolution"). Other
/// hosts know that name by another address.
const OWN_NAME: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));

/// The error for an address that cannot be listened on, with advice.
pub(crate) fn cannot_listen(address: &dyn Display, error: &io::Error) -> Failure {
    Failure::failed(match error.kind() {
        ErrorKind::AddrInUse => format!(
            "cannot listen on {address}: another program uses this port; stop it, or choose another port"
        ),
        ErrorKind::AddrNotAvailable => format!(
            "cannot listen on {address}: this host has no such address; choose one that it has"
        ),
        _ => format!("cannot listen on {address}: {error}; choose another address or port"),
    })
}

/// Where to listen for peers and clients, which connect to `address`. `listen` is `--listen-address`.
pub(crate) async fn for_peers(address: &Address, listen: Option<&Address>) -> Address {
    let wanted = listen.unwrap_or(address);
    match loopback_behind(wanted.as_str()).await {
        Some(OWN_NAME) if listen.is_none() => {
            tracing::info!(
                "{} is the loopback address {OWN_NAME} on this host, so the daemon listens on all IPv4 addresses; \
                 --listen-address chooses one",
                address.host()
            );
            return Address::new(Ipv4Addr::UNSPECIFIED.into(), address.port());
        }
        Some(ip) => warn_of_loopback(wanted.as_str(), ip, "--listen-address"),
        None => {}
    }
    wanted.clone()
}

/// Starts to listen on a bound socket.
pub(crate) fn listen(port: TcpSocket) -> Result<TcpListener, Failure> {
    let address = port.local_addr()?;
    port.listen(BACKLOG).map_err(|error| cannot_listen(&address, &error))
}

/// Also listens on the same port of the loopback address, so that 'torusctl' and 'torusblk' on this host
/// connect to the daemon by default.
pub(crate) async fn add_loopback(listener: TcpListener) -> Result<Vec<TcpListener>, Failure> {
    let address = listener.local_addr()?;
    let mut listeners = vec![listener];
    if !address.ip().is_loopback() && !address.ip().is_unspecified() {
        match bind(&Address::new(Ipv4Addr::LOCALHOST.into(), address.port())).await.and_then(listen)
        {
            Ok(local) => listeners.push(local),
            Err(failure) => {
                tracing::warn!("{}; 'torusctl' on this host needs '-C {address}'", failure.line());
            }
        }
    }
    Ok(listeners)
}

/// Binds a socket without listening on it yet.
pub(crate) async fn bind(address: &Address) -> Result<TcpSocket, Failure> {
    try_bind(address).await.map_err(|error| cannot_listen(address, &error))
}

/// Like [`bind`], but waits while only outgoing connections have the port. Those of any program may get
/// it, as the default port is in the range for them (`ip_local_port_range` in the kernel's
/// Documentation/networking/ip-sysctl.rst). They keep it until a minute after their end.
pub(crate) async fn bind_when_free(address: &Address) -> Result<TcpSocket, Failure> {
    let (port, mut is_new) = (address.port(), true);
    let is_borrowed = |error: &io::Error| {
        let is_borrowed = error.kind() == ErrorKind::AddrInUse && !is_listened_on(port);
        if is_borrowed && std::mem::take(&mut is_new) {
            tracing::warn!(
                "waiting for port {port}: a connection of another program uses it, which \
                 'ss -tanp sport = :{port}' shows; to keep the port free, add it to the sysctl \
                 net.ipv4.ip_local_reserved_ports"
            );
        }
        is_borrowed
    };
    retry(PAUSE, || try_bind(address), is_borrowed)
        .await
        .map_err(|error| cannot_listen(address, &error))
}

async fn try_bind(address: &Address) -> io::Result<TcpSocket> {
    let mut last = ErrorKind::AddrNotAvailable.into();
    for found in tokio::net::lookup_host(address.as_str()).await? {
        let socket = if found.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // Otherwise the port stays unavailable for a minute after a daemon was killed (TIME_WAIT).
        socket.set_reuseaddr(true)?;
        match socket.bind(found) {
            Ok(()) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Whether some program accepts connections on this port. Also if that cannot be determined.
fn is_listened_on(port: u16) -> bool {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
    // There is no second one without IPv6.
    tables[0].is_err() || tables.iter().flatten().any(|table| has_listener(table, port))
}

/// Whether a table of the kernel's sockets has a listening one with this port. The second column is the
/// local address, the fourth the state, both hexadecimal (proc_pid_net(5)); 0A is `TCP_LISTEN`.
fn has_listener(table: &str, port: u16) -> bool {
    let port = format!(":{port:04X}");
    table.lines().any(|line| {
        let columns: Vec<&str> = line.split_whitespace().take(4).collect();
        matches!(columns[..], [_, local, _, "0A"] if local.ends_with(&port))
    })
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_port_is_used_once_an_outgoing_connection_has_left_it() {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let server = TcpListener::bind(any).await.unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.bind(any).unwrap();
        let port = client.local_addr().unwrap().port();
        let address = Address::new(Ipv4Addr::LOCALHOST.into(), port);
        let client = client.connect(server.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = server.accept().await.unwrap();
        assert!(timeout(Duration::from_millis(100), bind_when_free(&address)).await.is_err());

        // The side that closes first keeps its port for a minute.
        drop(accepted);
        client.readable().await.unwrap();
        drop(client);
        let bound = timeout(Duration::from_secs(20), bind_when_free(&address)).await.unwrap();
        let listener = listen(bound.unwrap()).unwrap();
        let taken = timeout(Duration::from_secs(20), bind_when_free(&address)).await.unwrap();
        assert!(taken.unwrap_err().line().contains("another program uses this port"));
        drop(listener);
    }
}
