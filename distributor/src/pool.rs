//! The implementation of [`BlockPool`] on the peers of the ring.
//!
//! It needs the metadata service only for ring versions that it has not seen yet, so reads, writes
//! and flushes continue while the service is unavailable. It holds no locks while it waits.

mod coded;
mod delegation;
mod detection;
mod place;
mod read;
mod read_many;
mod replicate;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use torus_blockstore::{
    Append, BlockPool, BlockRef, BlockState, ByteRange, Complaint, Delegate, Epoch, PeerId,
    Placement, PoolError, PoolFuture, Protection, ReplicationError, Seal, Space, VolumeId,
};
use torus_metadata_core::{FeatureLevel, PeerMap, RingVersion, View};

use self::replicate::{Answer, Change};
use crate::hedge::{Budget, Miss};
use crate::outliers::OutlierDetector;
use crate::protocol::LIST_MAX;
use crate::rings::Rings;
use crate::write::ReplicatedWrite;
use crate::{Health, PeerError, Peers, Refusal, Request, Response};

/// How long operations wait after a start for the first reply of the metadata service, and for the
/// first connection to each peer.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Stores and finds blocks on the peers of the ring.
#[derive(Clone)]
pub struct Distributor {
    shared: Arc<Shared>,
}

struct Shared {
    block_size: u32,
    peers: Arc<dyn Peers>,
    view: View,
    rings: Rings,
    outliers: Mutex<OutlierDetector>,
    hedges: Budget,
    sources: Mutex<read_many::Sources>,
}

impl Distributor {
    /// Creates a pool with blocks of `block_size` bytes.
    pub fn new(block_size: u32, peers: Arc<dyn Peers>, view: View) -> Self {
        let shared = Shared {
            block_size,
            peers,
            rings: Rings::new(view.clone()),
            view,
            outliers: Mutex::default(),
            hedges: Budget::default(),
            sources: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// The peers of the pool.
    pub fn peers(&self) -> &Arc<dyn Peers> {
        &self.shared.peers
    }

    /// Subscribes to the health of all peers.
    pub fn health(&self) -> watch::Receiver<crate::HealthMap> {
        self.shared.peers.health()
    }

    /// Sends a request to one peer. `accept` takes the expected part of the reply.
    fn request_one<T: 'static>(
        &self,
        peer: PeerId,
        request: Request,
        accept: fn(Response) -> Option<T>,
    ) -> PoolFuture<T> {
        self.shared
            .peers
            .request(peer, request)
            .map(move |answer| accepted(peer, answer, accept))
            .boxed()
    }

    /// Sends requests to one peer one after another, the first immediately. Stops at the first
    /// error.
    fn send_in_sequence(
        &self,
        peer: PeerId,
        requests: Arc<[Request]>,
    ) -> impl Future<Output = Answer> + use<> {
        let peers = Arc::clone(&self.shared.peers);
        let mut sent = requests.first().map(|first| peers.request(peer, first.clone()));
        async move {
            for next in 1..=requests.len() {
                let Some(answer) = sent.take() else { break };
                if let Err(error) = answer.await {
                    return (peer, Err(error));
                }
                sent = requests.get(next).map(|request| peers.request(peer, request.clone()));
            }
            (peer, Ok(Response::Done))
        }
    }
}

/// The part of a peer's reply that `accept` takes.
fn accepted<T>(
    peer: PeerId,
    answer: Result<Response, PeerError>,
    accept: fn(Response) -> Option<T>,
) -> Result<T, PoolError> {
    let refused = |refusal: Refusal| PoolError::Refused { peer, reason: refusal.to_string() };
    match answer {
        Ok(response) => accept(response).ok_or_else(|| refused(Refusal::Invalid)),
        Err(PeerError::Refused(refusal)) => Err(refused(refusal)),
        Err(_) => Err(PoolError::NoReply { peer }),
    }
}

impl Shared {
    /// The registered peers. Waits until they and the ring were read.
    async fn registered(&self) -> Result<PeerMap, PoolError> {
        let peers = self.view.wait_for(|known| known.ring.as_ref().and(known.peers.clone()));
        timeout(STARTUP_TIMEOUT, peers).await.map_err(|_| PoolError::UnknownRing { version: 0 })
    }
}

impl BlockPool for Distributor {
    fn block_size(&self) -> u32 {
        self.shared.block_size
    }

