//! Reads a block from any peer that has it.
//!
//! Peers are tried one after another. The next one is tried when a peer fails or is
//! [late](crate::hedge). The first successful reply is returned. A read fails only after all peers that
//! may have the block were tried. If a peer has a piece instead of a copy, the block is read [from its pieces](super::coded).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;
use torus_blockstore::slow::TOLERATED;
use torus_blockstore::{BlockRef, ByteRange, Layout, PeerId, PoolError, PoolFuture};
use torus_metadata_core::Volume;

use super::Shared;
use crate::hedge::{HEDGE_DELAY, Miss, early_delay};
use crate::outliers::is_much_longer;
use crate::protocol::{LIST_MAX, total_length};
use crate::{Health, PeerError, Refusal, Request, Response};

type Answer = BoxFuture<'static, (PeerId, Result<Bytes, PeerError>)>;

/// A read in progress.
struct BlockRead {
    shared: Arc<Shared>,
    block: BlockRef,
    ranges: Vec<ByteRange>,
    /// Peers that have not been tried, in reverse order of preference.
    untried: Vec<PeerId>,
    /// The peers that the caller avoids.
    avoid: Vec<PeerId>,
    /// The healthy peers that should have the block, which are tried first. `None` once all other
    /// peers were added to `untried`, which takes time in a large cluster, and is rarely needed.
    places: Option<Vec<PeerId>>,
    replies: FuturesUnordered<Answer>,
    /// Peers that may have the block but did not answer.
    silent: Vec<PeerId>,
    /// Peers whose copy cannot be read, or which the caller avoids.
    damaged: Vec<PeerId>,
    /// Whether the pieces of the block were searched for.
    has_searched: bool,
    /// The delay after which the second peer may be asked. `None` if there is none, or that time has passed.
    early_hedge: Option<Duration>,
}

/// Reads `ranges` of `block`. Sends the first request immediately if the peers are known.
pub(super) fn read(
    shared: &Arc<Shared>,
    block: BlockRef,
    ranges: Vec<ByteRange>,
    avoid: Vec<PeerId>,
) -> PoolFuture<(PeerId, Bytes)> {
    let shared = Arc::clone(shared);
    if let Some(stripe) = shared.expected_stripe(block) {
        return async move {
            let peer = stripe.healthy_peers().next().filter(|_| avoid.is_empty());
            if let Some(peer) = peer
                && let Some(data) = stripe.read(&shared, &ranges).await
            {
                return Ok((peer, data));
            }
            BlockRead::start(shared, block, ranges, avoid, stripe.healthy_peers().collect())
                .run()
                .await
        }
        .boxed();
    }
    if shared.view.read().peers.is_some() {
        let read = BlockRead::start(shared, block, ranges, avoid, Vec::new());
        return async move { read.run().await }.boxed();
    }
    async move {
        drop(shared.registered().await);
        BlockRead::start(shared, block, ranges, avoid, Vec::new()).run().await
    }
    .boxed()
}

impl BlockRead {
    fn start(
        shared: Arc<Shared>,
        block: BlockRef,
        ranges: Vec<ByteRange>,
        avoid: Vec<PeerId>,
        mut piece_places: Vec<PeerId>,
    ) -> Self {
        let mut places = shared.good_places(&block);
        piece_places.retain(|peer| !places.contains(peer));
        places.extend(piece_places);
        places.retain(|peer| !avoid.contains(peer));
        let untried = places.iter().rev().copied().collect();
        let replies = FuturesUnordered::new();
        let silent = Vec::new();
        let damaged = Vec::new();
        let early_hedge = (places.len() > 1).then(|| early_delay(shared.read_wait(places[0])));
        shared.hedges.count_read();
        let places = Some(places);
        let mut read = Self {
            shared,
            block,
            ranges,
            untried,
            avoid,
            places,
            replies,
            silent,
            damaged,
            has_searched: false,
            early_hedge,
        };
        read.try_next();
        read
    }

    fn try_next(&mut self) {
        if self.untried.is_empty()
            && let Some(tried) = self.places.take()
        {
            let mut others = self.shared.candidates(&self.block);
            others.retain(|peer| !tried.contains(peer));
            self.damaged.extend(others.extract_if(.., |peer| self.avoid.contains(peer)));
            others.reverse();
            self.untried = others;
        }
        if let Some(peer) = self.untried.pop() {
            let answer = send_requests(&self.shared, peer, self.block, &self.ranges);
            self.replies.push(answer.map(move |answer| (peer, answer)).boxed());
        }
    }

