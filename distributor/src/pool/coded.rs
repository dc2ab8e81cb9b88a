//! Reads a block that is stored in pieces.
//!
//! A range comes from the data piece that contains it. If that fails or is slow, it is computed from the same range of
//! other pieces. Only the caller can check a range, so after a wrong checksum the whole block is read and verified.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{Either, try_join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;
use torus_blockstore::{BlockRef, ByteRange, ErasureCode, PeerId, Piece, Seal};

use super::Shared;
use super::read::send_requests;
use crate::erasure::{CHUNK, decode};
use crate::hedge::{Miss, first, gather};
use crate::outliers::is_much_longer;
use crate::parts::{Part, Parts, assemble, pieces_of, readable_codes};
use crate::{PeerError, Refusal, Request, Response};

/// How long a search that has found enough parts waits for more, which may make decoding unnecessary.
const GRACE: Duration = Duration::from_millis(20);

/// Where the pieces of a block are, or should be.
pub(super) struct Stripe {
    block: BlockRef,
    code: ErasureCode,
    /// The pieces with their peers. Those on healthy peers come first.
    places: Vec<(Piece, PeerId)>,
    /// The number of `places` that are on healthy peers.
    healthy: usize,
}

impl Shared {
    /// Where the pieces are if the block is coded as its volume says.
    pub(super) fn expected_stripe(&self, block: BlockRef) -> Option<Stripe> {
        let coding = self.rings.volume(block.volume, |volume| volume.coding_of(&block)).ok()??;
        let places = coding.code.pieces().zip(self.rings.current()?.piece_places(&block, &coding));
        Some(self.stripe(
            block,
            coding.code,
            places.filter_map(|(piece, peer)| Some((piece, peer?))).collect(),
        ))
    }

    fn is_healing(&self) -> bool {
        self.rings.current().is_some_and(|placer| placer.has_absentees())
    }

    fn stripe(
        &self,
        block: BlockRef,
        code: ErasureCode,
        mut places: Vec<(Piece, PeerId)>,
    ) -> Stripe {
        let rank = self.ranking();
        // Computing a piece takes a read from most of the other peers, so compare with the sum of their waits.
        let all: Duration = places.iter().map(|(_, peer)| self.read_wait(*peer)).sum();
        let is_slow = |wait| is_much_longer(wait, all.saturating_sub(wait));
        let is_worse = |peer| rank(peer) > 0 || is_slow(self.read_wait(peer));
        let others: Vec<_> = places.extract_if(.., |(_, peer)| is_worse(*peer)).collect();
        let healthy = places.len();
        places.extend(others);
        Stripe { block, code, places, healthy }
    }

    /// Reads from whatever parts the peers have. `rejected` is the number of results that the caller has found wrong.
    pub(super) async fn read_from_parts(
        self: &Arc<Self>,
        block: BlockRef,
        ranges: &[ByteRange],
        rejected: usize,
    ) -> Result<Bytes, Miss> {
        let read = |parts: Vec<Part>, seal| async move {
            let code = readable_codes(&parts).next().filter(|_| rejected == 0);
            if let Some(code) = code {
                let stripe = self.stripe(block, code, pieces_of(code, &parts).collect());
                if let Some(data) = stripe.read(self, ranges).await {
                    return Ok(data);
                }
            }
            let content = assemble(&*self.peers, &parts, seal).await?;
            let slice = |range: &ByteRange| {
                content.get(range.offset as usize..)?.get(..range.length as usize)
            };
            let slices: Option<Vec<_>> = ranges.iter().map(slice).collect();
            Ok(slices.ok_or_else(Miss::default)?.concat().into())
        };
        let mut parts = Parts::default();
        let miss = match self.with_parts(block, &mut parts, read).await {
            Ok(data) => return Ok(data),
            Err(miss) => miss,
        };
        // Most ranges of a damaged piece are sound. This tries the data piece first, and then the same range of the others.
        for code in ErasureCode::ALL {
            let places: Vec<_> = pieces_of(code, &parts.found).collect();
            // After further wrong results, the caller would no longer wait for a silent peer.
            let may_try = miss.silent.is_none() || rejected == 0 || places.len() == code.width();
            let healthy = if rejected < 2 { places.len() } else { 0 };
            if may_try
                && let Some(data) =
                    (Stripe { block, code, places, healthy }).read(self, ranges).await
            {
                return Ok(data);
            }
        }
        Err(miss)
    }

