//! What the next recovery of a volume needs, for those who want to stop or remove peers.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{BlockRef, PeerId, PoolError};
use torus_metadata::{Queries, Volume};

use super::log_blocks;
use crate::Services;

/// What a recovery needs besides the newest checkpoint.
#[derive(Debug, Default)]
pub struct LogNeeds {
    /// Complete blocks, of which one peer must have a copy.
    pub blocks: BTreeSet<BlockRef>,
    /// The peers of the blocks that may still be written. One of each set must answer.
    pub peers: BTreeSet<Vec<PeerId>>,
    /// Those blocks, each with its peers. Some of them may be complete, and others do not exist.
    pub open: BTreeMap<BlockRef, Vec<PeerId>>,
}

/// What a recovery of `volume` would need now, whether it is open, closed or in the trash.
///
/// # Errors
/// A ring that places a part of its log is not known.
pub async fn log_needs(services: &Services, volume: &Volume) -> Result<LogNeeds, PoolError> {
    let mut needs = LogNeeds::default();
    let Some(head) = volume.head.as_ref().filter(|_| !volume.windows.is_empty()) else {
        return Ok(needs);
    };
    // No view follows a volume in the trash, so the pool cannot look up its layout.
    let mut volume = volume.clone();
    for at in 0..volume.windows.len() {
        let window = &volume.windows[at];
        if window.layout.is_none() {
            let ring = services.meta.ring(Some(window.ring)).await.ok().flatten();
            let ring = ring.ok_or(PoolError::UnknownRing { version: window.ring.0 })?;
            volume.windows[at].layout = Some(volume.window_layout(window, &ring));
        }
    }
    let position = head.position;
    for log_block in log_blocks(&volume.windows, position.inode, position.block) {
        let (block, placement) = log_block.placed(&volume);
        if log_block.failed_over {
            needs.blocks.insert(block);
        } else {
            let peers = services.pool.peers_of(block, placement).await?;
            needs.peers.insert(peers.clone());
            needs.open.insert(block, peers);
        }
    }
    Ok(needs)
}
