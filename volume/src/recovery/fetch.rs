//! Fetches a copy of a block of the log.

use torus_blockstore::{BlockPool, BlockRef, BlockState, PeerId, PoolError};

use super::BlockCopy;

/// A peer's copy of a block, or `None` if it never had one.
pub(super) async fn fetch(
    pool: &dyn BlockPool,
    peer: PeerId,
    block: BlockRef,
) -> Result<Option<BlockCopy>, PoolError> {
    let Some((state, bytes)) = pool.fetch(peer, block).await? else { return Ok(None) };
    // An unsettled copy never changes. If it is settled meanwhile, it has no synced length any more.
    let synced = match state {
        BlockState::Unsettled => pool.synced_length(peer, block).await?,
        BlockState::Open { .. } | BlockState::Sealed(_) => None,
    };
    Ok(Some(BlockCopy { state, bytes, synced }))
}