    /// The verified content of a block, from whatever parts the peers have.
    pub(super) async fn fetch_from_parts(&self, block: BlockRef) -> Result<Bytes, Miss> {
        let read = |parts: Vec<Part>, seal| async move {
            // Parts that cannot be read now are no proof that the block is gone.
            let holder = parts.first().map(|part| part.peer);
            assemble(&*self.peers, &parts, seal)
                .await
                .map_err(|miss| Miss { silent: miss.silent.or(holder) })
        };
        self.with_parts(block, &mut Parts::default(), read).await
    }

    /// Asks all peers for their parts, and passes them to `read`. Waits for slow peers only if the others do not suffice.
    async fn with_parts<F>(
        &self,
        block: BlockRef,
        parts: &mut Parts,
        read: impl Fn(Vec<Part>, Seal) -> F,
    ) -> Result<Bytes, Miss>
    where
        F: Future<Output = Result<Bytes, Miss>>,
    {
        let ask = |peer| {
            self.peers.request(peer, Request::Parts(vec![block])).map(move |answer| (peer, answer))
        };
        let mut answers: FuturesUnordered<_> =
            self.candidates(&block).into_iter().map(ask).collect();
        let mut has_failed = false;
        loop {
            let time_limit = |parts: &Parts| {
                if parts.is_readable() && !has_failed { GRACE } else { Duration::MAX }
            };
            while let Ok(Some((peer, answer))) = timeout(time_limit(parts), answers.next()).await {
                match answer {
                    Ok(Response::Parts(found)) => {
                        found.into_iter().for_each(|part| parts.add(peer, part))
                    }
                    _ => _ = parts.silent.insert(peer),
                }
            }
            let result = match parts.readable_seal() {
                Some(seal) => read(parts.with_seal(seal), seal).await,
                None => Err(Miss::default()),
            };
            if result.is_ok() || answers.is_empty() {
                return result
                    .map_err(|miss| Miss { silent: miss.silent.or(parts.silent.pop_first()) });
            }
            has_failed = true;
        }
    }
}

impl Stripe {
    pub(super) fn healthy_peers(&self) -> impl Iterator<Item = PeerId> {
        self.places[..self.healthy].iter().map(|(_, peer)| *peer)
    }

    /// The peer, the name and the range to ask for, if one healthy peer should have all of a range.
    pub(super) fn locate(
        &self,
        range: ByteRange,
        block_size: u32,
    ) -> Option<(PeerId, BlockRef, ByteRange)> {
        let (piece, inside) =
            self.split(range, block_size).find(|(_, inside)| inside.length == range.length)?;
        let (_, peer) = self.places[..self.healthy].iter().find(|(placed, _)| *placed == piece)?;
        Some((*peer, piece.of(self.block), inside))
    }