    /// Reads from all parts of the block. The result counts as that of `peer`, which has a piece.
    fn search(&mut self, peer: PeerId) {
        self.has_searched = true;
        let shared = Arc::clone(&self.shared);
        let block = self.block;
        let ranges = self.ranges.clone();
        let rejected = self.avoid.len();
        self.replies.push(Box::pin(async move {
            match shared.read_from_parts(block, &ranges, rejected).await {
                Ok(data) => (peer, Ok(data)),
                Err(Miss { silent: Some(silent) }) => (silent, Err(PeerError::NoReply)),
                Err(Miss { silent: None }) => (peer, Err(Refusal::Corrupt.into())),
            }
        }));
    }

    fn has_more(&self) -> bool {
        !self.untried.is_empty() || self.places.is_some()
    }

    async fn run(mut self) -> Result<(PeerId, Bytes), PoolError> {
        let mut refusals = 0;
        while !self.replies.is_empty() {
            tokio::select! {
                biased;
                Some((peer, answer)) = self.replies.next() => match answer {
                    Ok(data) => {
                        if !self.replies.is_empty() {
                            // The judge must learn how long the slower peer takes.
                            tokio::spawn(self.replies.count());
                        }
                        return Ok((peer, data));
                    }
                    Err(PeerError::Refused(Refusal::InPieces)) if !self.has_searched => self.search(peer),
                    Err(PeerError::Refused(Refusal::Forbidden)) => {
                        refusals += 1;
                        self.try_next();
                    }
                    Err(error) => {
                        self.record_failure(peer, &error);
                        self.try_next();
                    }
                },
                () = sleep(self.early_hedge.unwrap_or(HEDGE_DELAY)), if self.has_more() => {
                    let is_early = self.early_hedge.take().is_some_and(|it| it < HEDGE_DELAY);
                    if !is_early || self.shared.hedges.take_hedge() {
                        self.try_next();
                    }
                }
            }
        }
        let Self { block, silent, damaged, .. } = self;
        Err(match (silent.is_empty(), damaged.is_empty()) {
            // One peer may not know yet of a volume that the user has just created.
            _ if refusals > silent.len() => PoolError::Forbidden { block },
            (false, _) => PoolError::Unavailable { block, silent },
            (true, false) => PoolError::Damaged { block, peers: damaged },
            (true, true) => PoolError::NoSuchBlock { block },
        })
    }

    fn record_failure(&mut self, peer: PeerId, error: &PeerError) {
        let failed = match error {
            PeerError::Refused(Refusal::NoSuchBlock) => return,
            _ if error.is_silence() => &mut self.silent,
            _ => &mut self.damaged,
        };
        if !failed.contains(&peer) {
            failed.push(peer);
        }
        tracing::debug!(%peer, block = %self.block, %error, "cannot read from a peer");
    }
}

impl Shared {
    /// The healthy peers that should have the block, the nearest first unless another is much quicker. A cold block
    /// may not have moved yet, so the nearest of its former peers is second.
    pub(super) fn good_places(&self, block: &BlockRef) -> Vec<PeerId> {
        let Some(placer) = self.rings.current() else { return Vec::new() };
        let ring = placer.ring();
        let layouts = |it: &Volume| {
            (it.layout_of(block, ring), it.is_cold(block).then(|| it.young_layout(block, ring)))
        };
        // For a volume that is not followed, all peers are tried in the order of the ring.
        let Ok((present, former)) = self.rings.volume(block.volume, layouts) else {
            return Vec::new();
        };
        let rank = self.ranking();
        let good = |layout: Layout| {
            let mut places = placer.lasting_places(block, &layout);
            places.retain(|&peer| rank(peer) == 0);
            places.sort_by_key(|&peer| self.distance(peer));
            self.prefer_quickest(&mut places);
            places
        };
        let mut places = good(present);
        if let Some(former) = former.into_iter().flat_map(good).find(|peer| !places.contains(peer))
        {
            places.insert(places.len().min(1), former);
        }
        places
    }

    fn prefer_quickest(&self, places: &mut [PeerId]) {
        let mut waits = places.iter().map(|peer| self.read_wait(*peer));
        if let Some(nearest) = waits.next().filter(|wait| *wait > TOLERATED)
            && let Some((shortest, position)) = waits.zip(1..).min()
            && is_much_longer(nearest, shortest)
        {
            places.rotate_left(position);
        }
    }

