//! Keeps a connection to one peer, and reconnects when it breaks.
//!
//! Requests wait only for the first attempt to connect. Later, while the peer is down, they fail at
//! once, so that the caller can try another peer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::AsyncRead;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use torus_base::{Backoff, until_ok};
use torus_blockstore::PeerId;

use super::connection::{Connection, Duty, LinkError, Reply, Route, Target, fail};
use super::detours::Detours;
use super::{Health, HealthMap};
use crate::{PeerError, Refusal, Request, Usage};

/// The timeout for connecting, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before reconnecting. It doubles with each failed attempt.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How often the direct path is tried while a detour is in use.
const DETOUR_CHECK: Duration = Duration::from_secs(10);

/// The largest number of requests that wait for the first attempt to connect.
const MAX_QUEUED: usize = 1024;

pub(super) struct Link {
    state: Arc<Mutex<LinkState>>,
    /// Whether the last connection stayed on this host.
    is_on_this_host: Arc<AtomicBool>,
    address: watch::Sender<String>,
    _task: AbortOnDropHandle<()>,
}

enum LinkState {
    /// The first attempt to connect is in progress. Requests are queued.
    Connecting(Vec<(Request, Reply)>),
    Up(Arc<Connection>),
    /// Requests fail with this error.
    Down(PeerError),
}

/// The task that connects and reconnects.
struct Connector {
    target: Target,
    state: Arc<Mutex<LinkState>>,
    is_on_this_host: Arc<AtomicBool>,
    /// `None` if another link reports whether the peer is up.
    health: Option<Arc<watch::Sender<HealthMap>>>,
    detours: Option<Detours>,
}

impl Link {
    /// Starts a link that connects once the future `needed` completes.
    pub(super) fn start(
        needed: impl Future<Output = ()> + Send + 'static,
        target: Target,
        address: String,
        health: Option<Arc<watch::Sender<HealthMap>>>,
        detours: Option<Detours>,
    ) -> Self {
        let state = Arc::new(Mutex::new(LinkState::Connecting(Vec::new())));
        let (sender, address) = watch::channel(address);
        let is_on_this_host = Arc::default();
        let connector = Connector {
            target,
            state: Arc::clone(&state),
            is_on_this_host: Arc::clone(&is_on_this_host),
            health,
            detours,
        };
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            needed.await;
            connector.run(address).await;
        }));
        Self { state, is_on_this_host, address: sender, _task: task }
    }

    /// Changes the address of the peer. Closes a connection to another address.
    pub(super) fn set_address(&self, address: &str) {
        self.address.send_if_modified(|known| {
            let is_new = known != address;
            if is_new {
                address.clone_into(known);
            }
            is_new
        });
    }

    /// The space usage of the peer. `None` if it is down.
    pub(super) fn usage(&self) -> Option<Usage> {
        match &*self.state.lock() {
            LinkState::Up(connection) => connection.usage(),
            LinkState::Connecting(_) | LinkState::Down(_) => None,
        }
    }

    /// Counts a block that another peer passes on to this one.
    pub(super) fn count_block(&self) {
        if let LinkState::Up(connection) = &*self.state.lock() {
            connection.count_block();
        }
    }

    pub(super) fn is_on_this_host(&self) -> bool {
        self.is_on_this_host.load(Ordering::Relaxed)
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(&*self.state.lock(), LinkState::Up(_))
    }

    pub(super) fn send(&self, request: Request, reply: Reply) {
        let mut state = self.state.lock();
        match &mut *state {
            LinkState::Connecting(queue) if queue.len() < MAX_QUEUED => {
                queue.push((request, reply))
            }
            LinkState::Connecting(_) => fail(reply, PeerError::NoReply),
            LinkState::Down(error) => fail(reply, error.clone()),
            LinkState::Up(connection) => {
                let connection = Arc::clone(connection);
                drop(state);
                connection.send(request, reply);
            }
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        *self.state.lock() = LinkState::Down(PeerError::NoReply);
    }
}

