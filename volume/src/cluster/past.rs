//! Stops a writer that has outlived a restore of the peers' disks.
//!
//! Its map refers to blocks that no peer has any more. A new head would make that the volume's content, and free the blocks
//! of the state that was restored. Nothing else tells the writer, as the metadata may have gone back too. So before the head or
//! the log moves, it reads a byte of the last things that it has stored.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join;
use parking_lot::Mutex;
use torus_base::Backoff;
use torus_blockstore::{BlockIndex, BlockRef, BlockState, ByteRange, PeerId, Placement, PoolError};

use super::Cluster;
use crate::Error;
use crate::log::Witness;
use crate::retry::RETRY_DELAY;

const RETRY: Backoff = Backoff::new(RETRY_DELAY, Duration::from_secs(3));
/// Retries for a block that no peer has. It may be moving between two peers.
const MISSES_MAX: u32 = 4;

/// The last checkpoint of a writer, and the first block of the log that it does not cover. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct LastCheckpoint(Arc<Mutex<Option<(Witness, BlockIndex)>>>);

impl LastCheckpoint {
    pub(super) fn set(&self, inode: Witness, log: BlockIndex) {
        *self.0.lock() = Some((inode, log));
    }

    fn witness(&self) -> Option<Witness> {
        self.0.lock().as_ref().map(|(inode, _)| inode.clone())
    }

    /// Whether the checkpoint covers this block of the log, which may then be freed.
    fn covers(&self, block: &Witness) -> bool {
        self.0.lock().as_ref().is_some_and(|(_, log)| block.block.index < *log)
    }
}

/// What the peers say about a witness.
enum Finding {
    /// Some peer has it, or nothing shows that one has forgotten it.
    Kept,
    /// Some of its peers have forgotten it. These others do not answer.
    Forgotten { silent: Vec<PeerId> },
}

impl Cluster {
    /// Fails if the peers have forgotten the last checkpoint, or the last block of the log that was `sealed` when the
    /// operation began. A later block would not do, as it may have been written after the restore.
    pub(crate) async fn check_past(&self, sealed: Option<&Witness>) -> Result<(), Error> {
        // A checkpoint may be committed meanwhile, after which both may be freed.
        let log = || sealed.filter(|it| !self.last_checkpoint.covers(it)).cloned();
        let checkpoint = || self.last_checkpoint.witness();
        try_join(self.find_again(log), self.find_again(checkpoint)).await.map(drop)
    }

    async fn find_again(&self, current: impl Fn() -> Option<Witness>) -> Result<(), Error> {
        let mut misses = 0;
        let mut backoff = RETRY;
        while let Some(witness) = current()
            && let Finding::Forgotten { silent } = self.look_for(&witness).await
        {
            // A later writer may have freed the block.
            let newest = self.follow().await?.newest.borrow().1.epoch;
            if newest != self.identity.epoch {
                return Err(Error::TakenOver { newest });
            }
            misses += u32::from(silent.is_empty());
            if misses > MISSES_MAX {
                return Err(Error::WentBack);
            }
            let volume = self.identity.volume;
            let block = witness.block;
            tracing::warn!(%volume, %block, ?silent, "peers have forgotten a block; waiting for one that has it");
            tokio::time::sleep(backoff.pause()).await;
        }
        Ok(())
    }

    async fn look_for(&self, witness: &Witness) -> Finding {
        let Witness { block, offset, ref peers } = *witness;
        let range = ByteRange { offset, length: 1 };
        let (silent, unreadable) = match self.pool.read(block, vec![range], Vec::new()).await {
            Err(PoolError::NoSuchBlock { .. }) => Default::default(),
            Err(PoolError::Unavailable { silent, .. }) => (silent, Vec::new()),
            Err(PoolError::Damaged { peers, .. }) => (Vec::new(), peers),
            _ => return Finding::Kept,
        };
        // A copy that cannot be read is damaged, or is from the time when the block was open.
        let asked: BTreeSet<_> =
            peers.iter().chain(&unreadable).filter(|it| !silent.contains(it)).collect();
        let places = self.ring_places(block).await.unwrap_or_default();
        let mut is_forgotten = false;
        for peer in asked {
            match self.pool.fetch(*peer, block).await {
                Ok(Some((state, copy))) if has_kept_seal(state, &copy) => return Finding::Kept,
                // A peer where the ring does not place the block may have moved its copy to another.
                Ok(_) => is_forgotten |= peers.contains(peer) && places.contains(peer),
                // Data on a removed peer was given up by an operator, so it does not count as forgotten.
                Err(_) => {}
            }
        }
        if is_forgotten { Finding::Forgotten { silent } } else { Finding::Kept }
    }

    /// The peers that never drop their copies of the block.
    async fn ring_places(&self, block: BlockRef) -> Result<Vec<PeerId>, PoolError> {
        let placement = self.pool.placement_of(block).await?;
        self.pool.peers_of(block, Placement { excluded: Vec::new(), ..placement }).await
    }
}

/// Whether a copy is still sealed. An unsealed copy is useless even if it has all data: only a recovery can seal it
/// again, and none would read it after a new head. An empty copy means that its peer cannot tell.
fn has_kept_seal(state: BlockState, copy: &[u8]) -> bool {
    state.seal().is_some() || copy.is_empty()
}
