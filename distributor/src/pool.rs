//! The implementation of [`BlockPool`] on the peers of the ring.
//!
//! It needs the metadata service only for ring versions that it has not seen yet, so reads, writes
//! and flushes continue while the service is unavailable. It holds no locks while it waits.

mod coded;
mod latency;
mod place;
mod read;
mod read_many;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use torus_blockstore::{
    Append, BlockPool, BlockRef, BlockState, ByteRange, DiskClass, Epoch, PeerId, Placement,
    PoolError, PoolFuture, Protection, ReplicationError, Seal, Space, VolumeId,
};
use torus_metadata::{PeerMap, RingVersion, View};

use self::latency::Latencies;
use crate::hedge::Miss;
use crate::protocol::LIST_MAX;
use crate::rings::Rings;
use crate::write::{Event, ReplicatedWrite};
use crate::{PeerError, Peers, Refusal, Request, Response};

/// How long operations wait after a start for the first reply of the metadata service, and for the
/// first connection to each peer.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The shortest time between two warnings about failed requests to the same peer.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The reply of one peer to a replicated operation.
type Answer = (PeerId, Result<Response, PeerError>);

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
    /// Peers that get no new blocks until the given time.
    unhealthy: Mutex<BTreeMap<PeerId, Instant>>,
    /// Peers that count as completely full until the given time.
    full: Mutex<BTreeMap<PeerId, Instant>>,
    /// Peers of an older version, which are not asked for many blocks at once until the given time.
    outdated: Mutex<BTreeMap<PeerId, Instant>>,
    /// The time of the last warning about each peer.
    warnings: Mutex<BTreeMap<PeerId, Instant>>,
    latencies: Mutex<Latencies>,
}

