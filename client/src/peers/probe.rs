//! Asks the peers for their status, over the data protocol.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt, stream};
use tokio::time::{sleep, timeout};
use torus_blockstore::PeerId;
use torus_distributor::{PeerError, Peers as _, Refusal, Request, Response, Status, TcpPeers};
use torus_metadata::{GlobalMetadata, Peer};

use crate::cluster::{STATUS_TIMEOUT, now};
use crate::metadata::Metadata;

/// The least time that [`prompt_statuses`] gives the other peers after the first answer.
const GRACE: Duration = Duration::from_millis(300);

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
    answers(metadata, &path).collect().await
}

/// Like [`statuses`], but leaves out the peers that take much longer than the first one to answer.
pub(crate) async fn prompt_statuses(metadata: &Metadata) -> Statuses {
    let (path, began) = (data_path(&metadata.global, &metadata.peers), now());
    let (mut answers, mut found) = (answers(metadata, &path), Statuses::new());
    while !found.values().any(Result::is_ok) {
        let Some((peer, status)) = answers.next().await else { return found };
        found.insert(peer, status);
    }
    found.extend(answers.take_until(sleep(began.elapsed().max(GRACE))).collect::<Vec<_>>().await);
    found
}

fn answers<'a>(
    metadata: &'a Metadata,
    path: &'a TcpPeers,
) -> impl Stream<Item = (PeerId, Result<Status, PeerError>)> + Unpin + 'a {
    let ask = move |peer: &'a Peer| async move {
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
    storing.map(ask).collect::<FuturesUnordered<_>>()
}
