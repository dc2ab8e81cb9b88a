//! Sends requests to peers, and tracks which peers are up.

mod connection;
mod detours;
mod link;
mod open;
pub(crate) mod tcp;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use torus_blockstore::PeerId;

use crate::{PeerError, Request, Response, Usage};

pub use open::OpenRequests;
pub(crate) use open::REQUEST_TIMEOUT;

/// Whether a peer is up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The first attempt to connect has not ended.
    Unknown,
    /// The peer is connected. `since` changes with each new connection, so that a short outage is
    /// visible.
    Up {
        since: Instant,
    },
    Down,
}

/// The health of every registered peer.
pub type HealthMap = Arc<BTreeMap<PeerId, Health>>;

/// The pending reply to a request.
pub type PeerFuture = BoxFuture<'static, Result<Response, PeerError>>;

/// Sends requests to peers.
pub trait Peers: Send + Sync + 'static {
    /// Sends a request. Requests are sent to a peer in the order of the calls, before the future is
    /// polled, except that reads, relays and other requests may overtake each other. Dropping the future does
    /// not cancel the request. The future completes with [`PeerError::NoReply`] or
    /// [`PeerError::TooSlow`] if the peer does not reply in time.
    fn request(&self, peer: PeerId, request: Request) -> PeerFuture;

    /// The peer that runs in this process, if there is one.
    fn local(&self) -> Option<PeerId>;

    /// Whether `peer` runs on the host of this process.
    fn is_on_this_host(&self, peer: PeerId) -> bool {
        self.local() == Some(peer)
    }

    /// Subscribes to the health of all peers.
    fn health(&self) -> watch::Receiver<HealthMap>;

    /// Whether `peer` is up.
    fn is_up(&self, peer: PeerId) -> bool {
        matches!(self.health().borrow().get(&peer), Some(Health::Up { .. }))
    }

    /// The space usage of `peer`, at most a second old, or 20 s for [repairs](crate::Purpose::Repair). `None` if it is down or has not reported it
    /// yet.
    fn usage(&self, peer: PeerId) -> Option<Usage>;
}