impl Distributor {
    /// Creates a pool with blocks of `block_size` bytes.
    pub fn new(block_size: u32, peers: Arc<dyn Peers>, view: View) -> Self {
        let shared = Shared {
            block_size,
            peers,
            rings: Rings::new(view.clone()),
            view,
            unhealthy: Mutex::default(),
            outdated: Mutex::default(),
            full: Mutex::default(),
            warnings: Mutex::default(),
            latencies: Mutex::default(),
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

    /// Sends a request to each peer at once, and waits for the replies. `request` gets the position of the peer in `peers`.
    /// With `sync`, the time that each peer takes is measured.
    fn replicate(
        &self,
        peers: Vec<PeerId>,
        request: impl Fn(usize) -> Request,
        wait_for: WaitFor,
        sync: Option<TimedSync>,
    ) -> PoolFuture<(), ReplicationError> {
        let send = |(index, &peer): (usize, &PeerId)| {
            self.shared.peers.request(peer, request(index)).map(move |answer| (peer, answer))
        };
        let answers = peers.iter().enumerate().map(send).collect();
        self.outcome(peers, answers, wait_for, sync)
    }

    /// The outcome of an operation that all of `peers` have been sent.
    fn outcome(
        &self,
        peers: Vec<PeerId>,
        answers: FuturesUnordered<impl Future<Output = Answer> + Send + 'static>,
        wait_for: WaitFor,
        sync: Option<TimedSync>,
    ) -> PoolFuture<(), ReplicationError> {
        let shared = Arc::clone(&self.shared);
        async move { shared.collect(ReplicatedWrite::new(peers), answers, wait_for, sync).await }
            .boxed()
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

/// A sync for a volume of this class.
struct TimedSync {
    began: Instant,
    class: Option<DiskClass>,
}

/// How long to wait for the replies to a replicated operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitFor {
    /// Until all peers have replied or one has failed, so that the caller can continue without it.
    AllOrFailure,
    /// Until all peers have replied or failed.
    All,
}

impl Shared {
    async fn collect(
        &self,
        mut write: ReplicatedWrite,
        mut answers: FuturesUnordered<impl Future<Output = Answer>>,
        wait_for: WaitFor,
        sync: Option<TimedSync>,
    ) -> Result<(), ReplicationError> {
        loop {
            let answer = if write.has_failed() && wait_for != WaitFor::All {
                answers.next().now_or_never().flatten()
            } else {
                answers.next().await
            };
            if let Some((peer, Ok(_))) = answer
                && let Some(sync) = &sync
            {
                self.measure(peer, sync);
            }
            let event = match answer {
                Some((peer, answer)) => self.event_of(peer, answer),
                None => Event::StopWaiting,
            };
            if let Some(outcome) = write.step(event) {
                return outcome;
            }
        }
    }

    /// Converts the reply to a replicated operation, and logs errors.
    fn event_of(&self, peer: PeerId, answer: Result<Response, PeerError>) -> Event {
        match answer {
            Ok(_) => Event::Done(peer),
            Err(PeerError::Refused(Refusal::Fenced { newest })) => Event::Fenced(peer, newest),
            Err(error) => {
                // The link logs when a peer comes and goes.
                let is_logged = matches!(
                    error,
                    PeerError::NoReply
                        | PeerError::Refused(Refusal::ShuttingDown | Refusal::Unchecked)
                );
                if !is_logged && self.may_warn(peer) {
                    tracing::warn!(%peer, %error, "a peer failed a request");
                } else {
                    tracing::debug!(%peer, %error, "a peer failed a request");
                }
                self.record_failure(peer, &error);
                Event::Failed(peer)
            }
        }
    }

    /// Records how long a peer took for a sync.
    fn measure(&self, peer: PeerId, TimedSync { began, class }: &TimedSync) {
        let now = Instant::now();
        let took = now.duration_since(*began);
        if self.latencies.lock().record(peer, class.as_ref(), took, now) {
            tracing::warn!(%peer, ?took, "the peer is much slower than others; avoiding it");
        }
    }

    /// Limits the rate of warnings about a peer, because many requests can fail at once.
    fn may_warn(&self, peer: PeerId) -> bool {
        let now = Instant::now();
        let mut warnings = self.warnings.lock();
        let is_new = warnings.get(&peer).is_none_or(|&last| last + WARNING_INTERVAL <= now);
        if is_new {
            warnings.insert(peer, now);
        }
        is_new
    }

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
        // Readers prefer the first of the nearest peers, so only that one should cache the data.
        let read = (0..peers.len()).min_by_key(|&index| self.shared.distance(peers[index]));
        let request =
            |index| Request::Append(Append { past_cache: Some(index) != read, ..append.clone() });
        let class = || self.shared.rings.volume(append.block.volume, |it| it.classes.class.clone());
        let sync =
            append.sync.then(|| TimedSync { began: Instant::now(), class: class().ok().flatten() });
        self.replicate(peers, request, WaitFor::AllOrFailure, sync)
    }

    fn seal(
        &self,
        peers: Vec<PeerId>,
        block: BlockRef,
        epoch: Epoch,
        seal: Seal,
    ) -> PoolFuture<(), ReplicationError> {
        self.replicate(peers, |_| Request::Seal { block, epoch, seal }, WaitFor::All, None)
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
        let (shared, answer) =
            (Arc::clone(&self.shared), self.shared.peers.request(peer, Request::Fetch { block }));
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
        self.replicate(peers, request, WaitFor::All, None)
    }

    fn delete(
        &self,
        peers: Vec<PeerId>,
        blocks: Vec<BlockRef>,
        epoch: Epoch,
    ) -> PoolFuture<(), ReplicationError> {
        let batches: Arc<[Request]> = blocks
            .chunks(LIST_MAX)
            .map(|blocks| Request::Delete { epoch, blocks: blocks.to_vec() })
            .collect();
        let answers =
            peers.iter().map(|&peer| self.send_in_sequence(peer, Arc::clone(&batches))).collect();
        self.outcome(peers, answers, WaitFor::All, None)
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

    fn space_reported(&self) -> PoolFuture<()> {
        let shared = Arc::clone(&self.shared);
        async move { shared.space_reported().await }.boxed()
    }

    fn space_for(&self, block: BlockRef) -> Space {
        self.shared.space(block.volume, Some(block))
    }

    fn report_corrupt(&self, peer: PeerId, block: BlockRef) {
        // The request is already sent. Its result does not matter.
        drop(self.shared.peers.request(peer, Request::Suspect { block }));
    }
}