    fn ring(&self) -> u64 {
        self.shared.view.read().ring.as_ref().map_or(0, |ring| ring.version.0)
    }

    fn replication(&self, volume: VolumeId) -> u32 {
        let rings = &self.shared.rings;
        rings
            .current()
            .and_then(|ring| rings.volume(volume, |it| it.copies(ring.ring())).ok())
            .unwrap_or(0)
    }

    fn current_placement(&self, volume: VolumeId) -> PoolFuture<Placement> {
        let shared = Arc::clone(&self.shared);
        async move { shared.current_placement(volume, None).await }.boxed()
    }

    fn placement_of(&self, block: BlockRef) -> PoolFuture<Placement> {
        let shared = Arc::clone(&self.shared);
        async move { shared.current_placement(block.volume, Some(block)).await }.boxed()
    }

    fn peers_of(&self, block: BlockRef, placement: Placement) -> PoolFuture<Vec<PeerId>> {
        let shared = Arc::clone(&self.shared);
        async move {
            let ring = shared.rings.version(RingVersion(placement.ring)).await?;
            let layout = shared.rings.layout(&ring, block.volume, placement.layout)?;
            Ok(ring.places_in(&block, &placement.excluded.into_iter().collect(), &layout))
        }
        .boxed()
    }

    fn protection(&self, volume: VolumeId, placement: Placement) -> PoolFuture<Protection> {
        let shared = Arc::clone(&self.shared);
        async move { shared.protection(volume, placement).await }.boxed()
    }

    fn all_peers(&self) -> PoolFuture<Vec<PeerId>> {
        let shared = Arc::clone(&self.shared);
        async move { Ok(shared.registered().await?.keys().copied().collect()) }.boxed()
    }

    fn append(&self, peers: Vec<PeerId>, append: Append) -> PoolFuture<(), ReplicationError> {
        let reader = self.shared.reader_among(&peers);
        let request =
            |peer| Request::Append(Append { past_cache: Some(peer) != reader, ..append.clone() });
        self.shared.replicate(peers, Change::Append(append.block.volume), request)
    }

    fn delegate(&self) -> Option<&dyn Delegate> {
        (self.shared.view.read().level >= Some(FeatureLevel::DELEGATION)).then_some(self)
    }

    fn seal(
        &self,
        peers: Vec<PeerId>,
        block: BlockRef,
        epoch: Epoch,
        seal: Seal,
    ) -> PoolFuture<(), ReplicationError> {
        let change =
            Change::Seal { block, needed: self.replication(block.volume).div_ceil(2) as usize };
        self.shared.replicate(peers, change, |_| Request::Seal { block, epoch, seal })
    }

    fn read(
        &self,
        block: BlockRef,
        ranges: Vec<ByteRange>,
        avoid: Vec<PeerId>,
    ) -> PoolFuture<(PeerId, Bytes)> {
        read::read(&self.shared, block, ranges, avoid)
    }

    fn read_many(
        &self,
        ranges: Vec<(BlockRef, ByteRange)>,
    ) -> BoxFuture<'static, Vec<Option<Bytes>>> {
        read_many::read_many(&self.shared, &ranges)
    }

