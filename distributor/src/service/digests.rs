//! Tells another peer the [digests](Digest) of the copies that it should share with this one.
//!
//! Each block is placed once for all peers that ask: the digests of each [span](super::spans) are kept until it changes.
//! Outdated settings of a volume can leave a copy out of a digest, but no digest has a copy that the store lacks.

use std::collections::{BTreeMap, BTreeSet};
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
    rings: Mutex<Weak<Rings>>,
    known: Mutex<(RingVersion, Spans<Cell>)>,
}

/// The work for one request.
struct Job<'a> {
    digests: &'a Digests,
    store: &'a dyn BlockStore,
    rings: &'a Rings,
    placer: &'a Placer,
    placed: usize,
}

impl Digests {
    /// Requests are refused unless a rebalancer has passed its rings, and still has them.
    pub(crate) fn follow(&self, rings: &Arc<Rings>) {
        *self.rings.lock() = Arc::downgrade(rings);
    }

    /// The digests of the first ranges: of all, unless that is too much work.
    pub(super) fn answer(
        &self,
        store: &dyn BlockStore,
        query: &DigestQuery,
    ) -> Result<Vec<Digest>, Refusal> {
        let rings = self.rings.lock().upgrade().ok_or(Refusal::Invalid)?;
        let placer = rings.current().filter(|_| rings.has_volumes());
        let current = placer.as_ref().map(|placer| placer.version()).unwrap_or_default();
        let placer =
            placer.filter(|_| current == query.ring).ok_or(Refusal::OtherRing { current })?;
        let mut job = Job { digests: self, store, rings: &rings, placer: &placer, placed: 0 };
        Ok(query.ranges.iter().map_while(|range| job.digest(query.peer, *range)).collect())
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
        let of_peer = |all: &[(PeerId, Digest)]| {
            all.iter().find(|(other, _)| *other == peer).map(|(_, it)| *it).unwrap_or_default()
        };
        while let Some(span) = self.span(after).filter(|span| after < last && span.first <= last) {
            if self.placed > PLACED_MAX {
                return None;
            }
            let range = NameRange { after, last: last.min(span.last) };
            sum += match after < span.first && span.last <= last {
                true => of_peer(span.value.get_or_init(|| self.place(range, span.first))),
                false => of_peer(&self.place(range, span.first)),
            };
            after = span.last;
        }
        Some(sum)
    }

    fn span(&self, after: BlockRef) -> Option<Span<Cell>> {
        let (ring, spans) = &mut *self.digests.known.lock();
        if std::mem::replace(ring, self.placer.version()) != self.placer.version() {
            *spans = Spans::default();
        }
        spans.next_or(self.store, Some(after), |_| Cell::default())
    }

    /// Adds each copy in a range to the digests of the peers that should have it. A block that has arrived before `first`
    /// meanwhile is left out, as its deletion would not invalidate the span.
    fn place(&mut self, range: NameRange, first: BlockRef) -> Vec<(PeerId, Digest)> {
        let mut copies = self.sealed_copies(range);
        copies.retain(|(block, _)| first <= *block);
        let mut digests: BTreeMap<PeerId, Digest> = BTreeMap::new();
        for copies in copies.chunk_by(|(one, _), (other, _)| one.volume == other.volume) {
            let add = |volume: &Volume| {
                for (block, seal) in copies {
                    let digest = Digest::of(*block, *seal);
                    let layout = volume.layout_of(block, self.placer.ring());
                    for peer in self.placer.targets(block, &layout) {
                        *digests.entry(peer).or_default() += digest;
                    }
                }
            };
            // The blocks of an unknown volume belong nowhere.
            _ = self.rings.volume(copies[0].0.volume, add);
        }
        self.placed += copies.len();
        digests.into_iter().collect()
    }

    fn sealed_copies(&self, range: NameRange) -> Vec<(BlockRef, Seal)> {
        let page = |after| self.store.list(Some(after), SPAN / 4);
        let pages = std::iter::successors(Some(page(range.after)), |listed| {
            listed.last().filter(|(name, _)| *name < range.last).map(|(name, _)| page(*name))
        });
        let copies =
            pages.flatten().filter(|(name, _)| range.contains(*name) && name.piece().is_none());
        copies.filter_map(|(block, state)| Some((block, state.seal()?))).collect()
    }
}
