//! The failure domains of a ring: how far apart some of its members can keep the copies of a block, whether that is
//! enough for a write, and how much they can store that way. Pure.
//!
//! The domains are those by which the ring places blocks. The zone of a member is a path whose last part is its host. A
//! member without a zone is a host of its own, and so is each member of a ring that ignores zones.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{PeerId, Spread};

use crate::model::{Peer, Presence, Ring, RingKind};

/// The zones and hosts of the members of a ring.
#[derive(Clone, Debug, Default)]
pub struct Domains {
    /// The numbers of the domains of each member: its zones from the largest down, its host, and itself. All paths have
    /// the same length.
    paths: BTreeMap<PeerId, Vec<usize>>,
    /// The position of the host in a path.
    host_level: usize,
    /// The host number of each member. A host counts once even if its members are in different zones.
    hosts: BTreeMap<PeerId, usize>,
    splits_evenly: bool,
}

impl Domains {
    /// The domains of all members, also of those that are away.
    pub fn of(ring: &Ring) -> Self {
        let has_zones = ring.kind == RingKind::Ketama;
        let zones = ring.members.iter().map(|member| match &*member.zone {
            zone if has_zones && !zone.is_empty() => zone.split('/').collect(),
            _ => Vec::new(),
        });
        let zones: Vec<Vec<&str>> = zones.collect();
        let host_level = zones.iter().map(Vec::len).max().unwrap_or(0).saturating_sub(1);
        // A domain has the number of its first member.
        let mut numbers = BTreeMap::new();
        let paths = ring.members.iter().zip(&zones).enumerate().map(|(index, (member, zone))| {
            let domain = |level: usize| match &zone[..zone.len().min(level + 1)] {
                [] => index,
                name => *numbers.entry((level, name)).or_insert(index),
            };
            (member.peer, (0..=host_level).map(domain).chain([index]).collect())
        });
        let mut names = BTreeMap::new();
        let hosts = ring.members.iter().zip(&zones).enumerate().map(|(index, (member, zone))| {
            (member.peer, zone.last().map_or(index, |host| *names.entry(host).or_insert(index)))
        });
        Self {
            paths: paths.collect(),
            host_level,
            hosts: hosts.collect(),
            splits_evenly: ring.split.is_some(),
        }
    }

    /// The number of hosts of these peers. Those that are not members do not count.
    pub fn hosts(&self, peers: &[PeerId]) -> usize {
        peers.iter().filter_map(|peer| self.hosts.get(peer)).collect::<BTreeSet<_>>().len()
    }

    /// How far apart the ring puts `copies` copies if it may use only `peers`.
    pub fn spread(&self, peers: &[PeerId], copies: usize) -> Spread {
        let reached = |level| self.width(level, peers).min(copies);
        Spread {
            hosts: self.hosts(peers).min(copies),
            zones: (0..self.host_level).map(reached).sum(),
            copies: reached(self.host_level + 1),
        }
    }

    /// Removes each of `unwanted` from `peers`, in order, if that does not reduce the spread of `copies` copies.
    pub fn drop_spare(
        &self,
        peers: &mut Vec<PeerId>,
        copies: usize,
        unwanted: impl IntoIterator<Item = PeerId>,
    ) {
        let spread = self.spread(peers, copies);
        drop_while_enough(peers, unwanted, |rest| self.spread(rest, copies) == spread);
    }

    /// The minimum spread with which a volume of `copies` copies accepts writes: half of them, rounded up, on distinct
    /// hosts as far as the ring has hosts. That is two of three, and one of two.
    pub fn needed(&self, copies: usize) -> Spread {
        let half = copies.div_ceil(2).max(1);
        Spread { hosts: self.all_hosts().min(half), zones: 0, copies: half }
    }

