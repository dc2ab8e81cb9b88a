//! Compares adjacent local copies with the other peers by their [digests](Digest), so that a count has to ask about single
//! blocks only where these differ.
//!
//! Equal digests prove two things about a range: the peer has each copy that both should have, and it has no other copy
//! that belongs here. Only counts rely on that. No copy is sent or dropped without a question about it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};
use torus_blockstore::{BlockRef, PeerId};
use torus_metadata_core::RingVersion;

use super::context::Context;
use super::targets::Local;
use crate::{Digest, DigestQuery, NameRange, PeerError, Refusal, Request, Response};

/// With fewer copies for each peer, their names are cheaper than a digest.
const COPIES_MIN: usize = 32;
/// A range that differs is divided into this many.
const FAN_OUT: usize = 8;
/// How often a peer is asked that answers with some digests only. Each time, it keeps the work for 512 more spans.
const ROUNDS_MAX: usize = 256;
/// How long a peer that has just started may take to learn the ring.
const RING_TIMEOUT: Duration = Duration::from_secs(3);

/// A run of local blocks without gaps.
#[derive(Default)]
pub(super) struct Comparison {
    /// It leaves out the first block.
    range: Option<NameRange>,
    copies: usize,
    /// The copies that each peer should have, in order.
    expected: BTreeMap<PeerId, Vec<(BlockRef, Digest)>>,
}

/// The ranges in which the digest of each peer was the expected one, in order.
#[derive(Default)]
pub(super) struct Agreement(BTreeMap<PeerId, Vec<NameRange>>);

impl Comparison {
    /// Adds the next blocks.
    pub(super) fn extend(&mut self, blocks: &[Local]) {
        for Local { name, state, targets, .. } in blocks {
            let Some(seal) = state.seal().filter(|_| name.piece().is_none()) else { continue };
            self.range.get_or_insert(NameRange { after: *name, last: *name }).last = *name;
            self.copies += 1;
            let copy = (*name, Digest::of(*name, seal));
            targets
                .peers
                .iter()
                .for_each(|peer| self.expected.entry(*peer).or_default().push(copy));
        }
    }

    /// Removes the `peers` that are up but give no digests, such as those of older versions.
    pub(super) async fn run(
        &self,
        context: &Context,
        ring: RingVersion,
        peers: &mut BTreeSet<PeerId>,
    ) -> Agreement {
        let Some(range) = self.range.filter(|_| self.copies >= COPIES_MIN * peers.len()) else {
            return Agreement::default();
        };
        let compare = |&peer: &PeerId| async move {
            let expected = self.expected.get(&peer).map(Vec::as_slice).unwrap_or_default();
            let ask =
                |ranges| ask(context, peer, DigestQuery { peer: context.this_peer, ring, ranges });
            Some((peer, equal_ranges(expected, range, 2 * COPIES_MIN, ask).await?))
        };
        let agreed: BTreeMap<_, _> =
            join_all(peers.iter().map(compare)).await.into_iter().flatten().collect();
        peers.retain(|peer| agreed.contains_key(peer) || !context.peers.is_up(*peer));
        Agreement(agreed)
    }
}

impl Agreement {
    pub(super) fn covers(&self, peer: PeerId, block: BlockRef) -> bool {
        self.0.get(&peer).is_some_and(|ranges| covers(ranges, block))
    }
}

/// `ranges` must be in order.
pub(super) fn covers(ranges: &[NameRange], name: BlockRef) -> bool {
    ranges
        .get(ranges.partition_point(|range| range.last < name))
        .is_some_and(|it| it.contains(name))
}

/// `None` unless the peer gives a digest for each range.
pub(super) async fn ask(
    context: &Context,
    peer: PeerId,
    mut query: DigestQuery,
) -> Option<Vec<Digest>> {
    let mut digests = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let first = ask_once(context, peer, &query).await?;
        query.ranges = query.ranges.get(first.len()..)?.to_vec();
        digests.extend(first);
        if query.ranges.is_empty() {
            return Some(digests);
        }
    }
    None
}

async fn ask_once(context: &Context, peer: PeerId, query: &DigestQuery) -> Option<Vec<Digest>> {
    // The compiler cannot prove that the future of `poll_until` is `Send`.
    let end = Instant::now() + RING_TIMEOUT;
    loop {
        match context.peers.request(peer, Request::Digests(query.clone())).await {
            Ok(Response::Digests(digests)) => return Some(digests),
            Err(PeerError::Refused(Refusal::OtherRing { current }))
                if current < query.ring && Instant::now() < end => {}
            _ => return None,
        }
        sleep(RING_TIMEOUT / 30).await;
    }
}

