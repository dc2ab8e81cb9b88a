//! Gives another peer its copy of a local block.

use torus_blockstore::{BlockRef, PeerId, Seal};

use super::context::Context;
use super::plan::Step;
use crate::keeper::REPAIR_EPOCH;
use crate::{PeerError, Refusal, Request};

/// Executes a step. Returns whether it succeeded. A copy that `can_wait` leaves the last room of a peer to the writers: the
/// blocks of a dead disk go to the other disks of its host, and when those are full, so is the cluster.
pub(super) async fn move_one(
    context: Context,
    block: BlockRef,
    seal: Seal,
    step: Step,
    can_wait: bool,
) -> bool {
    let is_short = |peer| context.peers.usage(peer).is_some_and(|usage| usage.is_nearly_full());
    match step {
        Step::Push(peer) if can_wait && is_short(peer) => false,
        Step::Push(peer) => push(&context, block, seal, peer).await,
        Step::Settle(peer) => {
            let seal_request = Request::Seal { block, epoch: REPAIR_EPOCH, seal };
            // The peer already has a copy, so it needs no additional space.
            context.peers.request(peer, seal_request).await.is_ok()
                || send(&context, block, seal, peer).await
        }
    }
}

/// Sends a block to a peer that does not have it.
async fn push(context: &Context, block: BlockRef, seal: Seal, peer: PeerId) -> bool {
    if context.peers.usage(peer).is_some_and(|usage| usage.is_full()) {
        tracing::debug!(%block, %peer, "cannot push a block to a full peer");
        return false;
    }
    send(context, block, seal, peer).await
}

async fn send(context: &Context, block: BlockRef, seal: Seal, peer: PeerId) -> bool {
    context.rate.set(context.view.read().healing.rebuild_rate.unwrap_or(0));
    context.rate.admit(seal.length.into(), || true).await;
    context
        .pacer
        .run(|| context.keeper.client_requests(), send_now(context, block, seal, peer))
        .await
}

async fn send_now(context: &Context, block: BlockRef, seal: Seal, peer: PeerId) -> bool {
    // If the local copy is corrupt, it must be repaired first.
    let Some(data) = context.fetch(context.this_peer, block, seal).await else {
        drop(context.peers.request(context.this_peer, Request::Suspect { block }).await);
        return false;
    };
    let put = Request::Put { block, epoch: REPAIR_EPOCH, data };
    match context.peers.request(peer, put).await {
        Ok(_) => {
            let mut progress = context.keeper.progress();
            progress.blocks_moved += 1;
            progress.bytes_moved += u64::from(seal.length);
            true
        }
        Err(PeerError::Refused(Refusal::Deleted)) => {
            // This peer missed the deletion while it was down. If a crash undid the drop after the
            // writer has seen that the block is gone, nobody would delete it again.
            let dropped = context.run_blocking(move |keeper| {
                let dropped = keeper.drop_deleted(block)?;
                keeper.sync().map(|()| dropped)
            });
            let dropped = dropped.await;
            tracing::info!(%block, %peer, "dropping a block that was deleted on another peer");
            matches!(dropped, Some(Ok(_)))
        }
        Err(error) => {
            tracing::info!(%block, %peer, %error, "cannot push a block");
            false
        }
    }
}
