//! Drops misplaced copies. This is the only step that cannot be undone.
//!
//! A copy is dropped only if all these conditions are met, in this order:
//!
//! 1. No open window places the block on this peer, according to metadata that was read after the
//!    block was listed.
//! 2. Every peer that should store the block uses the same ring version, and has verified within the last minute that
//!    it has a durable copy with the same content.
//! 3. This peer still uses that ring version.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use torus_blockstore::{BlockRef, BlockState, PeerId, Seal, VolumeId};
use torus_metadata_core::{Queries, Volume};

use super::pass::{Pass, SealedBlock};
use super::windows::windows_of;
use crate::{Request, Response, StateQuery};

/// Bytes of blocks that a peer verifies in one request. This takes much less time than the request
/// timeout.
const MAX_VERIFIED_BYTES: u64 = 16 << 20;

/// The numbers of misplaced copies that were dropped or are blocked. The others must be tried again.
#[derive(Default)]
pub(super) struct Drops {
    pub(super) dropped: usize,
    /// Number of copies that an open window needs.
    pub(super) blocked: usize,
}

impl Pass<'_> {
    /// Drops misplaced blocks if the conditions above are met. `None` if the metadata does not answer.
    pub(super) async fn drop_misplaced(&self, sealed: Vec<SealedBlock>) -> Option<Drops> {
        let mut drops = Drops::default();
        if sealed.is_empty() {
            return Some(drops);
        }
        // The blocks were listed before this, so the metadata contains their windows.
        let volumes = self.read_volumes(sealed.iter().map(|it| it.block.volume).collect()).await?;
        let mut droppable = Vec::new();
        for sealed in sealed {
            if self.is_in_open_window(&volumes, &sealed.block, self.context.this_peer).await {
                drops.blocked += 1;
            } else {
                droppable.push(sealed);
            }
        }
        for chunk in droppable.chunks(self.verified_at_once()) {
            drops.dropped += self.confirm_and_drop(chunk).await;
        }
        Some(drops)
    }

    /// Reads at least these volumes linearizably, if they exist. `None` if the metadata does not answer.
    pub(super) async fn read_volumes(
        &self,
        ids: BTreeSet<VolumeId>,
    ) -> Option<BTreeMap<VolumeId, Volume>> {
        self.context.metadata.volumes_by_id(ids).await.ok()
    }

    /// Whether an open window places the block on a peer. Returns `true` if that is unknown.
    pub(super) async fn is_in_open_window(
        &self,
        volumes: &BTreeMap<VolumeId, Volume>,
        block: &BlockRef,
        peer: PeerId,
    ) -> bool {
        let Some(volume) = volumes.get(&block.volume) else { return true };
        for window in windows_of(volume, *block) {
            let Ok(ring) = self.context.rings.version(window.ring).await else { return true };
            let layout = volume.window_layout(window, ring.ring());
            if ring.places_in(block, &window.excluded, &layout).contains(&peer) {
                return true;
            }
        }
        false
    }

    /// The number of blocks that are verified together.
    pub(super) fn verified_at_once(&self) -> usize {
        let block_size = u64::from(self.context.service.store().geometry().block_size);
        usize::try_from(MAX_VERIFIED_BYTES / block_size).unwrap_or(1).clamp(1, 32)
    }

    /// The seals of the copies and pieces that these peers verify under the ring of this pass.
    pub(super) async fn confirm(
        &self,
        places: Vec<(BlockRef, PeerId)>,
    ) -> BTreeMap<(BlockRef, PeerId), Seal> {
        let mut questions: BTreeMap<PeerId, Vec<BlockRef>> = BTreeMap::new();
        for (name, peer) in places {
            questions.entry(peer).or_default().push(name);
        }
        let version = self.ring.version();
        let answers = join_all(questions.into_iter().map(|(peer, blocks)| {
            let query = StateQuery { blocks: blocks.clone(), verify: true, ring: Some(version) };
            let answer = self.context.peers.request(peer, Request::State(query));
            async move { (peer, blocks, answer.await) }
        }));
        let mut confirmed = BTreeMap::new();
        for (peer, blocks, answer) in answers.await {
            let Ok(Response::States(states)) = answer else { continue };
            for (block, state) in blocks.into_iter().zip(states) {
                if let Some(BlockState::Sealed(seal)) = state {
                    confirmed.insert((block, peer), seal);
                }
            }
        }
        confirmed
    }

    /// Drops the blocks that the other peers confirm. Returns their number.
    async fn confirm_and_drop(&self, chunk: &[SealedBlock]) -> usize {
        let places = chunk
            .iter()
            .flat_map(|sealed| sealed.targets.peers.iter().map(|peer| (sealed.block, *peer)))
            .collect();
        let confirmed = self.confirm(places).await;
        let version = self.ring.version();
        let is_confirmed = |sealed: &&SealedBlock| {
            let by = |&peer: &PeerId| confirmed.get(&(sealed.block, peer)) == Some(&sealed.seal);
            sealed.targets.peers.iter().all(by)
        };
        let blocks: Vec<BlockRef> =
            chunk.iter().filter(is_confirmed).map(|sealed| sealed.block).collect();
        let dropped = self.context.run_blocking(move |service| {
            let mut dropped = 0;
            for block in blocks {
                dropped += usize::from(service.drop_misplaced(block, version)?);
            }
            service.sync().map(|()| dropped)
        });
        dropped.await.and_then(Result::ok).unwrap_or(0)
    }
}