/// The parts of `whole` in which a peer has exactly the `expected` copies. `None` if it does not answer.
///
/// A part with no more than `finest` of the expected digests is not divided.
pub(super) async fn equal_ranges<F: Future<Output = Option<Vec<Digest>>>>(
    expected: &[(BlockRef, Digest)],
    whole: NameRange,
    finest: usize,
    ask: impl Fn(Vec<NameRange>) -> F,
) -> Option<Vec<NameRange>> {
    let (mut equal, mut open) = (Vec::new(), vec![whole]);
    while !open.is_empty() {
        let digests = ask(open.clone()).await?;
        for (range, found) in std::mem::take(&mut open).into_iter().zip(digests) {
            let end_of = |name| expected.partition_point(|(block, _)| *block <= name);
            let copies = &expected[end_of(range.after)..end_of(range.last)];
            let digest: Digest = copies.iter().map(|(_, digest)| *digest).sum();
            // If many copies differ, asking about all costs little more.
            let is_close = digest.copies.abs_diff(found.copies) < digest.copies / 16;
            if digest == found {
                equal.push(range);
            } else if is_close && copies.len() > finest {
                open.extend(divide(range, copies));
            }
        }
    }
    equal.sort_unstable_by_key(|range| range.last);
    Some(equal)
}

/// Divides a range into parts with equal numbers of copies.
fn divide(range: NameRange, copies: &[(BlockRef, Digest)]) -> impl Iterator<Item = NameRange> {
    let parts = FAN_OUT.min(copies.len());
    let border = move |part: usize| match part {
        0 => range.after,
        _ if part == parts => range.last,
        _ => copies[part * copies.len() / parts - 1].0,
    };
    (0..parts).map(move |part| NameRange { after: border(part), last: border(part + 1) })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::FutureExt;
    use proptest::collection::btree_set;
    use torus_blockstore::Seal;

    use super::*;
    use crate::testing::{block, peer};

    const END: u64 = 8192;

    /// Compares the even blocks with a peer for which the `odd_ones_out` are reversed: it lacks the even ones, and has the
    /// odd ones. Returns the blocks that are still to be asked for, and the number of digests.
    fn compare(odd_ones_out: &BTreeSet<u64>) -> (BTreeSet<u64>, usize) {
        let copy = |index| (block(index), Digest::of(block(index), Seal { length: 1, crc: 2 }));
        let expected: Vec<_> = (1..=END).filter(|it| it % 2 == 0).map(copy).collect();
        let held = (1..=END).filter(|it| (it % 2 == 0) != odd_ones_out.contains(it));
        let (held, asked) = (Vec::from_iter(held.map(copy)), Cell::new(0));
        let digest =
            |range: &NameRange| held.iter().filter(|it| range.contains(it.0)).map(|it| it.1).sum();
        let ask = |ranges: Vec<NameRange>| {
            asked.update(|asked| asked + ranges.len());
            std::future::ready(Some(ranges.iter().map(digest).collect()))
        };
        let whole = NameRange { after: block(0), last: block(END) };
        let equal =
            equal_ranges(&expected, whole, 2 * COPIES_MIN, ask).now_or_never().flatten().unwrap();
        let agreement = Agreement([(peer(1), equal)].into());
        ((1..=END).filter(|it| !agreement.covers(peer(1), block(*it))).collect(), asked.get())
    }

    #[test]
    fn the_work_follows_the_difference() {
        let work = |odd_ones_out: BTreeSet<u64>| {
            let (left, digests) = compare(&odd_ones_out);
            (left.len(), digests)
        };
        assert_eq!(work([].into()), (0, 1));
        assert_eq!(work([4000].into()), (128, 17));
        assert_eq!(work([4000, 4001].into()), (128, 17), "the numbers of copies are equal");
        assert_eq!(work((1..=END).filter(|it| it % 2 == 0).collect()), (8192, 1));
    }

    proptest::proptest! {
        #[test]
        fn no_difference_is_hidden(odd_ones_out in btree_set(1..=END, 0..20)) {
            proptest::prop_assert!(compare(&odd_ones_out).0.is_superset(&odd_ones_out));
        }
    }
}