impl Connector {
    async fn run(self, mut address: watch::Receiver<String>) {
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        loop {
            let current = address.borrow_and_update().clone();
            let began = Instant::now();
            let error = tokio::select! {
                error = self.connect_and_run(&current) => error,
                changed = address.changed() => {
                    self.set_down(PeerError::NoReply);
                    match changed {
                        Ok(()) => continue,
                        Err(_) => return,
                    }
                }
            };
            let was_up = self.set_down(match &error {
                LinkError::Refused(Refusal::Disk) => PeerError::StoreDown,
                LinkError::Refused(refusal) => PeerError::Refused(refusal.clone()),
                _ => PeerError::NoReply,
            });
            self.log(&current, &error, was_up);
            // Reconnect quickly if the connection was stable.
            if began.elapsed() > MAX_RETRY_DELAY {
                backoff.reset();
            }
            let delayed = tokio::time::sleep(backoff.pause().mul_f64(rand::random_range(0.5..1.0)));
            tokio::select! {
                () = delayed => {}
                _ = address.changed() => backoff.reset(),
            }
        }
    }

    fn log(&self, address: &str, error: &LinkError, was_up: bool) {
        let peer = self.target.peer;
        let error = error as &(dyn std::error::Error + 'static);
        if was_up && self.health.is_some() {
            tracing::warn!(%peer, address, error, "lost the connection to a peer");
        } else {
            tracing::debug!(%peer, address, error, "no connection to a peer");
        }
    }

    async fn connect_and_run(&self, address: &str) -> LinkError {
        match self.connect(address, self.target.peer, Route::Direct).await {
            Ok((connection, reader)) => {
                self.set_up(&connection);
                connection.run(reader).await
            }
            Err(error @ (LinkError::Io(_) | LinkError::Silent)) => {
                self.run_detour(address).await.unwrap_or(error)
            }
            Err(error) => error,
        }
    }

    /// Uses a detour until the peer answers at `address` again. `None` if there is none.
    async fn run_detour(&self, address: &str) -> Option<LinkError> {
        let peer = self.target.peer;
        let third = self.detours.as_ref()?.to(peer)?;
        let (connection, reader) =
            self.connect(&third.address, third.id, Route::Forwarded).await.ok()?;
        tracing::warn!(%peer, address, through = third.address, "reaching a peer by a detour");
        self.set_up(&connection);
        let mended = async {
            until_ok(DETOUR_CHECK, || self.connect(address, peer, Route::Direct), drop).await;
        };
        tokio::select! {
            error = connection.run(reader) => Some(error),
            () = mended => Some(LinkError::DetourEnded),
        }
    }

    /// Connects to the target, which is either `peer` itself or is reached through it.
    async fn connect(
        &self,
        address: &str,
        peer: PeerId,
        route: Route,
    ) -> Result<(Arc<Connection>, impl AsyncRead + Unpin + use<>), LinkError> {
        let connecting = async {
            let (mut reader, writer) = match self.target.duty {
                Duty::Relaying => torus_dial::connect_for_relays(address, peer.0).await?,
                Duty::Watching | Duty::Resting => {
                    torus_dial::connect_for_data(address, peer.0).await?
                }
            };
            let connection =
                Connection::open(self.target.clone(), route, &mut reader, writer).await?;
            self.is_on_this_host
                .store(torus_dial::is_own_address(address).await, Ordering::Relaxed);
            Ok((connection, reader))
        };
        timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or(Err(LinkError::Silent))
    }

    /// Sends the queued requests before any later ones, and marks the peer as up.
    fn set_up(&self, connection: &Arc<Connection>) {
        let mut state = self.state.lock();
        let before = std::mem::replace(&mut *state, LinkState::Up(Arc::clone(connection)));
        let was_down = matches!(before, LinkState::Down(_));
        if let LinkState::Connecting(queue) = before {
            for (request, reply) in queue {
                connection.send(request, reply);
            }
        }
        drop(state);
        if was_down && self.health.is_some() {
            tracing::info!(peer = %self.target.peer, "connected to a peer");
        }
        self.set_health(Health::Up { since: Instant::now() });
    }

    /// Marks the peer as down and fails its requests. Returns whether it was up.
    fn set_down(&self, error: PeerError) -> bool {
        let before = std::mem::replace(&mut *self.state.lock(), LinkState::Down(error.clone()));
        self.set_health(Health::Down);
        match before {
            LinkState::Connecting(queue) => {
                queue.into_iter().for_each(|(_, reply)| fail(reply, error.clone()));
            }
            LinkState::Up(connection) => {
                connection.close();
                return true;
            }
            LinkState::Down(_) => {}
        }
        false
    }

    /// Updates the health of the peer, if it is still registered.
    fn set_health(&self, found: Health) {
        let Some(health) = &self.health else { return };
        health.send_if_modified(|map| match Arc::make_mut(map).get_mut(&self.target.peer) {
            Some(known) if *known != found => {
                *known = found;
                true
            }
            _ => false,
        });
    }
}
