//! Which members of a ring may have the pieces of a coded block, and what their loss costs. Pure.
//!
//! Each piece has a peer of its own. No host has more pieces than may be lost; otherwise a piece has no place.
//! The same holds for the largest zones if they allow it. Apart from that, the pieces are on as many hosts as possible.
//! A member that is marked as away changes only the place of its own piece.

use std::collections::BTreeMap;

use torus_blockstore::{DiskClass, ErasureCode, PeerId, Piece};

use super::domains::largest_fitting;
use super::{Refusal, Ring, RingMember};
use crate::planted::{InjectedBug, is_planted};

/// How cold blocks are stored in pieces.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Coding {
    pub code: ErasureCode,
    /// `None`: on peers of any class.
    pub class: Option<DiskClass>,
}

/// The members of a ring that a [`Coding`] may use.
#[derive(Debug)]
pub struct Candidates {
    code: ErasureCode,
    /// In the order of the ring. `None` for members of other classes.
    members: Vec<Option<Candidate>>,
    /// Whether there are enough zones to lose one.
    has_spare_zone: bool,
}

/// A member with the numbers of its domains.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    peer: PeerId,
    is_away: bool,
    host: usize,
    /// The largest zone that contains it, and the smallest.
    zone: usize,
    rack: usize,
}

impl Coding {
    /// Whether a member has the class for its pieces.
    pub fn admits(&self, member: &RingMember) -> bool {
        self.class.is_none() || self.class == member.class
    }
}

impl Candidates {
    /// Collects the candidates. Hosts and zones are respected in every kind of ring.
    pub fn new(ring: &Ring, coding: &Coding) -> Self {
        let mut numbers = BTreeMap::new();
        let members = ring.members.iter().enumerate().map(|(index, member)| {
            let path = &*member.zone;
            let (rack, host) = path.rsplit_once('/').unwrap_or((path, path));
            let zone = path.split_once('/').map_or(path, |(zone, _)| zone);
            // A domain has the number of its first member.
            let [host, zone, rack] = [(0, host), (1, zone), (2, rack)].map(|name| {
                if path.is_empty() { index } else { *numbers.entry(name).or_insert(index) }
            });
            coding.admits(member).then_some(Candidate {
                peer: member.peer,
                is_away: member.is_away,
                host,
                zone,
                rack,
            })
        });
        let mut candidates =
            Self { code: coding.code, members: members.collect(), has_spare_zone: false };
        candidates.has_spare_zone = candidates.suffice(|member| Some(member.zone));
        candidates
    }

    /// The place of each piece. `order` gives the positions of the members in the ring, in a piece's order of preference.
    pub fn places<I: Iterator<Item = usize>>(
        &self,
        order: impl Fn(Piece) -> I,
    ) -> Vec<Option<PeerId>> {
        let mut taken = Vec::with_capacity(self.code.width());
        for piece in self.code.pieces() {
            taken.push(self.choose(&taken, order(piece), |_| true));
        }
        taken.iter_mut().for_each(|place| _ = place.take_if(|member| member.is_away));
        for piece in self.code.pieces() {
            if taken[piece.index()].is_none() {
                taken[piece.index()] = self.choose(&taken, order(piece), |member| !member.is_away);
            }
        }
        if torus_base::is_checking!() {
            self.check(&taken);
        }
        taken.into_iter().map(|place| Some(place?.peer)).collect()
    }

    /// Zones cannot be checked: the disks of one host may name different ones, and the limit of the host comes first.
    fn check(&self, places: &[Option<Candidate>]) {
        for place in places.iter().flatten() {
            let own = places.iter().flatten().filter(|other| other.peer == place.peer).count();
            assert!(own == 1 && !place.is_away, "{} has two pieces, or is away", place.peer);
            let on_host = places.iter().flatten().filter(|other| other.host == place.host).count();
            assert!(on_host <= self.code.parity(), "a host has too many pieces");
        }
    }

    /// Whether every piece has a place.
    pub fn are_enough(&self) -> bool {
        self.suffice(|member| (!member.is_away).then_some(member.host))
    }

    /// Whether blocks with all their pieces in place can be read without any one of the largest zones.
    pub fn survive_zone(&self) -> bool {
        // A host whose disks name two zones makes the zones look more than they are, so try a placement too.
        let used = self.pieces_in(|member| member.zone);
        self.suffice(|member| (!member.is_away).then_some(member.zone))
            && used.into_values().all(|pieces| pieces <= self.code.parity())
    }

    /// How many pieces of a block have a place, and the most of them that one host has.
    pub fn load(&self) -> (usize, usize) {
        let used = self.pieces_in(|member| member.host);
        (used.values().sum(), used.into_values().max().unwrap_or(1))
    }

