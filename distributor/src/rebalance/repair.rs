//! Repairs single local copies and pieces that are corrupt or unsettled.

use std::collections::BTreeMap;

use torus_blockstore::{BlockRef, BlockState, PeerId, Seal};

use super::coding::make;
use super::context::Context;
use super::plan::RemoteCopy;
use super::push::Urgency;
use crate::service::{Damage, REPAIR_EPOCH};
use crate::{Part, Parts, Request};

/// Why a local copy was not replaced.
#[derive(PartialEq, Eq)]
enum Unrepaired {
    /// The other peer has no valid copy, or does not answer.
    NoCopy,
    /// The local store rejects the valid copy.
    NotStored,
}

/// Verifies a local copy, and repairs it if it is corrupt or unsettled.
pub(super) async fn repair(context: &Context, block: BlockRef) {
    let is_good = context.run_blocking(move |service| service.is_good(block)).await;
    let seal = match context.service.store().state(block) {
        Some(BlockState::Sealed(seal)) if is_good != Some(true) => Some(seal),
        Some(BlockState::Unsettled) => None,
        _ => return context.service.set_damage(block, None),
    };
    // No other peer should have the same piece.
    let asked = if block.piece().is_some() { Vec::new() } else { context.others() };
    let questions = asked.into_iter().map(|peer| (peer, vec![block]));
    let copies = context.ask_states(questions.collect()).await.remove(&block).unwrap_or_default();
    let Some(seal) = seal else {
        settle(context, block, &copies).await;
        return;
    };
    tracing::warn!(%block, "the local copy of a block is corrupt");
    context.service.count_damage(block);
    let mut result = Err(Unrepaired::NoCopy);
    for (&source, _) in copies.iter().filter(|(_, copy)| **copy == RemoteCopy::Sealed(seal)) {
        if result == Err(Unrepaired::NoCopy) {
            result = replace(context, block, seal, source).await;
        }
    }
    if result == Err(Unrepaired::NoCopy) {
        result = rebuild(context, block, seal).await;
    }
    let damage = match result {
        Ok(()) => {
            tracing::info!(%block, "repaired the local copy of a block");
            context.service.counters().repaired += 1;
            None
        }
        Err(Unrepaired::NotStored) => {
            tracing::warn!(%block, "cannot repair a block: the store does not take the valid copy");
            Some(Damage::Here)
        }
        Err(Unrepaired::NoCopy) => {
            tracing::warn!(%block, "cannot repair a block: no reachable peer has a valid copy");
            Some(Damage::Everywhere)
        }
    };
    context.service.set_damage(block, damage);
}

/// Replaces a local copy or piece with one that is made from the other parts of its block.
async fn rebuild(context: &Context, name: BlockRef, seal: Seal) -> Result<(), Unrepaired> {
    let own = Part { name, peer: context.this_peer, seal: Some(seal) };
    let asked = [context.others(), vec![own.peer]].concat();
    let parts = Parts::ask(&*context.peers, &asked, &[name.whole()]).await.into_values();
    // For a copy, the other copies have been tried.
    let is_source = |part: &Part| *part != own && !(own.is_copy() && part.is_copy());
    let sources: Vec<Part> =
        parts.flat_map(|parts| parts.with_seal(seal)).filter(is_source).collect();
    let data = make::contents(context, seal, &sources, &[own])
        .await
        .and_then(|mut all| all.pop())
        .ok_or(Unrepaired::NoCopy)?;
    let stored = context.peers.request(own.peer, make::put(own, seal, data, Urgency::Normal)).await;
    stored.map(drop).map_err(|_| Unrepaired::NotStored)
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
