//! `torusblk nbdserve`: serves volumes to NBD clients over TCP or a unix socket, or to the one client that
//! started it.

use std::net::SocketAddr;
use std::os::fd::{FromRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::future::LocalBoxFuture;
use futures::{StreamExt, stream};
use sd_notify::NotifyState;
use tokio_util::sync::CancellationToken;
use torus_client::Failure;
use torus_client::connection::Connection;
use torus_device::{Device, Devices};
use torus_host::{interrupt, output};
use torus_nbd::{ListenError, Listener, Server, ServerOptions, Tls};
use torus_volume::{Error, OpenError};

use crate::exports::VolumeExports;
use crate::memory::{self, Memory};
use crate::nbd_address;
use crate::nbd_address::NbdAddress;
use crate::nbd_security::NbdSecurity;
use crate::threads;

/// How many volumes are opened at the same time. Each waits for several commits of the metadata.
const OPENING: usize = 32;

/// Where clients connect. Sockets that systemd or a client passes to the process take precedence.
#[derive(Debug, Args)]
pub struct Sockets {
    /// Listen on this TCP address [default: 127.0.0.1:10809, unless --unix is given]
    #[arg(short, long, value_name = "HOST:PORT")]
    listen: Option<NbdAddress>,
    /// Listen on a unix socket.
    #[arg(long, value_name = "PATH")]
    unix: Option<PathBuf>,
    /// Serve one client on standard input and output, as inetd and ssh need it.
    #[arg(long, conflicts_with_all = ["listen", "unix"])]
    stdio: bool,
    /// For torus-csi, whose client nbdfuse cannot follow a volume that grows.
    #[arg(long, hide = true, value_name = "BYTES")]
    announce_size: Option<u64>,
    #[command(flatten)]
    security: NbdSecurity,
}

impl Sockets {
    async fn tls(&self) -> Result<Option<Tls>, Failure> {
        let addresses = match &self.listen {
            Some(address) => address.resolve().await?,
            None => Vec::new(),
        };
        self.security.tls_for(&addresses)
    }
}

/// Serves until the process is stopped. Volumes that are named stay open, and so locked, all the time.
pub fn run(
    addresses: Vec<String>,
    volumes: Vec<String>,
    sockets: Sockets,
    memory: Memory,
    connections_per_address: usize,
) -> LocalBoxFuture<'static, Result<(), Failure>> {
    // An `async fn` would be compiled in the crate of its caller, which is optimised less, and the data path with it.
    Box::pin(serve(addresses, volumes, sockets, memory, connections_per_address))
}

async fn serve(
    addresses: Vec<String>,
    volumes: Vec<String>,
    sockets: Sockets,
    memory: Memory,
    connections_per_address: usize,
) -> Result<(), Failure> {
    let limits = ServerOptions {
        max_connections: 8 * connections_per_address,
        max_connections_per_address: connections_per_address,
        max_payload_bytes: memory::for_payloads(),
        tls: sockets.tls().await?,
        helpers: threads::for_clients(),
        ..ServerOptions::default()
    };
    let stop = interrupt::token()?;
    let mut servers = passed_sockets(sockets.stdio)?;
    // Standard output may belong to the client.
    let is_quiet = sockets.stdio || !servers.is_empty();
    let tcp = match (sockets.listen, &sockets.unix) {
        _ if is_quiet => None,
        (None, Some(_)) => None,
        (address, _) => {
            let address = address.unwrap_or_else(NbdAddress::local);
            Some(nbd_address::listen(&address.resolve().await?).await?)
        }
    };
    let connection = Connection::open(addresses).await?;
    let options = memory.options(connection.global.cluster)?;
    let mut exports = VolumeExports::new(connection.services.clone(), &volumes, options);
    exports.announced_size = sockets.announce_size;
    let exports = Arc::new(exports);
    let held = open_all(&exports.devices, &volumes).await?;
    let socket = match sockets.unix {
        Some(path) if !is_quiet => Some((Listener::unix(&path).await?, path)),
        _ => None,
    };
    if let Some(listener) = tcp {
        if let Some(address) = listener.tcp_address() {
            let address = reachable(address);
            output::announce(&ready_line(&volumes, |name| format!("nbd://{address}/{name}")));
        }
        servers.push(listener);
    }
    if let Some((listener, path)) = socket {
        let path = path.display();
        output::announce(&ready_line(&volumes, |name| format!("nbd+unix:///{name}?socket={path}")));
        servers.push(listener);
    }
    sd_notify::notify(&[NotifyState::Ready])?;
    let closing = async {
        if servers.is_empty() {
            let stream = tokio::io::join(tokio::io::stdin(), tokio::io::stdout());
            Server::serve_client(stream, exports, stop.clone(), limits).await;
        } else {
            let serve =
                |listener| Server::serve(listener, exports.clone(), stop.clone(), limits.clone());
            futures::future::join_all(servers.into_iter().map(serve)).await;
        }
        close_all(&held).await.map_err(Failure::from)
    };
    tokio::select! {
        result = closing => result,
        () = too_late(&stop) => Err(NotClosed.into()),
    }
}

