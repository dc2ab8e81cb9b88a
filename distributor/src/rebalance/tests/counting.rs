//! Peers that count the blocks whose states they are asked for.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::watch;
use torus_blockstore::PeerId;

use crate::{HealthMap, PeerError, PeerFuture, Peers, Request, StateQuery, TcpPeers, Usage};

pub(super) struct Counting {
    peers: TcpPeers,
    pub(super) asked: Arc<AtomicUsize>,
    /// Sees each request before it is sent.
    is_delivered: Box<dyn Fn(&Request) -> bool + Send + Sync>,
}

impl Counting {
    pub(super) fn new(
        peers: TcpPeers,
        asked: Arc<AtomicUsize>,
        is_delivered: impl Fn(&Request) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { peers, asked, is_delivered: Box::new(is_delivered) }
    }
}

impl Peers for Counting {
    fn request(&self, peer: PeerId, request: Request) -> PeerFuture {
        if !(self.is_delivered)(&request) {
            return Box::pin(async { Err(PeerError::NoReply) });
        }
        if let Request::State(StateQuery { blocks, .. }) = &request {
            self.asked.fetch_add(blocks.len(), Ordering::Relaxed);
        }
        self.peers.request(peer, request)
    }

    fn local(&self) -> Option<PeerId> {
        self.peers.local()
    }

    fn health(&self) -> watch::Receiver<HealthMap> {
        self.peers.health()
    }

    fn usage(&self, peer: PeerId) -> Option<Usage> {
        self.peers.usage(peer)
    }
}