    /// Whether a volume of `copies` copies can be written with only these peers.
    pub fn suffice(&self, peers: &[PeerId], copies: usize) -> bool {
        let found = self.spread(peers, copies);
        let needed = self.needed(copies);
        found.hosts >= needed.hosts && found.copies >= needed.copies
    }

    /// Whether these peers suffice, and what is written to them survives the loss of a host. If the ring has several
    /// zones, it must survive the loss of one of those too.
    pub fn are_redundant(&self, peers: &[PeerId], copies: usize) -> bool {
        let all: Vec<PeerId> = self.paths.keys().copied().collect();
        let is_wide = |level| self.width(level, peers) >= self.width(level, &all).min(2);
        self.suffice(peers, copies)
            && self.spread(peers, copies).hosts >= 2
            && (0..self.host_level).all(is_wide)
    }

    /// How many of `copies` copies these peers store when space is short. While hosts are down, the others store their
    /// copies too, but these extra copies must not fill them up.
    pub fn copies_when_short(&self, peers: &[PeerId], copies: usize) -> usize {
        let hosts = self.hosts(peers);
        let is_enough = hosts < self.all_hosts() && hosts >= self.needed(copies).copies;
        copies.min(if is_enough { hosts } else { peers.len() })
    }

    /// Bytes of blocks that fit into the `rooms` of some members, if the `copies` of each are as far apart as these members
    /// allow. So a host with more room than the others need for the remaining copies cannot use all of it. `u64::MAX`
    /// without members.
    pub fn usable(&self, rooms: &[(PeerId, u64)], copies: usize) -> u64 {
        let peers: Vec<PeerId> = rooms.iter().map(|(peer, _)| *peer).collect();
        let copies = self.copies_when_short(&peers, copies);
        let rooms = rooms.iter().filter_map(|(peer, room)| Some((&**self.paths.get(peer)?, *room)));
        let mut rooms: Vec<(&[usize], u64)> = rooms.collect();
        rooms.sort_unstable();
        let width = |level| rooms.chunk_by(|one, other| one.0[level] == other.0[level]).count();
        let level = |level| match width(level) {
            width if width >= copies => Level::Wide,
            width if self.splits_evenly => Level::Narrow { share: copies / width.max(1) },
            _ => Level::Narrow { share: 1 },
        };
        let levels: Vec<Level> = (0..=self.host_level + 1).map(level).collect();
        let total: u128 = rooms.iter().map(|(_, room)| u128::from(*room)).sum();
        let most = total.checked_div(copies as u128).and_then(|most| most.try_into().ok());
        largest_fitting(most.unwrap_or(u64::MAX), |bytes| {
            take(&rooms, &levels, 0, bytes).is_some_and(|taken| taken >= bytes * copies as u128)
        })
    }

    /// Whether so many copies could be split unevenly over the zones or hosts: two more in one than in another.
    pub fn can_be_uneven(&self, copies: usize) -> bool {
        let all: Vec<PeerId> = self.paths.keys().copied().collect();
        let most = copies.min(all.len()).saturating_sub(2);
        (0..=self.host_level).any(|level| (2..=most).contains(&self.width(level, &all)))
    }

    /// The number of hosts of all members.
    pub fn all_hosts(&self) -> usize {
        self.hosts(&self.paths.keys().copied().collect::<Vec<_>>())
    }

    /// The number of domains that these peers have at a level of their paths.
    fn width(&self, level: usize, peers: &[PeerId]) -> usize {
        let domains = peers.iter().filter_map(|peer| Some(self.paths.get(peer)?[level]));
        domains.collect::<BTreeSet<_>>().len()
    }
}

/// The machine of each host that has reported one. Present peers take precedence, as an absent one may have reported
/// before the last boot.
pub fn machines<'a>(peers: impl IntoIterator<Item = &'a Peer>) -> BTreeMap<&'a str, &'a str> {
    let mut peers: Vec<&Peer> = peers.into_iter().collect();
    peers.sort_by_key(|peer| matches!(peer.presence, Presence::Present(_)));
    let machines =
        peers.into_iter().filter_map(|it| Some((it.host(), &*it.site.as_ref()?.machine)));
    machines.filter(|(_, machine)| !machine.is_empty()).collect()
}

