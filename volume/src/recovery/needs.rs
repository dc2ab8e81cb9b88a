//! What the next recovery of a volume needs, for those who want to stop or remove peers.

use std::collections::BTreeSet;

use torus_blockstore::{BlockRef, PeerId, PoolError};
use torus_metadata::Volume;

use super::log_blocks;
use crate::Services;

/// What a recovery needs besides the newest checkpoint.
#[derive(Debug, Default)]
pub struct LogNeeds {
    /// Complete blocks, of which one peer must have a copy.
    pub blocks: BTreeSet<BlockRef>,
    /// The peers of the blocks that may still be written. One of each set must answer.
    pub peers: BTreeSet<Vec<PeerId>>,
}

/// What a recovery of `volume` would need now, whether or not it is open.
///
/// # Errors
/// The volume, or a ring that places a part of its log, is not known.
pub async fn log_needs(services: &Services, volume: &Volume) -> Result<LogNeeds, PoolError> {
    let mut needs = LogNeeds::default();
    let Some(head) = volume.head.as_ref().filter(|_| !volume.windows.is_empty()) else {
        return Ok(needs);
    };
    let unknown = |_| PoolError::UnknownVolume { volume: volume.id };
    let _followed = services.view.follow(volume.id).await.map_err(unknown)?;
    let position = head.position;
    for log_block in log_blocks(&volume.windows, position.inode, position.block) {
        let (block, placement) = log_block.placed(volume);
        if log_block.failed_over {
            needs.blocks.insert(block);
        } else {
            needs.peers.insert(services.pool.peers_of(block, placement).await?);
        }
    }
    Ok(needs)
}
