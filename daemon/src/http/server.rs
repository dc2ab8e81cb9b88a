//! Accepts the connections of the HTTP port, and keeps each within its limits (`docs/security.md`).

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use torus_dial::{Socket, WebTls};

use super::connections::{CONNECTIONS_MAX, Connections};
use super::visitor::Visitor;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// For reading a response and sending the next request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Bytes of the head of a request.
const HEAD_MAX: usize = 32 << 10;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The first byte of a TLS handshake (RFC 8446, section 5.1). No HTTP method starts with it.
const HANDSHAKE: u8 = 22;

pub(super) struct Server {
    routes: Router,
    tls: Option<WebTls>,
    proxies: Vec<IpAddr>,
    connections: Mutex<Connections<CancellationToken>>,
}

impl Server {
    pub(super) fn new(routes: Router, tls: Option<WebTls>, proxies: Vec<IpAddr>) -> Arc<Self> {
        Arc::new(Self { routes, tls, proxies, connections: Mutex::new(Connections::new()) })
    }

    pub(super) async fn run(self: Arc<Self>, listener: TcpListener, stop: CancellationToken) {
        let mut warned: Option<Instant> = None;
        while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
            let (stream, peer) = match accepted {
                Ok((stream, peer)) => (stream, peer.ip().to_canonical()),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept an HTTP connection");
                    sleep(Duration::from_secs(1)).await;
                    continue;
                }
            };
            let (this, close) = (Arc::clone(&self), stop.child_token());
            let (id, evicted) = self.connections.lock().add(peer, close.clone());
            tokio::spawn(async move {
                if let Some(Err(error)) =
                    close.run_until_cancelled(this.serve(id, stream, peer)).await
                {
                    tracing::debug!(%error, "an HTTP connection failed");
                }
                this.connections.lock().remove(id);
            });
            if let Some((address, close)) = evicted {
                close.cancel();
                if warned.is_none_or(|at| at.elapsed() > WARNING_INTERVAL) {
                    warned = Some(Instant::now());
                    tracing::warn!(
                        %address,
                        "the HTTP port has {CONNECTIONS_MAX} connections; closing some of the address with most"
                    );
                }
                // The connection must get the chance to end before the next one comes.
                tokio::task::yield_now().await;
            }
        }
    }

    async fn serve(&self, id: u64, stream: TcpStream, peer: IpAddr) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut first = [0];
        timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut first)).await??;
        let tls = self.tls.as_ref().filter(|_| first == [HANDSHAKE]);
        let stream: Box<dyn Socket> = match tls {
            Some(tls) => timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await??,
            None => Box::new(stream),
        };
        let (routes, (busy, changes)) =
            (TowerToHyperService::new(self.routes.clone()), watch::channel(false));
        let set_busy = &|is_busy| {
            self.connections.lock().set_busy(id, is_busy);
            busy.send_replace(is_busy);
        };
        let service = service_fn(|mut request: hyper::Request<_>| {
            let visitor = Visitor::new(peer, tls.is_some(), request.headers(), &self.proxies);
            request.extensions_mut().insert(visitor);
            set_busy(true);
            let response = routes.call(request);
            async move {
                let response = response.await?;
                set_busy(false);
                Ok::<_, Infallible>(response)
            }
        });
        // With a timer, hyper closes a connection that sends no request for 30 s (`header_read_timeout`).
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .max_buf_size(HEAD_MAX)
            .serve_connection(TokioIo::new(stream), service);
        tokio::select! {
            served = serving => served.map_err(io::Error::other),
            () = idle_too_long(changes) => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}

/// hyper has no timeout for a client that does not read.
async fn idle_too_long(mut is_busy: watch::Receiver<bool>) {
    while timeout(IDLE_TIMEOUT, is_busy.changed()).await.is_ok() || *is_busy.borrow() {}
}