/// The listening sockets that another process has opened for this one: systemd, or a client that starts
/// its own server, such as `nbdinfo [ torusblk nbdserve disk ]`.
fn passed_sockets(stdio: bool) -> Result<Vec<Listener>, Failure> {
    let mut listeners = Vec::new();
    for socket in sd_notify::listen_fds()? {
        // SAFETY: these are open for this process, and nothing else in it uses them.
        let socket = unsafe { OwnedFd::from_raw_fd(socket) };
        match Listener::passed(socket) {
            Ok(listener) => listeners.push(listener),
            // With `Accept=yes`, systemd passes the connection of a client, which is standard input too.
            Err(ListenError::NotListening(_)) if stdio => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(listeners)
}

/// Opens all of these volumes or none. A volume that was left open would be locked until its
/// session expires, so two processes that are started again and again could block each other for
/// ever.
async fn open_all(devices: &Devices, volumes: &[String]) -> Result<Vec<Device>, OpenError> {
    let opening = stream::iter(volumes).map(|name| devices.open(name));
    let opened: Vec<_> = opening.buffer_unordered(OPENING).collect().await;
    let (mut held, mut failed) = (Vec::new(), None);
    for result in opened {
        match result {
            Ok(device) => held.push(device),
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    match failed {
        None => Ok(held),
        Some(error) => {
            // Nothing was written. The first error is the one to report.
            let _ = close_all(&held).await;
            Err(error)
        }
    }
}

async fn close_all(held: &[Device]) -> Result<(), Error> {
    let closing = stream::iter(held).map(Device::release);
    closing.buffer_unordered(OPENING).collect::<Vec<_>>().await.into_iter().collect()
}

/// The address for clients; if we listen on all addresses, with the name of this host.
fn reachable(address: SocketAddr) -> String {
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    match host {
        Some(host) if address.ip().is_unspecified() => format!("{host}:{}", address.port()),
        _ => address.to_string(),
    }
}

/// What the user can do next.
fn ready_line(volumes: &[String], uri: impl Fn(&str) -> String) -> String {
    match volumes {
        [] => format!("Ready. Connect NBD clients to {}, for any volume.", uri("VOLUME")),
        names => {
            let uris: Vec<String> = names.iter().map(|name| uri(name)).collect();
            format!("Ready. Connect NBD clients to {}", uris.join(" or "))
        }
    }
}

/// How long closing may take when the process is stopped.
const CLOSE: Duration = Duration::from_secs(60);

/// The peers or the metadata service do not answer.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot close all volumes: the cluster does not answer. Writes that were not flushed may be lost; the \
     volumes can be opened again in a few seconds"
)]
pub(crate) struct NotClosed;

pub(crate) async fn too_late(stop: &CancellationToken) {
    stop.cancelled().await;
    tokio::time::sleep(CLOSE).await;
}
