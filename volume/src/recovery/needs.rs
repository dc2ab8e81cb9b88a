//! What the next recovery of a volume needs, for the census and for those who want to stop or remove peers.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use torus_blockstore::{BlockPool, BlockRef, PeerId, PoolError};
use torus_metadata_core::{Peer, Queries, Volume};

use super::ending::is_end_known;
use super::fetch::fetch;
use super::{Chain, best_copy, log_blocks};
use crate::Services;

/// What a recovery needs besides the newest checkpoint.
#[derive(Debug, Default)]
pub struct LogNeeds {
    /// Complete blocks, of which one peer must have a copy.
    pub blocks: BTreeSet<BlockRef>,
    /// The peers of the blocks that may still be written. One of each set must answer.
    pub peers: BTreeSet<Vec<PeerId>>,
    /// The blocks that may still be written, each with its peers. Some may be complete, and others may not exist.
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

/// The peers that a recovery would wait for, because the copies on the others leave the end of the log in doubt.
///
/// `open` has the [open blocks](LogNeeds::open) that no peer is known to have sealed and intact, each with its peers
/// that were not given up. They are read up to the end of the log, from the peers for which `answers` is true. A peer
/// that cannot read its copy is awaited like one that is down.
///
/// # Errors
/// One of these peers does not answer, or none of them can read a block whose other peers are down.
pub async fn awaited_for_end(
    pool: &dyn BlockPool,
    volume: &Volume,
    open: Vec<(BlockRef, Vec<&Peer>)>,
    answers: impl Fn(PeerId) -> bool,
) -> Result<Vec<PeerId>, PoolError> {
    let mut last = None;
    for (block, peers) in open {
        let (up, mut awaited): (Vec<_>, Vec<_>) =
            peers.into_iter().partition(|peer| answers(peer.id));
        let window = volume.windows.iter().find(|window| {
            let indexes = window.first.0..window.first.0 + window.count;
            window.inode == block.inode && indexes.contains(&block.index.0)
        });
        let Some(window) = window else { break };
        let chain = match last {
            Some((next, chain)) if next == block.index.0 => chain,
            _ => Chain::at(block.index),
        };
        let fetched = join_all(up.iter().map(|peer| fetch(pool, peer.id, block))).await;
        let mut copies = Vec::new();
        let is_any_down = !awaited.is_empty();
        let is_any_read = fetched.iter().any(Result::is_ok);
        for (peer, copy) in up.into_iter().zip(fetched) {
            match copy {
                Err(PoolError::Refused { .. }) if is_any_read || !is_any_down => awaited.push(peer),
                copy => copies.push((peer, copy?)),
            }
        }
        if copies.is_empty() {
            break;
        }
        let found = copies.iter().filter_map(|(peer, copy)| Some((peer.id, copy.as_ref()?)));
        let records = best_copy(block, window.epoch, chain, u32::MAX, found).map(|(_, it)| it);
        let reliable = copies.iter().filter(|(peer, _)| !peer.may_have_forgotten(window));
        let reliable: Vec<_> = reliable.map(|(_, copy)| copy.as_ref()).collect();
        let length = records.as_ref().map_or(0, |records| records.length);
        if !awaited.is_empty() && !is_end_known(block, window.epoch, &reliable, length) {
            return Ok(awaited.iter().map(|peer| peer.id).collect());
        }
        let Some(records) = records else { break };
        last = Some((block.index.0 + 1, chain.after(block.index, &records)));
    }
    Ok(Vec::new())
}