    /// 0 for the peer in this process, 1 for others on this host, 2 across the network.
    pub(super) fn distance(&self, peer: PeerId) -> u8 {
        u8::from(self.peers.local() != Some(peer)) + u8::from(!self.peers.is_on_this_host(peer))
    }

    /// All peers that may have the block, in the order in which to try them: healthy ones first, and among those its
    /// places under the former home, then the members of the ring.
    pub(super) fn candidates(&self, block: &BlockRef) -> Vec<PeerId> {
        let members = self.rings.current().map_or_else(Vec::new, |ring| {
            let former = self.rings.volume(block.volume, |it| {
                let home = it.home.as_ref()?.former.clone();
                let layout = Layout { home, ..it.layout_of(block, ring.ring()) };
                Some(ring.places_in(block, &BTreeSet::new(), &layout))
            });
            [former.ok().flatten().unwrap_or_default(), ring.permutation(block)].concat()
        });
        let others = self.view.read().peers.clone().unwrap_or_default();
        let mut seen = BTreeSet::new();
        let rank = self.ranking();
        let mut candidates: Vec<PeerId> = members
            .into_iter()
            .chain(others.keys().copied())
            .filter(|&peer| seen.insert(peer))
            .collect();
        candidates.sort_by_key(|&peer| rank(peer));
        candidates
    }

    /// A function that ranks peers by their current health; 0 is best.
    pub(super) fn ranking(&self) -> impl Fn(PeerId) -> u8 {
        let health = self.peers.health().borrow().clone();
        move |peer| match health.get(&peer) {
            Some(Health::Up { .. }) if !self.outliers.lock().is_avoided(peer) => 0,
            Some(Health::Up { .. }) => 1,
            Some(Health::Unknown) => 2,
            Some(Health::Down) | None => 3,
        }
    }
}

/// Reads all ranges from one peer. Splits them into several requests if necessary.
pub(super) fn send_requests(
    shared: &Arc<Shared>,
    peer: PeerId,
    block: BlockRef,
    ranges: &[ByteRange],
) -> BoxFuture<'static, Result<Bytes, PeerError>> {
    let requests = split(ranges, shared.block_size.into()).into_iter();
    let answers = requests.map(|ranges| {
        let expected = total_length(&ranges);
        let answer = shared.ask(peer, Request::Read { block, ranges });
        async move { check_length(answer.await?, expected) }
    });
    let mut answers: Vec<_> = answers.collect();
    if answers.len() == 1
        && let Some(answer) = answers.pop()
    {
        return answer.boxed();
    }
    async move {
        let parts = try_join_all(answers).await?;
        Ok(Bytes::from(parts.concat()))
    }
    .boxed()
}

fn check_length(answer: Response, expected: u64) -> Result<Bytes, PeerError> {
    match answer {
        Response::Data(data) if data.len() as u64 == expected => Ok(data),
        _ => Err(Refusal::Invalid.into()),
    }
}

/// Splits ranges into lists that fit into one request each. Returns at least one list, because the
/// request also checks that the peer has the block.
fn split(ranges: &[ByteRange], limit: u64) -> Vec<Vec<ByteRange>> {
    let mut lists = vec![Vec::new()];
    let mut bytes = 0;
    for &range in ranges {
        let length = u64::from(range.length);
        if let Some(list) = lists.last()
            && !list.is_empty()
            && (list.len() == LIST_MAX || bytes + length > limit)
        {
            lists.push(Vec::new());
            bytes = 0;
        }
        bytes += length;
        if let Some(list) = lists.last_mut() {
            list.push(range);
        }
    }
    lists
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_split_at_the_limits() {
        let range = |length| ByteRange { offset: 0, length };
        let lengths = |lengths: &[u32]| -> Vec<Vec<u32>> {
            let ranges: Vec<_> = lengths.iter().map(|&length| range(length)).collect();
            let lists = split(&ranges, 10).into_iter();
            lists.map(|list| list.iter().map(|range| range.length).collect()).collect()
        };
        assert_eq!(lengths(&[]), [[0_u32; 0]]);
        assert_eq!(lengths(&[4, 6, 1]), [vec![4, 6], vec![1]]);
        assert_eq!(lengths(&[99, 1]), [[99], [1]]);
        assert_eq!(split(&vec![range(0); LIST_MAX + 1], 10).len(), 2);
    }
}
