//! Asks the peers for their status, over the data protocol.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use futures::stream;
use tokio::time::timeout;
use torus_blockstore::PeerId;
use torus_distributor::{PeerError, Peers as _, Refusal, Request, Response, Status, TcpPeers};
use torus_metadata::{GlobalMetadata, Peer};

use crate::cluster::STATUS_TIMEOUT;
use crate::metadata::Metadata;

/// The answer of each peer that stores blocks.
pub type Statuses = BTreeMap<PeerId, Result<Status, PeerError>>;

/// The data protocol to these peers.
pub fn data_path(global: &GlobalMetadata, peers: &[Peer]) -> TcpPeers {
    let peers = peers.iter().map(|peer| (peer.id, peer.clone())).collect();
    TcpPeers::start(global.cluster, global.block_size, None, stream::iter([Arc::new(peers)]))
}

/// Asks all peers that store blocks for their status, at the same time.
pub async fn statuses(metadata: &Metadata) -> Statuses {
    let path = data_path(&metadata.global, &metadata.peers);
    let ask = async |peer: &Peer| {
        let answer = async {
            match path.request(peer.id, Request::FullStatus).await {
                // It has an older version.
                Err(PeerError::Refused(Refusal::Invalid)) => {
                    path.request(peer.id, Request::Status).await
                }
                answer => answer,
            }
        };
        let status = match timeout(STATUS_TIMEOUT, answer).await {
            Ok(Ok(Response::FullStatus(status) | Response::Status(status))) => Ok(status),
            Ok(Err(error)) => Err(error),
            Ok(Ok(_)) | Err(_) => Err(PeerError::NoReply),
        };
        (peer.id, status)
    };
    let storing = metadata.peers.iter().filter(|peer| peer.stores_blocks());
    join_all(storing.map(ask)).await.into_iter().collect()
}
