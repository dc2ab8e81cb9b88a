//! Where the clients of an NBD server connect: over TCP or a unix socket, or as the one client that has started it.

use std::net::SocketAddr;
use std::os::fd::{FromRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use sd_notify::NotifyState;
use tokio_util::sync::CancellationToken;
use torus_client::Failure;
use torus_host::output;
use torus_nbd::{Exports, ListenError, Listener, Parked, Server, ServerOptions, Tls};

use crate::nbd_address::{self, NbdAddress};
use crate::nbd_security::NbdSecurity;

/// Where clients connect. Sockets that systemd or a client passes to the process take precedence.
#[derive(Clone, Debug, Args)]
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
    pub(crate) announce_size: Option<u64>,
    #[command(flatten)]
    security: NbdSecurity,
}

impl Sockets {
    pub(crate) async fn tls(&self) -> Result<Option<Tls>, Failure> {
        let addresses = match &self.listen {
            Some(address) => address.resolve().await?,
            None => Vec::new(),
        };
        self.security.tls_for(&addresses)
    }

    /// Takes the TCP port at once, so that one which is in use is reported before anything is opened.
    pub(crate) async fn listen(self) -> Result<Listeners, Failure> {
        let passed = passed_sockets(self.stdio)?;
        // Standard output may belong to the client.
        if self.stdio || !passed.is_empty() {
            return Ok(Listeners { passed, tcp: None, unix: None });
        }
        let tcp = match (self.listen, &self.unix) {
            (None, Some(_)) => None,
            (address, _) => {
                let address = address.unwrap_or_else(NbdAddress::local);
                Some(nbd_address::listen(&address.resolve().await?).await?)
            }
        };
        Ok(Listeners { passed, tcp, unix: self.unix })
    }
}

/// The sockets of a server that is not ready yet.
pub(crate) struct Listeners {
    passed: Vec<Listener>,
    tcp: Option<Listener>,
    unix: Option<PathBuf>,
}

/// Those of one that is. Without any, its client is on standard input and output.
pub(crate) struct Ready(Vec<Listener>);

impl Listeners {
    /// Tells the user and systemd that these exports can be used.
    pub(crate) async fn announce(self, names: &[String]) -> Result<Ready, Failure> {
        let Self { passed: mut all, tcp, unix } = self;
        if let Some(path) = &unix {
            all.push(Listener::unix(path).await?);
        }
        if let Some(address) = tcp.as_ref().and_then(Listener::tcp_address).map(reachable) {
            output::announce(&ready_line(names, |name| format!("nbd://{address}/{name}")));
        }
        if let Some(path) = unix {
            output::announce(&ready_line(names, |name| {
                format!("nbd+unix:///{name}?socket={}", path.display())
            }));
        }
        all.extend(tcp);
        sd_notify::notify(&[NotifyState::Ready])?;
        Ok(Ready(all))
    }
}

impl Ready {
    pub(crate) async fn serve(
        self,
        mut parked: Vec<Parked>,
        exports: Arc<impl Exports>,
        stop: &CancellationToken,
        limits: ServerOptions,
    ) {
        if self.0.is_empty() {
            let stream = tokio::io::join(tokio::io::stdin(), tokio::io::stdout());
            Server::serve_client(stream, exports, stop.clone(), limits).await;
        } else {
            let serve = |listener: Listener| {
                let own = parked.extract_if(.., |it| listener.suits(it)).collect();
                Server::serve_parked(listener, own, exports.clone(), stop.clone(), limits.clone())
            };
            let serving = futures::future::join_all(self.0.into_iter().map(serve));
            if !parked.is_empty() {
                let count = std::mem::take(&mut parked).len();
                tracing::warn!(
                    count,
                    "closed parked connections: this server has no socket of their kind"
                );
            }
            serving.await;
        }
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

/// The address for clients; if we listen on all addresses, with the name of this host.
fn reachable(address: SocketAddr) -> String {
    match address.ip().is_unspecified() {
        true => format!("{}:{}", torus_host::name(), address.port()),
        false => address.to_string(),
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
