//! The ring: determines the peers of a block. A pure function that orders all members of the ring
//! for a block reference.
//!
//! The first peers in this order store the block, one per copy. The number of copies is the ring's
//! `replication`, unless the volume has its own. Readers try the other peers if those do not have
//! the block. The order depends on the kind of the ring:
//!
//! | kind   | order                                                                           |
//! |--------|---------------------------------------------------------------------------------|
//! | empty  | no members                                                                      |
//! | single | only the first member                                                           |
//! | mod    | members as stored, rotated by the CRC-32 of the reference modulo their number   |
//! | ketama | weighted consistent hashing, see [`ketama`]                                     |
//!
//! Members that are away have no blocks, and the order of the others stays the same. So only the
//! blocks of such a member get other peers. Members of another class than the block's are left out in the same way.
//!
//! A ketama ring puts the copies of a block into different zones, as far as there are enough, and then into
//! different parts of them: a zone is a path like `room-1/rack-7/10.0.0.1`. A member without a zone counts as
//! one of its own. The other kinds ignore zones. If the block has a home, the first member on that host comes before all others.
//!
//! Each piece of a coded block has the order of its own name, and [`Candidates`] keeps the pieces apart.
//!
//! The order contains every member that is there once (except for single rings). It depends only on the ring and the
//! reference, which no assertion can show: the golden placements in the tests do, and they never change.

pub(crate) mod balance;
mod ketama;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex, Layout, PeerId, VolumeId};
use torus_metadata_core::{
    BlockForm, Candidates, Coding, Domains, Ring, RingKind, RingMember, RingVersion,
};

/// Determines the peers of blocks in a ring.
#[derive(Debug)]
pub struct Placer {
    ring: Ring,
    domains: Domains,
    points: Arc<ketama::Points>,
    candidates: Mutex<BTreeMap<Coding, Arc<Candidates>>>,
    awaited: Mutex<BTreeMap<Layout, Vec<PeerId>>>,
}

impl Placer {
    /// Prepares lookups in `ring`. For ketama this computes a sorted table, unless another placer has it.
    pub fn new(ring: &Ring) -> Self {
        let points = match ring.kind {
            RingKind::Ketama => ketama::Points::of(&ring.members),
            RingKind::Empty | RingKind::Single | RingKind::Mod => Arc::default(),
        };
        Self {
            ring: ring.clone(),
            domains: Domains::of(ring),
            points,
            candidates: Mutex::default(),
            awaited: Mutex::default(),
        }
    }

    /// The failure domains of the ring.
    pub(crate) fn domains(&self) -> &Domains {
        &self.domains
    }

    /// The ring.
    pub fn ring(&self) -> &Ring {
        &self.ring
    }

    /// The version of the ring.
    pub fn version(&self) -> RingVersion {
        self.ring.version
    }

    /// Whether the ring keeps the place of this peer until it returns.
    pub(crate) fn is_away(&self, peer: PeerId) -> bool {
        self.ring.members.iter().any(|member| member.peer == peer && member.is_away)
    }

    /// Whether any member is away.
    pub(crate) fn has_absentees(&self) -> bool {
        self.ring.members.iter().any(|member| member.is_away)
    }

    /// The number of copies of a block: the ring's replication, but not more than it has members
    /// that are there.
    pub fn replication(&self) -> usize {
        self.copies(None)
    }

    /// Like [`replication`](Self::replication), for a volume that may have its own number of
    /// copies.
    pub(crate) fn copies(&self, requested: Option<u32>) -> usize {
        let members = self.ring.members.iter().filter(|member| !member.is_away).count();
        match self.ring.kind {
            RingKind::Empty => 0,
            RingKind::Single => members.min(1),
            RingKind::Mod | RingKind::Ketama => {
                let copies = requested.unwrap_or(self.ring.replication).max(1);
                usize::try_from(copies).map_or(members, |copies| copies.min(members))
            }
        }
    }

    /// All members that are there, in order of preference for `block`.
    pub fn permutation(&self, block: &BlockRef) -> Vec<PeerId> {
        self.order(block, |_| true, &Layout::anywhere(self.ring.replication)).collect()
    }

    /// The peers that store `block`: the first in order of preference that are not in `excluded`.
    /// `copies` is the volume's own number of copies, if it has one.
    pub fn places(
        &self,
        block: &BlockRef,
        excluded: &BTreeSet<PeerId>,
        copies: Option<u32>,
    ) -> Vec<PeerId> {
        self.places_in(block, excluded, &Layout::anywhere(copies.unwrap_or(self.ring.replication)))
    }

    /// Like [`places`](Self::places), for a block with this layout.
    pub fn places_in(
        &self,
        block: &BlockRef,
        excluded: &BTreeSet<PeerId>,
        layout: &Layout,
    ) -> Vec<PeerId> {
        let copies = self.copies(Some(layout.copies));
        let is_wanted =
            |member: &RingMember| member.suits(layout) && !excluded.contains(&member.peer);
        let places: Vec<_> = self.order(block, is_wanted, layout).take(copies).collect();
        if torus_base::is_checking!() {
            let distinct: BTreeSet<_> = places.iter().collect();
            assert_eq!(distinct.len(), places.len(), "{block} has two copies on one of {places:?}");
            let usable = self.ring.members.iter().filter(|it| !it.is_away && is_wanted(it));
            let is_complete = places.len() == usable.count().min(copies);
            assert!(is_complete || self.ring.kind == RingKind::Single, "the order lacks a member");
        }
        places
    }

    /// The places of a sealed block, among the members that are there.
    pub(crate) fn lasting_places(&self, block: &BlockRef, layout: &Layout) -> Vec<PeerId> {
        self.places_in(block, &self.ring.shunned(layout), layout)
    }