/// The [`machines`] that fail as one. Empty if the whole cluster is on one machine: its hosts then count as separate, so
/// that trials work like real clusters.
pub fn failing_machines(peers: &[Peer]) -> BTreeMap<&str, &str> {
    let machines = machines(peers);
    let are_several = machines.values().collect::<BTreeSet<_>>().len() > 1;
    if are_several { machines } else { BTreeMap::new() }
}

/// The quorum of this many voters.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// How many arbitrary domains may fail and still leave a `majority`. `votes` has the votes of each domain.
pub fn spare_domains(mut votes: Vec<usize>, majority: usize) -> usize {
    votes.sort_unstable_by_key(|votes| Reverse(*votes));
    (1..=votes.len()).take_while(|&lost| votes[lost..].iter().sum::<usize>() >= majority).count()
}

/// The most bytes that fit, up to `most`.
pub(super) fn largest_fitting(mut most: u64, fit: impl Fn(u128) -> bool) -> u64 {
    let mut fitting = 0;
    while fitting < most {
        let bytes = most - (most - fitting) / 2;
        match fit(bytes.into()) {
            true => fitting = bytes,
            false => most = bytes - 1,
        }
    }
    fitting
}

/// The domains at one position of the paths.
#[derive(Clone, Copy)]
enum Level {
    /// There are at least as many domains as copies, so none stores a block twice.
    Wide,
    /// Each domain must store `share` copies of every block, if that many of its parts have room. Writers avoid full
    /// parts.
    Narrow { share: usize },
}

/// How much the domains of a level can take of the copies of `bytes` of blocks. `None` if one cannot take its share.
fn take(rooms: &[(&[usize], u64)], levels: &[Level], at: usize, bytes: u128) -> Option<u128> {
    let Some(level) = levels.get(at) else {
        return Some(rooms.iter().map(|(_, room)| u128::from(*room)).sum());
    };
    let taken = rooms.chunk_by(|one, other| one.0[at] == other.0[at]).map(|domain| {
        let room = take(domain, levels, at + 1, bytes)?;
        let Level::Narrow { share } = *level else { return Some(room.min(bytes)) };
        let parts = domain.chunk_by(|one, other| one.0.get(at + 1) == other.0.get(at + 1));
        let with_room = parts.filter(|part| part.iter().any(|(_, room)| *room > 0));
        (room >= bytes * with_room.take(share).count().max(1) as u128).then_some(room)
    });
    taken.sum()
}

