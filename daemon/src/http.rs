//! The HTTP port of a daemon. With a certificate, it takes both TLS and plain text, which Prometheus may still use.

mod connections;
mod files;
mod guards;
mod routes;
mod server;
mod sessions;
mod sso;
mod visitor;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::Router;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use torus_api::{Backend, Secure};
use torus_client::Failure;
use torus_client::address::{Address, loopback_behind, warn_of_loopback};
use torus_client::certificates::{Certificates, File};
use torus_client::users::console::{Link, Tunnel};
use torus_dial::WebTls;
use torus_metadata::{Member, MetadataService, host_of};

use self::server::Server;
use crate::access::Access;
use crate::monitor::Monitor;
use crate::oidc::Provider;
use crate::options::HttpOptions;
use crate::{listen, port};

/// Below the range that the kernel uses for outgoing connections.
const DEFAULT_PORT: u16 = 4080;

pub(crate) struct Port {
    listener: TcpListener,
    tls: Option<WebTls>,
    proxies: Vec<IpAddr>,
    provider: Option<Provider>,
    /// As the operator has written it.
    host: String,
    pub(crate) url: String,
}

impl HttpOptions {
    /// Leaves `peer_port` to the daemon, which may not have bound it yet.
    pub(crate) async fn listen(&self, peer_port: u16) -> Result<Option<Port>, Failure> {
        if self.no_http {
            return Ok(None);
        }
        let tls = self.http_tls.clone().map(tls).transpose()?;
        let listener = match &self.http_address {
            Some(address) => {
                if let Some(ip) = loopback_behind(address.as_str()).await {
                    warn_of_loopback(address.as_str(), ip, "--http-address");
                }
                port::listen(port::bind(address).await?)?
            }
            // A host may have several daemons. None may fail because of a port that nobody has asked for.
            None => match listen_locally(peer_port).await {
                Ok(listener) => listener,
                Err(error) => {
                    tracing::warn!(%error, "cannot serve the page on this host; set --http-address");
                    return Ok(None);
                }
            },
        };
        let url = format!(
            "{}://{}/",
            if tls.is_some() { "https" } else { "http" },
            listener.local_addr()?
        );
        let host = self.http_address.as_ref().map_or("", |it| host_of(it.as_str())).to_owned();
        let proxies = self.trusted_proxy.iter().map(IpAddr::to_canonical).collect();
        Ok(Some(Port { listener, tls, proxies, provider: Provider::new(&self.oidc)?, host, url }))
    }
}

impl Port {
    /// Where a browser can log in. `own` is where the other peers find this one.
    pub(crate) fn console(&self, own: &Address) -> Option<Link> {
        let (bound, host) = (self.listener.local_addr().ok()?, host_of(own.as_str()));
        let (ip, port) = (bound.ip(), bound.port());
        let remote = |url| Link { url, tunnel: None };
        let local = |address: SocketAddr| Link {
            url: format!("http://{address}/"),
            tunnel: Some(Tunnel { host: host.to_owned(), port, is_local: false }),
        };
        match (&self.tls, ip.is_unspecified()) {
            _ if ip.is_loopback() => Some(local(bound)),
            // A certificate is more likely to have the name than the IP address.
            (Some(_), true) => Some(remote(format!("https://{host}:{port}/"))),
            (Some(_), false) => Some(remote(format!("https://{}:{port}/", self.host))),
            (None, true) => Some(local((Ipv4Addr::LOCALHOST, port).into())),
            (None, false) => None,
        }
    }
}

/// Listens on the default port or, if that is taken, on one that the kernel chooses.
async fn listen_locally(peer_port: u16) -> io::Result<TcpListener> {
    let addresses = [DEFAULT_PORT, 0].map(|port| (Ipv4Addr::LOCALHOST, port).into());
    let first = TcpListener::bind(&addresses[..]).await?;
    if first.local_addr()?.port() != peer_port {
        return Ok(first);
    }
    // The first one is still open, so this gets another port.
    TcpListener::bind(&addresses[..]).await
}

fn tls(directory: PathBuf) -> Result<WebTls, Failure> {
    let load = |directory: &Path| {
        WebTls::from_directory(directory).map_err(|error| {
            Failure::usage(format!("--http-tls needs a certificate and its key in PEM: {error}"))
        })
    };
    Certificates { option: "http-tls", directory, files: &[File::Server] }
        .serve(load, WebTls::replace)
}

/// The routes of the API. It calls the gRPC `services` of this daemon in the name of its users, on the runtime `calls`.
pub(crate) fn api(
    address: &Address,
    metadata: Arc<dyn MetadataService>,
    secure: Option<(&Member, &Arc<Access>)>,
    services: &Routes,
    calls: &Handle,
    stop: &CancellationToken,
) -> Result<Router, Failure> {
    let dial = Box::new(listen::in_process(services.clone(), calls, stop.clone()));
    let secure = secure.map(|(member, access)| Secure {
        credentials: Arc::clone(access) as _,
        local: Arc::new(member.client().stale()),
        workers: member.workers().clone(),
    });
    torus_api::routes(Backend {
        address: address.clone(),
        metadata,
        dial,
        secure,
        stop: stop.clone(),
    })
}

/// Serves until `stop`. `access`: `None` in an insecure cluster.
pub(crate) async fn serve(
    Port { listener, tls, proxies, provider, url, .. }: Port,
    monitor: Arc<Monitor>,
    api: Router,
    access: Option<Arc<Access>>,
    stop: CancellationToken,
) {
    tracing::info!(%url, "serving the page, /metrics and /healthz");
    Server::new(routes::all(monitor, api, access, provider), tls, proxies)
        .run(listener, stop)
        .await;
}
