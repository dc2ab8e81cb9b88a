//! What rebalancing and repair need: the local store, and the copies on other peers.
//!
//! Requests to the local peer use the same interface as those to others, so that the checks of
//! [`StoreService`] apply to them too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;
use torus_base::{Pacer, RateLimit};
use torus_blockstore::{BlockRef, PeerId, Seal, VolumeId};
use torus_metadata_core::{MetadataService, Ring, View};

use super::plan::RemoteCopy;
use crate::rings::Rings;
use crate::service::StoreService;
use crate::{Part, Peers, Refusal, Request, Response, StateQuery, Usage};

/// Where disk I/O is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreWork {
    /// On the blocking thread pool.
    OnThreads,
    /// On the calling task. For simulated disks, which do not block.
    InPlace,
}

/// The shared context of the tasks.
#[derive(Clone)]
pub(super) struct Context {
    pub(super) this_peer: PeerId,
    pub(super) service: Arc<StoreService>,
    pub(super) peers: Arc<dyn Peers>,
    pub(super) metadata: Arc<dyn MetadataService>,
    pub(super) view: View,
    pub(super) rings: Arc<Rings>,
    pub(super) work: StoreWork,
    pub(super) pacer: Arc<Pacer>,
    pub(super) cooling_pacer: Arc<Pacer>,
    /// The rate limit that the user has set.
    pub(super) rate: Arc<RateLimit>,
    /// Peers that count as having no room for pieces until the given time.
    pub(super) refusing: Arc<Mutex<BTreeMap<PeerId, Instant>>>,
}

impl Context {
    /// Runs `work`, which may block on disk I/O. Returns `None` if it panicked.
    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&StoreService) -> T + Send + 'static,
    ) -> Option<T> {
        match self.work {
            StoreWork::InPlace => Some(work(&self.service)),
            StoreWork::OnThreads => {
                let service = Arc::clone(&self.service);
                tokio::task::spawn_blocking(move || work(&service)).await.ok()
            }
        }
    }

    /// Whether the view shows that the volume was deleted for good.
    pub(super) fn is_deleted(&self, volume: VolumeId) -> bool {
        self.view.read().all.iter().any(|all| all.is_deleted(volume))
    }

    /// Durably drops blocks that were deleted, or whose volumes were.
    pub(super) async fn drop_deleted(&self, blocks: Vec<BlockRef>) -> Result<(), Refusal> {
        if blocks.is_empty() {
            return Ok(());
        }
        let dropped = self.run_blocking(move |service| {
            blocks.into_iter().try_for_each(|block| service.drop_deleted(block).map(drop))?;
            service.sync()
        });
        dropped.await.unwrap_or(Err(Refusal::ShuttingDown))
    }

    /// The usage of a peer, as far as pieces are concerned.
    pub(super) fn usage_for_pieces(&self, peer: PeerId) -> Option<Usage> {
        let is_refusing =
            self.refusing.lock().get(&peer).is_some_and(|until| Instant::now() < *until);
        if is_refusing { Some(Usage::NO_SPACE) } else { self.peers.usage(peer) }
    }

    /// All registered peers but this one.
    pub(super) fn others(&self) -> Vec<PeerId> {
        let view = self.view.read();
        let peers = view.peers.iter().flat_map(|peers| peers.keys());
        peers.copied().filter(|&peer| peer != self.this_peer).collect()
    }

    /// The registered peers on other hosts; none if all members of `ring` are on this one.
    pub(super) fn elsewhere(&self, ring: &Ring) -> BTreeSet<PeerId> {
        let peers = self.view.read().peers.clone().unwrap_or_default();
        let Some(this) = peers.get(&self.this_peer) else { return BTreeSet::new() };
        let others = peers.values().filter(|peer| peer.host() != this.host());
        let others: BTreeSet<PeerId> = others.map(|peer| peer.id).collect();
        let is_used = ring.members.iter().any(|member| others.contains(&member.peer));
        if is_used { others } else { BTreeSet::new() }
    }

    /// Asks each peer for the states of the given blocks.
    pub(super) async fn ask_states(
        &self,
        questions: BTreeMap<PeerId, Vec<BlockRef>>,
    ) -> BTreeMap<BlockRef, BTreeMap<PeerId, RemoteCopy>> {
        let answers = join_all(questions.into_iter().map(|(peer, blocks)| {
            let query = StateQuery { blocks: blocks.clone(), verify: false, ring: None };
            let answer = self.peers.request(peer, Request::State(query));
            async move { (peer, blocks, answer.await) }
        }));
        let mut copies: BTreeMap<BlockRef, BTreeMap<PeerId, RemoteCopy>> = BTreeMap::new();
        for (peer, blocks, answer) in answers.await {
            let states = match answer {
                Ok(Response::States(states)) if states.len() == blocks.len() => {
                    states.into_iter().map(RemoteCopy::from).collect()
                }
                _ => vec![RemoteCopy::Unknown; blocks.len()],
            };
            for (block, state) in blocks.into_iter().zip(states) {
                copies.entry(block).or_default().insert(peer, state);
            }
        }
        copies
    }

    /// Reads a peer's copy. Returns `None` if it is not valid or not sealed with `seal`.
    pub(super) async fn fetch(&self, peer: PeerId, block: BlockRef, seal: Seal) -> Option<Bytes> {
        Part { name: block, peer, seal: Some(seal) }.fetch(&*self.peers).await.ok()
    }
}