/// Removes each of `unwanted` from `peers`, in this order, if the rest `are_enough`.
pub fn drop_while_enough(
    peers: &mut Vec<PeerId>,
    unwanted: impl IntoIterator<Item = PeerId>,
    are_enough: impl Fn(&[PeerId]) -> bool,
) {
    for unwanted in unwanted {
        let rest: Vec<PeerId> = peers.iter().copied().filter(|it| *it != unwanted).collect();
        if are_enough(&rest) {
            *peers = rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use crate::model::RingMember;
    use expect_test::{Expect, expect};

    /// `members` has a word for each: its zone, a colon, and its room, or `x` if it is down.
    #[track_caller]
    fn check_kind(kind: RingKind, copies: usize, members: &str, expected: Expect) {
        let mut ring = Ring { kind, ..fixtures::ring(1, &[]) };
        let mut rooms = Vec::new();
        for (number, word) in (1..).zip(members.split_whitespace()) {
            let (zone, room) = word.split_once(':').unwrap();
            ring.members.push(RingMember::new(fixtures::peer_id(number), 1, zone.to_owned()));
            rooms.extend(room.parse().map(|room: u64| (fixtures::peer_id(number), room)));
        }
        let domains = Domains::of(&ring);
        let up: Vec<_> = rooms.iter().map(|(peer, _)| *peer).collect();
        let Spread { hosts, zones, copies: found } = domains.spread(&up, copies);
        let writes = if domains.suffice(&up, copies) { "writes" } else { "waits" };
        let usable = domains.usable(&rooms, copies);
        expected.assert_eq(&format!("{found} on {hosts} hosts, {zones} zones, {writes}, {usable}"));
    }

    #[track_caller]
    fn check(copies: usize, members: &str, expected: Expect) {
        check_kind(RingKind::Ketama, copies, members, expected);
    }

    #[test]
    fn three_copies_need_two_hosts() {
        check(3, "a:9 a:9 b:9 c:x", expect!["3 on 2 hosts, 0 zones, writes, 9"]);
        check(3, "a:9 a:9 b:x c:x", expect!["2 on 1 hosts, 0 zones, waits, 9"]);
        check(3, "a:9 a:9 b:x b:x", expect!["2 on 1 hosts, 0 zones, waits, 9"]);
        check(2, "a:9 a:9 b:x b:x", expect!["2 on 1 hosts, 0 zones, writes, 18"]);
    }

    #[test]
    fn a_cluster_of_one_host_counts_its_disks() {
        check(3, "a:9 a:9 a:x", expect!["2 on 1 hosts, 0 zones, writes, 9"]);
        check(3, "a:9 a:x a:x", expect!["1 on 1 hosts, 0 zones, waits, 9"]);
        check(2, "a:10 a:10 a:10", expect!["2 on 1 hosts, 0 zones, writes, 15"]);
    }

    #[test]
    fn a_large_host_cannot_use_all_of_its_room() {
        check(3, "a:10 b:10 c:50 c:50", expect!["3 on 3 hosts, 0 zones, writes, 10"]);
        check(3, "a:0 b:0 c:50 c:50 c:50", expect!["3 on 3 hosts, 0 zones, writes, 0"]);
        check(3, "a:10 b:10 c:10 d:50 d:50", expect!["3 on 3 hosts, 0 zones, writes, 15"]);
        check(3, "a:0 b:50 b:50 b:50", expect!["3 on 2 hosts, 0 zones, writes, 0"]);
    }

    #[test]
    fn each_zone_needs_room_for_a_copy() {
        check(2, "r/a:10 s/b:50 s/c:50", expect!["2 on 2 hosts, 2 zones, writes, 10"]);
        check(3, "r/a:10 s/b:50 s/c:50 s/d:50", expect!["3 on 3 hosts, 2 zones, writes, 10"]);
        check(3, "r/a:x s/b:50 s/c:50 s/d:50", expect!["3 on 3 hosts, 1 zones, writes, 50"]);
        check(2, "x/r/a:10 x/s/b:50 x/s/c:50", expect!["2 on 2 hosts, 3 zones, writes, 10"]);
    }

    #[test]
    fn a_host_in_two_zones_is_one_host() {
        check(3, "a:9 r/a:9 b:x c:x", expect!["2 on 1 hosts, 2 zones, waits, 9"]);
    }

    #[test]
    fn members_without_a_zone_are_hosts_of_their_own() {
        check(3, ":9 :9 :x", expect!["2 on 2 hosts, 0 zones, writes, 9"]);
        let expected = expect!["2 on 2 hosts, 0 zones, writes, 9"];
        check_kind(RingKind::Mod, 3, "a:9 a:9 b:x c:x", expected);
    }

    #[test]
    fn unknown_room_has_no_limit() {
        let members = format!("a:{0} b:{0}", u64::MAX);
        check(2, &members, expect!["2 on 2 hosts, 0 zones, writes, 18446744073709551615"]);
        check(2, "a:x b:x", expect!["0 on 0 hosts, 0 zones, waits, 18446744073709551615"]);
    }
}
