//! How much a pass asks of other peers.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::{HealthMap, PeerError, PeerFuture, Usage};

/// Counts the blocks whose state is asked for. The first two copies that are sent get lost.
struct Counting {
    peers: TcpPeers,
    asked: AtomicUsize,
    sent: AtomicUsize,
}

impl Peers for Counting {
    fn request(&self, peer: PeerId, request: Request) -> PeerFuture {
        match &request {
            Request::State(query) => {
                _ = self.asked.fetch_add(query.blocks.len(), Ordering::Relaxed)
            }
            Request::Put { .. } if self.sent.fetch_add(1, Ordering::Relaxed) < 2 => {
                return Box::pin(async { Err(PeerError::NoReply) });
            }
            _ => {}
        }
        self.peers.request(peer, request)
    }

    fn local(&self) -> Option<PeerId> {
        self.peers.local()
    }

    fn health(&self) -> tokio::sync::watch::Receiver<HealthMap> {
        self.peers.health()
    }

    fn usage(&self, peer: PeerId) -> Option<Usage> {
        self.peers.usage(peer)
    }
}

#[tokio::test]
async fn only_the_block_that_lacks_a_copy_is_looked_at_again() {
    let cluster = Cluster::start(2, 2, 2).await;
    cluster.create_volume(1, None).await;
    store_blocks(&cluster, 100).await;
    cluster.nodes[1].store.delete(block(7)).unwrap();
    let server = &cluster.nodes[0].server;
    let peers = TcpPeers::start(CLUSTER, BLOCK_SIZE, Some(server.clone()), cluster.view.peers());
    eventually("the other peer is up", || peers.is_up(peer(2))).await;
    let peers = Arc::new(Counting { peers, asked: 0.into(), sent: 0.into() });
    let _rebalancer =
        Rebalancer::start(server, peers.clone(), cluster.metadata.clone(), cluster.view.clone());
    wait_until_balanced(&cluster, 100).await;
    assert_eq!(peers.asked.load(Ordering::Relaxed), 100 + 5, "three passes of two rounds");
}
