//! Stops a writer that has outlived a restore of the peers' disks.
//!
//! Its map refers to blocks that no peer has any more. A new head would make that the volume's content, and free the blocks
//! of the state that was restored. Nothing else tells the writer, as the metadata may have gone back too. So before the head or
//! the log moves, it reads a few bytes of the last things that it has stored.

use std::sync::Arc;

use futures::future::try_join;
use parking_lot::Mutex;
use torus_blockstore::{BlockIndex, ByteRange, PeerId, PoolError};

use super::Cluster;
use crate::Error;
use crate::log::Witness;
use crate::retry::{MAX_MISSES, RETRY_DELAY};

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

    /// Whether the block of the log may be freed.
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
    /// Fails if the peers have forgotten the last checkpoint, or the last block of the log that was `sealed`.
    pub(crate) async fn check_past(&self, sealed: Option<&Witness>) -> Result<(), Error> {
        // A checkpoint may be committed meanwhile, after which both may be freed.
        let log = || sealed.filter(|it| !self.last_checkpoint.covers(it)).cloned();
        let checkpoint = || self.last_checkpoint.witness();
        try_join(self.find_again(log), self.find_again(checkpoint)).await.map(drop)
    }

    async fn find_again(&self, current: impl Fn() -> Option<Witness>) -> Result<(), Error> {
        let mut misses = 0;
        while let Some(witness) = current()
            && let Finding::Forgotten { silent } = self.look_for(&witness).await
        {
            // A later writer may have freed it.
            let newest = self.follow().await?.newest.borrow().1.epoch;
            if newest != self.identity.epoch {
                return Err(Error::TakenOver { newest });
            }
            // It may be moving between two peers.
            misses += u32::from(silent.is_empty());
            if misses > MAX_MISSES {
                return Err(Error::WentBack);
            }
            let (volume, block) = (self.identity.volume, witness.block);
            tracing::warn!(%volume, %block, ?silent, "peers have forgotten a block; waiting for one that has it");
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    async fn look_for(&self, witness: &Witness) -> Finding {
        let range = ByteRange { offset: witness.offset, length: witness.bytes.len() as u32 };
        // These have the block as it was while it was open.
        let mut shorter = Vec::new();
        let silent = loop {
            match self.pool.read(witness.block, vec![range], shorter.clone()).await {
                Ok((peer, bytes)) if bytes != witness.bytes && !shorter.contains(&peer) => {
                    shorter.push(peer);
                }
                Err(PoolError::NoSuchBlock { .. }) => break Vec::new(),
                Err(PoolError::Damaged { peers, .. })
                    if peers.iter().all(|it| shorter.contains(it)) =>
                {
                    break Vec::new();
                }
                Err(PoolError::Unavailable { silent, .. }) => break silent,
                _ => return Finding::Kept,
            }
        };
        // What a removed peer has taken with it, a user has given up.
        let registered = self.pool.all_peers().await.unwrap_or_default();
        let has_answered = |peer: &PeerId| registered.contains(peer) && !silent.contains(peer);
        match witness.peers.iter().any(has_answered) {
            true => Finding::Forgotten { silent },
            false => Finding::Kept,
        }
    }
}
