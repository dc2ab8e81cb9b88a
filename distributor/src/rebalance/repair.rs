//! Repairs single local copies that are corrupt or unsettled.

use std::collections::BTreeMap;

use torus_blockstore::{BlockRef, BlockState, PeerId, Seal};

use super::context::Context;
use super::plan::RemoteCopy;
use crate::Request;
use crate::keeper::{Damage, REPAIR_EPOCH};

/// Why a local copy was not replaced.
enum Unrepaired {
    /// The other peer has no valid copy, or does not answer.
    NoCopy,
    /// The local store does not take it.
    NotStored,
}

/// Verifies a local copy, and repairs it if it is corrupt or unsettled.
pub(super) async fn repair(context: &Context, block: BlockRef) {
    let is_good = context.run_blocking(move |keeper| keeper.is_good(block)).await;
    let seal = match context.keeper.store().state(block) {
        Some(BlockState::Sealed(seal)) if is_good != Some(true) => Some(seal),
        Some(BlockState::Unsettled) => None,
        _ => return context.keeper.set_damage(block, None),
    };
    let questions = context.others().into_iter().map(|peer| (peer, vec![block]));
    let copies = context.ask_states(questions.collect()).await.remove(&block).unwrap_or_default();
    let Some(seal) = seal else {
        settle(context, block, &copies).await;
        return;
    };
    tracing::warn!(%block, "the local copy of a block is corrupt");
    context.keeper.count_damage(block);
    for (&source, _) in copies.iter().filter(|(_, copy)| **copy == RemoteCopy::Sealed(seal)) {
        match replace(context, block, seal, source).await {
            Ok(()) => {
                tracing::info!(%block, %source, "repaired the local copy of a block");
                context.keeper.counters().repaired += 1;
                return context.keeper.set_damage(block, None);
            }
            Err(Unrepaired::NotStored) => {
                tracing::warn!(%block, "cannot repair a block: the store does not take the valid copy");
                return context.keeper.set_damage(block, Some(Damage::Here));
            }
            Err(Unrepaired::NoCopy) => {}
        }
    }
    tracing::warn!(%block, "cannot repair a block: no reachable peer has a valid copy");
    context.keeper.set_damage(block, Some(Damage::Everywhere));
}

/// Settles a local copy with the seal or the content of another peer. Returns whether it succeeded.
pub(super) async fn settle(
    context: &Context,
    block: BlockRef,
    copies: &BTreeMap<PeerId, RemoteCopy>,
) -> bool {
    for (&source, &copy) in copies {
        let RemoteCopy::Sealed(seal) = copy else { continue };
        let seal_request = Request::Seal { block, epoch: REPAIR_EPOCH, seal };
        if context.peers.request(context.this_peer, seal_request).await.is_ok()
            || replace(context, block, seal, source).await.is_ok()
        {
            return true;
        }
    }
    false
}

/// Replaces the local copy with that of `source`.
async fn replace(
    context: &Context,
    block: BlockRef,
    seal: Seal,
    source: PeerId,
) -> Result<(), Unrepaired> {
    let data = context.fetch(source, block, seal).await.ok_or(Unrepaired::NoCopy)?;
    let put = Request::Put { block, epoch: REPAIR_EPOCH, data };
    let stored = context.peers.request(context.this_peer, put).await;
    stored.map(drop).map_err(|_| Unrepaired::NotStored)
}
