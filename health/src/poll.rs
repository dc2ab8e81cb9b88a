//! The peers that take part in a census, and what they have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use tokio::sync::Mutex;
use tokio::time::timeout;
use torus_blockstore::{BlockRef, BlockState, PeerId, VolumeId};
use torus_distributor::{
    Part, PeerError, Peers, Placer, Refusal, Request, Response, StateQuery, Status,
};
use torus_metadata_core::Revision;
use torus_volume::BlockBits;

use crate::cluster_state::ClusterState;
use crate::error::Error;
use crate::tally::Tally;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The most blocks in one request for parts.
const AT_ONCE: usize = 128;

/// The result of polling the peers for a census.
pub struct PeerPoll {
    pub(crate) path: Arc<dyn Peers>,
    pub(crate) revision: Revision,
    pub situation: ClusterState,
    pub(crate) placer: Placer,
    pub(crate) answers: BTreeMap<PeerId, Answer>,
    /// The peers that are assumed to be down. Their blocks do not count, but can still be read.
    pub(crate) leaving: BTreeSet<PeerId>,
    /// For each ancestor of a clone, those of its blocks that were already counted, and their tally.
    pub(crate) shared: Mutex<BTreeMap<VolumeId, (BlockBits, Tally)>>,
}

pub(crate) struct Answer {
    pub(crate) status: Status,
    /// The blocks of which the peer has a part that it could not repair. `None`: it has some, but does not list them.
    pub(crate) damage: Option<BlockBits>,
}

impl Answer {
    pub(crate) async fn of_all(path: &dyn Peers, peers: Vec<PeerId>) -> BTreeMap<PeerId, Self> {
        let ask =
            async |peer| Some((peer, timeout(ANSWER_TIMEOUT, Self::of(path, peer)).await.ok()??));
        join_all(peers.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    async fn of(path: &dyn Peers, peer: PeerId) -> Option<Self> {
        let answer = match path.request(peer, Request::FullStatus).await {
            Err(PeerError::Refused(Refusal::Invalid)) => path.request(peer, Request::Status).await,
            answer => answer,
        };
        let Ok(Response::FullStatus(status) | Response::Status(status)) = answer else {
            return None;
        };
        let damage = damage_of(path, peer)
            .await
            .or_else(|| (status.damaged_blocks == 0).then(BlockBits::default));
        Some(Self { status, damage })
    }
}

/// The damaged blocks of a peer. `None` if it does not list them, which peers before level 10 cannot.
async fn damage_of(path: &dyn Peers, peer: PeerId) -> Option<BlockBits> {
    let mut blocks = BlockBits::default();
    let mut after = None;
    loop {
        let Ok(Response::Blocks(page)) = path.request(peer, Request::Damaged { after }).await
        else {
            return None;
        };
        let Some((last, _)) = page.last() else { return Some(blocks) };
        after = Some(*last);
        blocks.extend(page.iter().map(|(name, _)| name.whole()));
    }
}

impl PeerPoll {
    /// The same poll for a cluster in which these peers are down.
    #[must_use]
    pub fn without(mut self, peers: &[PeerId]) -> Self {
        self.leaving.extend(peers);
        self.situation.up = &self.situation.up - &self.silent();
        self
    }

    /// Adds damage that a peer may not have noted yet.
    pub fn suspect(&mut self, peer: PeerId, blocks: impl IntoIterator<Item = BlockRef>) {
        if let Some(Answer { damage: Some(damage), .. }) = self.answers.get_mut(&peer) {
            damage.extend(blocks);
        }
    }

    /// Whether a peer that answers has a copy that it could not repair.
    pub fn has_damage(&self) -> bool {
        self.answers.values().any(|it| it.damage.as_ref().is_none_or(|all| !all.is_empty()))
    }

    pub(crate) fn counts(&self, peer: PeerId) -> bool {
        self.answers.contains_key(&peer) && !self.leaving.contains(&peer)
    }

    /// Whether the peer counts, and would answer the requests of a recovery.
    pub(crate) fn serves_logs(&self, peer: PeerId) -> bool {
        self.counts(peer) && !self.answers[&peer].status.is_unchecked
    }

    pub(crate) fn silent(&self) -> BTreeSet<PeerId> {
        self.situation.peers.iter().map(|peer| peer.id).filter(|it| !self.counts(*it)).collect()
    }

    /// Whether all peers have answered. Only then is a block lost if none of them has it.
    pub(crate) fn is_complete(&self) -> bool {
        self.situation.peers.iter().all(|peer| self.answers.contains_key(&peer.id))
    }

    pub(crate) fn may_be_damaged(&self, peer: PeerId, block: BlockRef) -> bool {
        self.answers
            .get(&peer)
            .is_some_and(|it| it.damage.as_ref().is_none_or(|all| all.contains(block)))
    }

    /// Asks each peer that has answered for its parts of some blocks.
    pub(crate) async fn ask(
        &self,
        questions: impl Iterator<Item = (PeerId, BlockRef)>,
    ) -> Result<BTreeMap<BlockRef, Vec<Part>>, Error> {
        let mut by_peer: BTreeMap<PeerId, Vec<BlockRef>> = BTreeMap::new();
        for (peer, block) in questions.filter(|(peer, _)| self.answers.contains_key(peer)) {
            by_peer.entry(peer).or_default().push(block);
        }
        let mut requests = Vec::new();
        for (peer, blocks) in &mut by_peer {
            blocks.dedup();
            requests.extend(blocks.chunks(AT_ONCE).map(|blocks| self.parts(*peer, blocks)));
        }
        let mut found: BTreeMap<BlockRef, Vec<Part>> = BTreeMap::new();
        for part in try_join_all(requests).await?.into_iter().flatten() {
            found.entry(part.name.whole()).or_default().push(part);
        }
        Ok(found)
    }

    pub(crate) async fn ask_all(
        &self,
        blocks: Vec<BlockRef>,
    ) -> Result<BTreeMap<BlockRef, Vec<Part>>, Error> {
        let mut questions = Vec::new();
        for peer in self.answers.keys() {
            questions.extend(blocks.iter().map(|block| (*peer, *block)));
        }
        self.ask(questions.into_iter()).await
    }

    /// Makes the peer read and verify its part now.
    pub(crate) async fn is_intact(&self, part: Part) -> Result<bool, Error> {
        let states = self.states(part.peer, &[part.name], true).await?;
        Ok(matches!(states[..], [Some(BlockState::Sealed(_))]))
    }

    async fn parts(&self, peer: PeerId, blocks: &[BlockRef]) -> Result<Vec<Part>, Error> {
        let states = match self.path.request(peer, Request::Parts(blocks.to_vec())).await {
            Ok(Response::Parts(parts)) => parts,
            // A peer before level 9 has only copies.
            Err(PeerError::Refused(Refusal::Invalid)) => {
                let states = self.states(peer, blocks, false).await?;
                blocks.iter().copied().zip(states).collect()
            }
            _ => return Err(Error::Silence),
        };
        Ok(states
            .into_iter()
            .filter_map(|(name, state)| Some(Part { name, peer, seal: state?.seal() }))
            .collect())
    }

    async fn states(
        &self,
        peer: PeerId,
        blocks: &[BlockRef],
        verify: bool,
    ) -> Result<Vec<Option<BlockState>>, Error> {
        let query = StateQuery { blocks: blocks.to_vec(), verify, ring: None };
        match self.path.request(peer, Request::State(query)).await {
            Ok(Response::States(states)) => Ok(states),
            _ => Err(Error::Silence),
        }
    }
}