    /// Reads ranges of the block, and concatenates them. `None` also if a piece is not where it should be: then the block
    /// probably still has its copies.
    pub(super) async fn read(&self, shared: &Arc<Shared>, ranges: &[ByteRange]) -> Option<Bytes> {
        let is_inside =
            |range: &ByteRange| range.offset.saturating_add(range.length) <= shared.block_size;
        let spans: Vec<_> =
            ranges.iter().flat_map(|range| self.split(*range, shared.block_size)).collect();
        if spans.is_empty() || !ranges.iter().all(is_inside) {
            return None;
        }
        let pieces: BTreeSet<Piece> = spans.iter().map(|(piece, _)| *piece).collect();
        let reads = pieces.iter().map(|piece| {
            let ranges = spans.iter().filter(|(other, _)| other == piece).map(|(_, range)| *range);
            self.read_piece(shared, *piece, ranges.collect())
        });
        let mut read = try_join_all(reads).await.ok()?;
        if read.len() == 1 {
            return read.pop();
        }
        let mut read: BTreeMap<Piece, Bytes> = pieces.into_iter().zip(read).collect();
        let take = |(piece, range): (Piece, ByteRange)| {
            Some(read.get_mut(&piece)?.split_to(range.length as usize))
        };
        Some(spans.into_iter().map(take).collect::<Option<Vec<_>>>()?.concat().into())
    }

    /// The data pieces that a range of the block touches, with the range in each.
    fn split(
        &self,
        range: ByteRange,
        block_size: u32,
    ) -> impl Iterator<Item = (Piece, ByteRange)> + use<> {
        let size = self.code.piece_size(block_size);
        self.code.pieces().zip((0..block_size).step_by(size as usize)).filter_map(
            move |(piece, start)| {
                let [offset, end] = [range.offset, range.offset.saturating_add(range.length)]
                    .map(|at| at.saturating_sub(start).min(size));
                (offset < end).then_some((piece, ByteRange { offset, length: end - offset }))
            },
        )
    }

    async fn read_piece(
        &self,
        shared: &Arc<Shared>,
        piece: Piece,
        ranges: Vec<ByteRange>,
    ) -> Result<Bytes, Miss> {
        let ranges = &ranges;
        let mut attempts =
            vec![Either::Left(self.compute(shared, piece, ranges).map(|data| data.map(Some)))];
        if let Some(at) = self.places.iter().position(|(placed, _)| *placed == piece) {
            let direct = async move {
                match self.request(shared, self.places[at], ranges).await {
                    // While a peer is away, the piece may not be rebuilt yet.
                    Err(PeerError::Refused(Refusal::NoSuchBlock)) if !shared.is_healing() => {
                        Ok(None)
                    }
                    answer => answer.map(Some).map_err(|_| Miss::default()),
                }
            };
            attempts.insert(usize::from(at >= self.healthy), Either::Right(direct));
        }
        first(attempts).await?.ok_or_else(Miss::default)
    }

    /// Computes ranges of a data piece from the other pieces.
    async fn compute(
        &self,
        shared: &Arc<Shared>,
        wanted: Piece,
        ranges: &[ByteRange],
    ) -> Result<Bytes, Miss> {
        let chunks: &Vec<ByteRange> = &ranges.iter().map(in_whole_chunks).collect();
        let read = |place: (Piece, PeerId)| async move {
            Ok((place.0, self.request(shared, place, chunks).await.map_err(|_| Miss::default())?))
        };
        let others =
            self.places.iter().copied().filter(|(piece, _)| *piece != wanted).map(read).collect();
        let sources = gather(self.code.data(), others).await?.into_iter().collect();
        let mut decoded = decode(wanted, &sources).ok_or_else(Miss::default)?;
        let mut data = Vec::with_capacity(decoded.len());
        for (range, chunks) in ranges.iter().zip(chunks) {
            let bytes = decoded.split_to(chunks.length as usize);
            data.extend_from_slice(
                &bytes[(range.offset - chunks.offset) as usize..][..range.length as usize],
            );
        }
        Ok(data.into())
    }

    async fn request(
        &self,
        shared: &Arc<Shared>,
        (piece, peer): (Piece, PeerId),
        ranges: &[ByteRange],
    ) -> Result<Bytes, PeerError> {
        send_requests(shared, peer, piece.of(self.block), ranges).await
    }
}

fn in_whole_chunks(range: &ByteRange) -> ByteRange {
    let before = range.offset % CHUNK;
    ByteRange {
        offset: range.offset - before,
        length: (before + range.length).next_multiple_of(CHUNK),
    }
}
