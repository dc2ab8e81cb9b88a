//! Has peers verify their copies and pieces of blocks.

use std::collections::BTreeSet;

use torus_blockstore::{BlockRef, BlockState, PeerId};
use torus_distributor::{Parts, PeerError, Peers as _, Request, Response, StateQuery, TcpPeers};

/// Number of blocks that a peer verifies in one request, whatever their size.
const FEW_AT_ONCE: usize = 4;

/// Those of the blocks of which the peers have neither an intact copy nor enough intact pieces. They verify them now.
pub(crate) async fn not_intact(
    path: &TcpPeers,
    peers: &[PeerId],
    mut blocks: BTreeSet<BlockRef>,
) -> BTreeSet<BlockRef> {
    for peer in peers {
        blocks = without_intact(path, *peer, blocks, FEW_AT_ONCE).await;
    }
    without_enough_pieces(path, peers, blocks).await
}

/// Those of the blocks of which the peer shows no intact copy.
async fn without_intact(
    path: &TcpPeers,
    peer: PeerId,
    mut blocks: BTreeSet<BlockRef>,
    at_once: usize,
) -> BTreeSet<BlockRef> {
    let all: Vec<BlockRef> = blocks.iter().copied().collect();
    for chunk in all.chunks(at_once) {
        let Ok(states) = verified(path, peer, chunk).await else { break };
        let intact = states.filter(|(_, state)| matches!(state, Some(BlockState::Sealed(_))));
        for (block, _) in intact {
            blocks.remove(&block);
        }
    }
    blocks
}

/// Those of the blocks that cannot be rebuilt from intact pieces.
async fn without_enough_pieces(
    path: &TcpPeers,
    peers: &[PeerId],
    blocks: BTreeSet<BlockRef>,
) -> BTreeSet<BlockRef> {
    let mut lost = BTreeSet::new();
    for (block, parts) in Parts::ask(path, peers, &Vec::from_iter(blocks)).await {
        let mut intact = Parts::default();
        for part in parts.found.into_iter().filter(|part| part.name.piece().is_some()) {
            if without_intact(path, part.peer, [part.name].into(), 1).await.is_empty() {
                intact.found.push(part);
            }
        }
        lost.extend((!intact.is_readable()).then_some(block));
    }
    lost
}

/// The copies of a peer, which verifies them first. Damaged ones are unsettled.
pub(crate) async fn verified(
    path: &TcpPeers,
    peer: PeerId,
    blocks: &[BlockRef],
) -> Result<impl Iterator<Item = (BlockRef, Option<BlockState>)>, PeerError> {
    let query = StateQuery { blocks: blocks.to_vec(), verify: true, ring: None };
    match path.request(peer, Request::State(query)).await? {
        Response::States(states) => Ok(blocks.iter().copied().zip(states)),
        _ => Err(PeerError::NoReply),
    }
}
