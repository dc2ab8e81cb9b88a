//! Tells another peer the [digests](Digest) of the copies and pieces that it should share with this one.
//!
//! Each block is placed once for all peers that ask: the digests of each [span](super::spans) are kept until it changes.
//! No digest has a copy that the store lacks. Other settings of a volume can leave one out, so equal digests prove nothing
//! about a volume whose settings have just changed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use torus_blockstore::{BlockRef, BlockStore, PeerId, Seal, VolumeId};
use torus_metadata_core::{RingVersion, Volume};

use super::spans::{SPAN, Span, Spans};
use crate::rings::Rings;
use crate::{Digest, DigestQuery, NameRange, Placer, Refusal};

/// The most blocks that are placed for one request, which keeps it far below its time limit.
const PLACED_MAX: usize = 512 * SPAN;

/// The digests of a span, in the order of the peers. They are computed outside of the lock, which writes need.
type Cell = Arc<OnceLock<Vec<(PeerId, Digest)>>>;

#[derive(Default)]
pub(crate) struct Digests {
    /// With the ID of this peer.
    rings: Mutex<Option<(PeerId, Weak<Rings>)>>,
    known: Mutex<(RingVersion, Spans<Cell>)>,
}

/// The work for one request.
struct Job<'a> {
    digests: &'a Digests,
    store: &'a dyn BlockStore,
    this_peer: PeerId,
    rings: Arc<Rings>,
    placer: Arc<Placer>,
    placed: usize,
}

impl Digests {
    /// Requests are refused unless a rebalancer has passed its rings, and still has them.
    pub(crate) fn follow(&self, this_peer: PeerId, rings: &Arc<Rings>) {
        *self.rings.lock() = Some((this_peer, Arc::downgrade(rings)));
    }

    /// The digests of the first ranges: of all, unless that is too much work.
    pub(super) fn answer(
        &self,
        store: &dyn BlockStore,
        query: &DigestQuery,
    ) -> Result<Vec<Digest>, Refusal> {
        let mut job = self.job(store)?;
        if job.placer.version() != query.ring {
            return Err(Refusal::OtherRing { current: job.placer.version() });
        }
        Ok(query.ranges.iter().map_while(|range| job.digest(query.peer, *range)).collect())
    }

    /// The next `limit` spans, each with its digest for a peer. `None` while the ring or the volumes are not known.
    pub(crate) fn of_spans(
        &self,
        store: &dyn BlockStore,
        peer: PeerId,
        mut after: Option<BlockRef>,
        limit: usize,
    ) -> Option<Vec<Span<Digest>>> {
        let mut job = self.job(store).ok()?;
        let next = || {
            let span = job.span(after)?;
            let value = job.part(peer, after.replace(span.last), &span, span.last);
            Some(Span { first: span.first, last: span.last, value })
        };
        Some(std::iter::from_fn(next).take(limit).collect())
    }

    fn job<'a>(&'a self, store: &'a dyn BlockStore) -> Result<Job<'a>, Refusal> {
        let (this_peer, rings) = self.rings.lock().clone().ok_or(Refusal::Invalid)?;
        let rings = rings.upgrade().ok_or(Refusal::Invalid)?;
        let placer = rings.current().filter(|_| rings.has_volumes());
        let placer = placer.ok_or(Refusal::OtherRing { current: RingVersion::default() })?;
        Ok(Job { digests: self, store, this_peer, rings, placer, placed: 0 })
    }

    pub(super) fn forget(&self, name: BlockRef) {
        self.known.lock().1.forget(name);
    }

    pub(crate) fn forget_volumes(&self, volumes: &BTreeSet<VolumeId>) {
        self.known.lock().1.forget_volumes(volumes);
    }

    pub(crate) fn clear(&self) {
        self.known.lock().1 = Spans::default();
    }
}

