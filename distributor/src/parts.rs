//! The parts of a block that peers have, copies and pieces: how to find them, and how to get the block from them.
//!
//! Only the peers know in which form a block is stored. The settings of its volume only say which form it should have.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::{Either, join_all};
use torus_blockstore::{BlockRef, BlockState, ErasureCode, PeerId, Piece, Seal};

use crate::hedge::{Miss, first, gather};
use crate::protocol::PARTS_MAX;
use crate::{Peers, Request, Response, erasure};

/// A copy or a piece on a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    pub name: BlockRef,
    pub peer: PeerId,
    /// The seal of the whole block. `None` for a copy that is not sealed.
    pub seal: Option<Seal>,
}

/// The parts of one block that a set of peers has reported.
#[derive(Clone, Debug, Default)]
pub struct Parts {
    pub found: Vec<Part>,
    /// The peers that did not answer.
    pub silent: BTreeSet<PeerId>,
    /// Whether a peer remembers that the block was deleted.
    pub is_deleted: bool,
}

impl Parts {
    /// Asks peers which parts of these blocks they have. Needs feature level 9.
    pub async fn ask(
        peers: &dyn Peers,
        asked: &[PeerId],
        blocks: &[BlockRef],
    ) -> BTreeMap<BlockRef, Self> {
        let mut all: BTreeMap<BlockRef, Self> =
            blocks.iter().map(|block| (*block, Self::default())).collect();
        for blocks in blocks.chunks(PARTS_MAX) {
            let answers =
                asked.iter().map(|peer| peers.request(*peer, Request::Parts(blocks.to_vec())));
            for (&peer, answer) in asked.iter().zip(join_all(answers).await) {
                match answer {
                    Ok(Response::Parts(parts)) => {
                        parts.into_iter().for_each(|part| {
                            all.entry(part.0.whole()).or_default().add(peer, part)
                        });
                    }
                    _ => blocks
                        .iter()
                        .for_each(|block| _ = all.entry(*block).or_default().silent.insert(peer)),
                }
            }
        }
        all
    }

    /// Adds an entry of a peer's [answer](Response::Parts).
    pub(crate) fn add(&mut self, peer: PeerId, (name, state): (BlockRef, Option<BlockState>)) {
        self.is_deleted |= state.is_none();
        self.found.extend(state.map(|state| Part { name, peer, seal: state.seal() }));
    }

    /// Whether there is a sealed copy, or enough pieces of one code.
    pub fn is_readable(&self) -> bool {
        self.readable_seal().is_some()
    }

    /// The seal of the content that can be read.
    pub(crate) fn readable_seal(&self) -> Option<Seal> {
        self.found
            .iter()
            .filter_map(|part| part.seal)
            .find(|seal| are_enough(&self.with_seal(*seal)))
    }

    pub(crate) fn with_seal(&self, seal: Seal) -> Vec<Part> {
        self.found.iter().filter(|part| part.seal == Some(seal)).copied().collect()
    }
}

impl Part {
    pub(crate) fn is_copy(&self) -> bool {
        self.name.piece().is_none()
    }

    /// Fetches the bytes of the part, if they are intact. A piece is verified by its peer.
    pub(crate) async fn fetch(self, peers: &dyn Peers) -> Result<Bytes, Miss> {
        let answer = peers.request(self.peer, Request::Fetch { block: self.name }).await;
        match answer.map_err(|error| Miss::of(self.peer, &error))? {
            Response::Fetched(Some((BlockState::Sealed(seal), data)))
                if Some(seal) == self.seal && (!self.is_copy() || Seal::of(&data) == seal) =>
            {
                Ok(data)
            }
            _ => Err(Miss::default()),
        }
    }
}

/// Whether these parts, which have the same seal, are enough to reconstruct their block.
pub(crate) fn are_enough(parts: &[Part]) -> bool {
    parts.iter().any(Part::is_copy) || readable_codes(parts).next().is_some()
}

/// The codes of which there are enough different pieces.
pub(crate) fn readable_codes(parts: &[Part]) -> impl Iterator<Item = ErasureCode> {
    ErasureCode::ALL.into_iter().filter(|code| pieces_of(*code, parts).count() >= code.data())
}

/// The pieces of a code that are among `parts`, each with one of its peers.
pub(crate) fn pieces_of(
    code: ErasureCode,
    parts: &[Part],
) -> impl Iterator<Item = (Piece, PeerId)> {
    code.pieces().filter_map(|piece| {
        Some((piece, parts.iter().find(|part| part.name.piece() == Some(piece))?.peer))
    })
}

/// Reconstructs a block from its parts and checks it against `seal`. Tries the local copy first, then other copies.
pub(crate) async fn assemble(peers: &dyn Peers, parts: &[Part], seal: Seal) -> Result<Bytes, Miss> {
    let mut copies: Vec<Part> = parts.iter().copied().filter(Part::is_copy).collect();
    copies.sort_by_key(|copy| Some(copy.peer) != peers.local());
    let mut attempts: Vec<_> =
        copies.into_iter().map(|copy| Either::Left(copy.fetch(peers))).collect();
    attempts
        .extend(readable_codes(parts).map(|code| Either::Right(join(peers, parts, code, seal))));
    first(attempts).await
}

/// Fetches one piece from any of the peers that have it.
pub(crate) async fn fetch_piece(
    peers: &dyn Peers,
    parts: &[Part],
    piece: Piece,
) -> Result<Bytes, Miss> {
    let attempts = parts
        .iter()
        .filter(|part| part.name.piece() == Some(piece))
        .map(|part| part.fetch(peers))
        .collect();
    first(attempts).await
}

async fn join(
    peers: &dyn Peers,
    parts: &[Part],
    code: ErasureCode,
    seal: Seal,
) -> Result<Bytes, Miss> {
    let fetch = |piece| async move { Ok((piece, fetch_piece(peers, parts, piece).await?)) };
    let sources = gather(code.data(), code.pieces().map(fetch).collect()).await?;
    let content = erasure::join(code, &sources.into_iter().collect(), seal.length);
    content.filter(|content| Seal::of(content) == seal).ok_or_else(Miss::default)
}