    /// The number of pieces in each domain, in a trial placement.
    fn pieces_in(&self, domain: fn(&Candidate) -> usize) -> BTreeMap<usize, usize> {
        let places = self.places(|_| 0..self.members.len());
        self.sizes(|member| places.contains(&Some(member.peer)).then(|| domain(member)))
    }

    /// Bytes of blocks whose pieces fit into the `rooms` of the members. Hosts get equally many pieces of a block, or one more.
    pub(super) fn usable(&self, rooms: &BTreeMap<PeerId, u64>) -> u64 {
        let mut hosts: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for member in self.members.iter().flatten() {
            hosts.entry((member.zone, member.host)).or_default().extend(rooms.get(&member.peer));
        }
        let most = self.load().1 as u128;
        let width = self.code.width() as u128;
        let most_in_zone = if self.has_spare_zone { self.code.parity() as u128 } else { width };
        // Whether there is room for `bytes` of each piece.
        let fit = |bytes: u128| {
            let mut zones: BTreeMap<usize, u128> = BTreeMap::new();
            for ((zone, _), disks) in &hosts {
                let room: u128 = disks.iter().map(|it| bytes.min((*it).into())).sum();
                if !disks.is_empty() && room < (most - 1) * bytes {
                    return false;
                }
                *zones.entry(*zone).or_default() += room.min(most * bytes);
            }
            zones.into_values().map(|it| it.min(most_in_zone * bytes)).sum::<u128>()
                >= width * bytes
        };
        largest_fitting(u64::MAX, fit).saturating_mul(self.code.data() as u64)
    }

    /// The first member in `order` among those that share the fewest failure domains with the `taken` ones.
    fn choose(
        &self,
        taken: &[Option<Candidate>],
        order: impl Iterator<Item = usize>,
        is_wanted: impl Fn(&Candidate) -> bool,
    ) -> Option<Candidate> {
        let rank = |member: &Candidate| self.crowding(taken, member).filter(|_| is_wanted(member));
        let mut best = None;
        for rank in self.members.iter().flatten().filter_map(rank) {
            best = Some(rank.min(best.unwrap_or(rank)));
            // No rank is better, so the rest of a large ring need not be searched.
            if rank == [0; 4] {
                break;
            }
        }
        let best = best?;
        order.filter_map(|at| self.members[at]).find(|member| rank(member) == Some(best))
    }

    /// How much a member shares with those that are taken; less is better. `None` if it must not get a piece.
    fn crowding(&self, taken: &[Option<Candidate>], member: &Candidate) -> Option<[usize; 4]> {
        let mut host = 0;
        let mut zone = 0;
        let mut rack = 0;
        for other in taken.iter().flatten() {
            if other.peer == member.peer {
                return None;
            }
            if !is_planted(InjectedBug::PiecesIgnoreHosts) {
                host += usize::from(other.host == member.host);
                zone += usize::from(other.zone == member.zone);
                rack += usize::from(other.rack == member.rack);
            }
        }
        let is_zone_full = self.has_spare_zone && zone >= self.code.parity();
        (host < self.code.parity()).then_some([is_zone_full.into(), host, zone, rack])
    }

    /// Whether the domains can store all pieces without any of them holding more than may be lost.
    fn suffice(&self, domain: impl Fn(&Candidate) -> Option<usize>) -> bool {
        let pieces = self.sizes(domain).into_values().map(|size| size.min(self.code.parity()));
        pieces.sum::<usize>() >= self.code.width()
    }

    /// The number of members in each domain.
    fn sizes(&self, domain: impl Fn(&Candidate) -> Option<usize>) -> BTreeMap<usize, usize> {
        let mut sizes = BTreeMap::new();
        self.members
            .iter()
            .flatten()
            .filter_map(domain)
            .for_each(|domain| *sizes.entry(domain).or_default() += 1);
        sizes
    }
}

impl Ring {
    /// Checks that every piece has a place.
    ///
    /// # Errors
    /// [`Refusal::CodeTooWide`].
    pub fn check_code(&self, coding: &Coding) -> Result<(), Refusal> {
        let Coding { code, class } = coding.clone();
        let candidates =
            |code| Candidates::new(self, &Coding { code, class: coding.class.clone() });
        let possible: Vec<_> =
            ErasureCode::ALL.into_iter().filter(|code| candidates(*code).are_enough()).collect();
        if possible.contains(&code) {
            return Ok(());
        }
        let hosts = candidates(code).sizes(|member| (!member.is_away).then_some(member.host));
        let peers = hosts.values().sum::<usize>() as u64;
        Err(Refusal::CodeTooWide { code, class, peers, hosts: hosts.len() as u64, possible })
    }
}