    fn fetch(&self, peer: PeerId, block: BlockRef) -> PoolFuture<Option<(BlockState, Bytes)>> {
        let shared = Arc::clone(&self.shared);
        let answer = self.shared.peers.request(peer, Request::Fetch { block });
        Box::pin(async move {
            match answer.await {
                // The log of restored metadata can contain blocks that have become cold since, or were deleted.
                Err(PeerError::Refused(Refusal::InPieces)) => {
                    match shared.fetch_from_parts(block).await {
                        Ok(data) => Ok(Some((BlockState::Sealed(Seal::of(&data)), data))),
                        Err(Miss { silent: Some(peer) }) => Err(PoolError::NoReply { peer }),
                        Err(Miss { silent: None }) => Ok(None),
                    }
                }
                answer => accepted(peer, answer, |response| match response {
                    Response::Fetched(copy) => Some(copy),
                    _ => None,
                }),
            }
        })
    }

    fn synced_length(&self, peer: PeerId, block: BlockRef) -> PoolFuture<Option<u32>> {
        let answer = self.shared.peers.request(peer, Request::SyncedLength(block));
        Box::pin(async move {
            match answer.await {
                // Peers before feature level 11 record no synced lengths.
                Err(PeerError::Refused(Refusal::Invalid)) => Ok(None),
                answer => accepted(peer, answer, |response| match response {
                    Response::SyncedLength(length) => Some(length),
                    _ => None,
                }),
            }
        })
    }

    fn fence(&self, peer: PeerId, volume: VolumeId, epoch: Epoch) -> PoolFuture<Epoch> {
        self.request_one(peer, Request::Fence { volume, epoch }, |response| match response {
            Response::Newest(newest) => Some(newest),
            _ => None,
        })
    }

    fn put(
        &self,
        peers: Vec<PeerId>,
        block: BlockRef,
        epoch: Epoch,
        data: Bytes,
    ) -> PoolFuture<(), ReplicationError> {
        let request = |_| Request::Put { block, epoch, data: data.clone() };
        self.shared.replicate(peers, Change::Put(block), request)
    }

    fn delete(
        &self,
        peers: Vec<PeerId>,
        blocks: Vec<BlockRef>,
        epoch: Epoch,
    ) -> PoolFuture<(), ReplicationError> {
        if peers.is_empty() {
            return std::future::ready(Ok(())).boxed();
        }
        let batches: Arc<[Request]> = blocks
            .chunks(LIST_MAX)
            .map(|blocks| Request::Delete { epoch, blocks: blocks.to_vec() })
            .collect();
        let answers =
            peers.iter().map(|&peer| self.send_in_sequence(peer, Arc::clone(&batches))).collect();
        Arc::clone(&self.shared)
            .collect(ReplicatedWrite::new(peers), Change::Delete, answers)
            .boxed()
    }

    fn list(
        &self,
        peer: PeerId,
        volume: VolumeId,
        after: Option<BlockRef>,
    ) -> PoolFuture<Vec<(BlockRef, BlockState)>> {
        self.request_one(peer, Request::List { volume: Some(volume), after }, |response| {
            match response {
                Response::Blocks(blocks) => Some(blocks),
                _ => None,
            }
        })
    }

    fn space(&self, volume: VolumeId) -> Space {
        self.shared.space(volume, None)
    }

    fn is_down(&self, peer: PeerId) -> bool {
        self.shared.peers.health().borrow().get(&peer) == Some(&Health::Down)
    }

    fn own_host(&self) -> PoolFuture<Option<String>> {
        let shared = Arc::clone(&self.shared);
        async move { shared.own_host().await }.boxed()
    }

    fn space_reported(&self) -> PoolFuture<()> {
        let shared = Arc::clone(&self.shared);
        async move { shared.space_reported().await }.boxed()
    }

    fn space_for(&self, block: BlockRef) -> Space {
        self.shared.space(block.volume, Some(block))
    }

    fn complaints(&self, volume: VolumeId) -> Vec<(PeerId, Complaint)> {
        self.shared.complaints(volume)
    }

    fn report_corrupt(&self, peer: PeerId, block: BlockRef) {
        // The request is already sent. Its result does not matter.
        drop(self.shared.peers.request(peer, Request::Suspect { block }));
    }
}
