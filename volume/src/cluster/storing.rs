//! Stores whole blocks on enough peers: new ones, and those of a log whose peers have failed.

use std::collections::BTreeSet;

use bytes::Bytes;
use torus_blockstore::{BlockRef, PeerId, Seal};

use super::{Cluster, failed_peers};
use crate::Error;
use crate::log::{BlockContent, Part};
use crate::read::read_parts;
use crate::retry::RETRY_DELAY;

impl Cluster {
    /// Stores a block that no peer has yet, and returns its peers.
    pub(crate) async fn store_new(
        &self,
        block: BlockRef,
        data: Bytes,
    ) -> Result<Vec<PeerId>, Error> {
        let content = BlockContent {
            block,
            peers: Vec::new(),
            seal: Seal::of(&data),
            data: vec![Part::Bytes(data)],
        };
        self.store_block(&content, &mut BTreeSet::new()).await
    }

    /// Stores and seals a block on a full set of peers, or on fewer if that many are enough. Peers
    /// that fail are added to `avoid`. Before fewer copies are accepted, the peers in it are tried
    /// once more, as they may be back. Returns the peers that have it.
    pub(crate) async fn store_block(
        &self,
        block: &BlockContent,
        avoid: &mut BTreeSet<PeerId>,
    ) -> Result<Vec<PeerId>, Error> {
        let mut tried_again = false;
        loop {
            let placement = self.place(Some(block.block), avoid).await;
            let wanted = self.enough_peers_of(&[block.block], &placement).await;
            let is_full = wanted.as_ref().is_some_and(|(_, protection)| protection.is_complete);
            if !is_full && !avoid.is_empty() && !tried_again {
                tried_again = true;
                avoid.clear();
                continue;
            }
            let Some(mut wanted) = wanted.map(|(peers, _)| peers.concat()) else {
                tried_again = false;
                avoid.clear();
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            // Peers that already have the block keep it, even if the ring has changed since.
            let holders = block.peers.iter().filter(|peer| !placement.excluded.contains(peer));
            wanted.extend(holders);
            wanted.sort_unstable();
            wanted.dedup();
            assert!(!wanted.is_empty(), "{} would count as stored on no peer", block.block);
            let failed = self.seal_on(block, &wanted).await?;
            if failed.is_empty() {
                return Ok(wanted);
            }
            avoid.extend(failed);
        }
    }

    /// Seals a block on all peers of `wanted`. Peers that lack a part of it get the whole block.
    /// Returns those that failed.
    pub(crate) async fn seal_on(
        &self,
        block: &BlockContent,
        wanted: &[PeerId],
    ) -> Result<Vec<PeerId>, Error> {
        let (holders, mut without): (Vec<_>, Vec<_>) =
            wanted.iter().copied().partition(|peer| block.peers.contains(peer));
        let epoch = self.identity.epoch;
        if !holders.is_empty() {
            let sealed = self.pool.seal(holders, block.block, epoch, block.seal).await;
            without.extend(failed_peers(sealed)?);
        }
        if without.is_empty() {
            return Ok(Vec::new());
        }
        let data = Box::pin(read_parts(self, &block.data)).await?;
        failed_peers(self.pool.put(without, block.block, epoch, data).await)
    }
}