impl Job<'_> {
    fn digest(&mut self, peer: PeerId, NameRange { mut after, last }: NameRange) -> Option<Digest> {
        let mut sum = Digest::default();
        while after < last
            && let Some(span) = self.span(Some(after)).filter(|span| span.first <= last)
        {
            if self.placed > PLACED_MAX {
                return None;
            }
            let start = std::mem::replace(&mut after, span.last);
            if span.has_pieces() == last.piece().is_some() {
                sum += self.part(peer, Some(start), &span, last);
            }
        }
        Some(sum)
    }

    fn span(&self, after: Option<BlockRef>) -> Option<Span<Cell>> {
        let (ring, spans) = &mut *self.digests.known.lock();
        if std::mem::replace(ring, self.placer.version()) != self.placer.version() {
            *spans = Spans::default();
        }
        spans.next_or(self.store, after, |_| Cell::default())
    }

    /// The digest of the names of a span after `after` and up to `last`. It is kept only if these are all.
    fn part(
        &mut self,
        peer: PeerId,
        after: Option<BlockRef>,
        span: &Span<Cell>,
        last: BlockRef,
    ) -> Digest {
        let is_whole = after < Some(span.first) && span.last <= last;
        // Waiting for another request that computes it counts as work too.
        self.placed += if is_whole && span.value.get().is_some() { 0 } else { SPAN };
        let place = || self.place(after, span.first..=last.min(span.last));
        if is_whole {
            of_peer(peer, span.value.get_or_init(place))
        } else {
            of_peer(peer, &place())
        }
    }

    /// Adds each of these names that follows `after` to the digests of the peers that share its block. A block that has
    /// arrived before the first one meanwhile is left out, as its deletion would not invalidate the span.
    fn place(
        &self,
        after: Option<BlockRef>,
        names: RangeInclusive<BlockRef>,
    ) -> Vec<(PeerId, Digest)> {
        let parts = self.sealed(after, &names);
        let mut digests: BTreeMap<PeerId, Digest> = BTreeMap::new();
        for parts in parts.chunk_by(|(one, _), (other, _)| one.volume == other.volume) {
            let add = |volume: &Volume| {
                for (name, seal) in parts {
                    let Some((name, peers)) = self.sharers(volume, *name) else { continue };
                    let digest = Digest::of(name, *seal);
                    peers.into_iter().for_each(|peer| *digests.entry(peer).or_default() += digest);
                }
            };
            // The blocks of an unknown volume belong nowhere.
            _ = self.rings.volume(parts[0].0.volume, add);
        }
        digests.into_iter().collect()
    }

    /// The name that all peers hash for a copy or a piece, and the places of its block. `None` for a misplaced piece.
    fn sharers(&self, volume: &Volume, name: BlockRef) -> Option<(BlockRef, Vec<PeerId>)> {
        let Some(piece) = name.piece() else {
            let layout = volume.layout_of(&name, self.placer.ring());
            return Some((name, self.placer.targets(&name, &layout)));
        };
        let coding = volume.coding_of(&name).filter(|coding| coding.code == piece.code())?;
        let places = self.placer.piece_places(&name.whole(), &coding);
        let first = coding.code.pieces().next()?.of(name.whole());
        let is_in_place = places.get(piece.index()) == Some(&Some(self.this_peer));
        is_in_place.then(|| (first, places.into_iter().flatten().collect()))
    }

    fn sealed(
        &self,
        after: Option<BlockRef>,
        names: &RangeInclusive<BlockRef>,
    ) -> Vec<(BlockRef, Seal)> {
        let page = |after| self.store.list(after, SPAN / 4);
        let pages = std::iter::successors(Some(page(after)), |listed| {
            listed.last().filter(|(name, _)| name < names.end()).map(|(name, _)| page(Some(*name)))
        });
        let parts = pages.flatten().filter(|(name, _)| names.contains(name));
        parts.filter_map(|(name, state)| Some((name, state.seal()?))).collect()
    }
}

fn of_peer(peer: PeerId, all: &[(PeerId, Digest)]) -> Digest {
    all.iter().find(|(other, _)| *other == peer).map(|(_, digest)| *digest).unwrap_or_default()
}