    /// The peers that should have a sealed block. A member may be marked away for the sake of other
    /// layouts, although this layout has no substitute for it. It is then listed last, so that its
    /// copy counts as missing, and no host or zone fills up with second copies.
    pub fn targets(&self, block: &BlockRef, layout: &Layout) -> Vec<PeerId> {
        let mut peers = self.lasting_places(block, layout);
        let mut all = self.awaited.lock();
        let awaited =
            all.entry(layout.clone()).or_insert_with_key(|it| self.ring.irreplaceable(it));
        peers.truncate((layout.copies as usize).saturating_sub(awaited.len()).max(1));
        peers.extend(&*awaited);
        peers
    }

    /// The peer of each piece of `block`. `None` for pieces for which the ring has too few peers or hosts.
    pub fn piece_places(&self, block: &BlockRef, coding: &Coding) -> Vec<Option<PeerId>> {
        let new = |coding: &Coding| Arc::new(Candidates::new(&self.ring, coding));
        let candidates =
            Arc::clone(self.candidates.lock().entry(coding.clone()).or_insert_with_key(new));
        candidates.places(|piece| self.walk(piece.of(*block)))
    }

    /// The places of the parts of a made-up block, for estimates. Pieces are in their order.
    pub fn sample(&self, number: u64, form: &BlockForm) -> Vec<PeerId> {
        let Some(volume) = VolumeId::new(number + 1) else { return Vec::new() };
        let block =
            BlockRef { volume, kind: BlockKind::Data, inode: INodeIndex(1), index: BlockIndex(0) };
        match form {
            BlockForm::Copies(layout) => {
                self.places_in(&block, &BTreeSet::new(), &self.ring.with_split(layout.clone()))
            }
            BlockForm::Pieces(coding) => {
                self.piece_places(&block, coding).into_iter().flatten().collect()
            }
        }
    }

    /// The positions of all members, in the order of the table above.
    fn walk(&self, name: BlockRef) -> Box<dyn Iterator<Item = usize> + '_> {
        let members = self.ring.members.len();
        match self.ring.kind {
            RingKind::Empty => Box::new(std::iter::empty()),
            RingKind::Single => Box::new(0..members.min(1)),
            RingKind::Mod => Box::new(rotation(&name, members)),
            RingKind::Ketama => Box::new(self.points.walk(&name, members)),
        }
    }

    /// Applies the exclusion before the zones, so that the replacement for an excluded peer is in a
    /// zone that has no copy yet. Looks at few members if the first ones are in different zones.
    fn order<'a>(
        &'a self,
        block: &'a BlockRef,
        is_wanted: impl Fn(&RingMember) -> bool + 'a,
        layout: &'a Layout,
    ) -> impl Iterator<Item = PeerId> + 'a {
        let members = &self.ring.members;
        let is_used = move |&at: &usize| !members[at].is_away && is_wanted(&members[at]);
        let at_home = layout.home.as_deref().and_then(|home| {
            self.walk(*block).find(|at| is_used(at) && members[*at].host() == home)
        });
        let others = self.walk(*block).filter(move |at| is_used(at) && Some(*at) != at_home);
        let mut walk = at_home.into_iter().chain(others);
        let first = match self.ring.kind {
            RingKind::Ketama => spread(&mut walk, layout, |one, other| {
                levels_shared(&members[one].zone, &members[other].zone)
            }),
            RingKind::Empty | RingKind::Single | RingKind::Mod => Vec::new(),
        };
        first.into_iter().chain(walk).map(move |at| members[at].peer)
    }
}

fn rotation(block: &BlockRef, members: usize) -> impl Iterator<Item = usize> + use<> {
    let hash = u64::from(crc32fast::hash(&block.encode()));
    let start = hash.checked_rem(members as u64).and_then(|start| usize::try_from(start).ok());
    let start = start.unwrap_or_default();
    (start..members).chain(0..start)
}

/// Takes members from `walk` until those for the copies share as little of their zones as possible: first in
/// different zones, then in different parts of the same zone. These come first. Preserves the order otherwise.
fn spread(
    walk: &mut impl Iterator<Item = usize>,
    layout: &Layout,
    levels_shared: impl Fn(usize, usize) -> usize,
) -> Vec<usize> {
    let (mut chosen, mut rest): (Vec<usize>, Vec<usize>) = Default::default();
    let shared = |chosen: &[usize], at: usize| {
        chosen.iter().map(|&it| levels_shared(it, at)).max().unwrap_or_default()
    };
    // With an even split, prefer the member that shares the fewest zone levels with those already chosen.
    let rank = |chosen: &[usize], at: usize| {
        let crowding = |_| chosen.iter().map(|&it| levels_shared(it, at)).sum::<usize>();
        (shared(chosen, at), layout.split.map(crowding))
    };
    let copies = layout.copies as usize;
    while chosen.len() < copies
        && let Some(at) = walk.next()
    {
        if shared(&chosen, at) == 0 { chosen.push(at) } else { rest.push(at) }
    }
    while chosen.len() < copies
        && let Some(next) = (0..rest.len()).min_by_key(|&index| rank(&chosen, rest[index]))
    {
        chosen.push(rest.remove(next));
    }
    chosen.append(&mut rest);
    chosen
}

/// How many levels two zones have in common, as `room-1/rack-7`. Members without a zone share none.
fn levels_shared(one: &str, other: &str) -> usize {
    if one.is_empty() {
        return 0;
    }
    one.split('/').zip(other.split('/')).take_while(|(one, other)| one == other).count()
}
