//! Decides when the blocks of a dead peer are copied to other peers. Pure.
//!
//! Each peer that stores blocks has a session of its own, so all clients agree on which peers are
//! there. The state counts how long a peer has been absent. Only a leader that reaches a majority
//! can count, so an outage of the metadata makes no peer older. After [`Healing::after_ms`] the
//! leader marks the peer as *away* in the ring. Then its blocks have other places, and the peers
//! copy them there. When the peer returns, the mark is removed: its copies are still valid, and
//! only blocks that were written in between move.
//!
//! Nothing is deleted because a peer is absent. A peer is marked only if the blocks of some layout can
//! have all their copies on the others, each in its own failure domain as before, and if more than
//! half of the peers are there. Otherwise the cause is probably a network or a power supply, and
//! copying everything would make it worse. Blocks never heal to another class.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use minicbor::{Decode, Encode};
use torus_blockstore::{Layout, PeerId};

use crate::model::domains::Domains;
use crate::model::{FeatureLevel, Presence, Ring, RingKind, RingMember, RingVersion};

/// The hosts that are in maintenance, each with its end time in milliseconds since 1970.
pub type Maintenance = BTreeMap<String, u64>;

/// When the blocks of absent peers are copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Healing {
    /// How long a peer must be absent, in milliseconds. `None`: its blocks are never copied without
    /// a command.
    #[n(0)]
    pub after_ms: Option<u64>,
    /// Whether hosts are being stopped on purpose. Then absences do not cause blocks to be copied.
    #[n(1)]
    pub is_in_maintenance: bool,
    /// How many bytes a second each peer copies to others at most. `None`: as many as it can without
    /// slowing down clients.
    #[n(2)]
    pub rebuild_rate: Option<u64>,
    /// How many bytes a second each peer tries to copy even if that slows down clients. The limit above still holds.
    /// In a command, 0 removes it. `None` keeps it, as older programs do not know it.
    #[n(3)]
    pub rebuild_rate_min: Option<u64>,
    /// The policy for slow peers; `None` is the default. In a command, `None` keeps the setting, as older programs do
    /// not know it.
    #[n(4)]
    pub slow_peers: Option<SlowPeers>,
    /// Whether ring changes correct the weights; `None` is the default, true. In a command, `None` keeps the setting.
    #[n(5)]
    pub balance: Option<bool>,
    /// Until when writers may use half of the reserve, in milliseconds since 1970. Only
    /// [`LendReserve`](crate::Command::LendReserve) changes it. It is here because all views follow these settings.
    #[n(6)]
    pub reserve_lent_until_ms: Option<u64>,
}

/// What a writer does if a peer is slow, and no other can take its place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum SlowPeers {
    /// It goes on with fewer copies, on at least two hosts. The peers make the missing one later.
    #[default]
    #[n(0)]
    Skip,
    #[n(1)]
    Wait,
}

impl SlowPeers {
    pub fn name(self) -> &'static str {
        match self {
            Self::Skip => "skip",
            Self::Wait => "wait",
        }
    }
}

impl Healing {
    /// The smallest and the largest [`after_ms`](Self::after_ms): 10 seconds and 30 days.
    pub(crate) const AFTER_MS: std::ops::RangeInclusive<u64> = 10_000..=30 * 24 * 3_600_000;

    pub fn balances(self) -> bool {
        self.balance != Some(false)
    }

    /// Whether the peer has been absent long enough to be marked as away.
    pub(crate) fn is_overdue(self, presence: Presence) -> bool {
        let absent = presence.absent_ms().zip(self.after_ms);
        !self.is_in_maintenance && absent.is_some_and(|(ms, after)| ms >= after)
    }

    /// The settings that apply to a peer on this host.
    pub(crate) fn on_host(mut self, host: &str, maintenance: Option<&Maintenance>) -> Self {
        self.is_in_maintenance |= maintenance.is_some_and(|hosts| hosts.contains_key(host));
        self
    }

    /// The settings after a command that has `new`.
    pub(crate) fn changed_to(self, new: Self) -> Self {
        Self {
            rebuild_rate_min: new.rebuild_rate_min.or(self.rebuild_rate_min).filter(|it| *it > 0),
            slow_peers: new.slow_peers.or(self.slow_peers),
            balance: new.balance.or(self.balance),
            reserve_lent_until_ms: self.reserve_lent_until_ms,
            ..new
        }
    }
}

impl Default for Healing {
    fn default() -> Self {
        Self {
            after_ms: Some(600_000),
            is_in_maintenance: false,
            rebuild_rate: None,
            rebuild_rate_min: None,
            slow_peers: None,
            balance: None,
            reserve_lent_until_ms: None,
        }
    }
}

/// Why the blocks of absent peers are not copied although the delay has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Half of the peers or more are absent.
    ManyAbsent { absent: usize, members: usize },
    /// Too few peers or failure domains are left for all copies.
    TooFewPlaces { left: usize, needed: usize },
    /// Too few peers or failure domains of the peer's class are left for all copies.
    TooFewInClass { left: usize, needed: usize },
}

/// What the leader does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// No absence has to be counted.
    Rest,
    /// Some absences are being counted.
    Wait,
    /// Add the time since the last count to the absences.
    Count,
    /// Replace the ring.
    Change(Ring),
}

/// Absences are counted in this many steps. Each is an entry in the log.
const STEPS: u32 = 20;

/// The next ring: peers that have returned are unmarked, and overdue ones are marked as away. `None` if nothing
/// changes. `copies` is the largest number of copies of a block.
pub fn heal(
    ring: &Ring,
    presence: impl Fn(PeerId) -> Presence,
    copies: u32,
    healing: Healing,
) -> Result<Option<Ring>, Obstacle> {
    heal_layouts(ring, presence, &[Layout::anywhere(copies)].into(), |_| healing)
}

/// Like [`heal`], for blocks with these layouts. A class that cannot heal does not hold up the others.
fn heal_layouts(
    ring: &Ring,
    presence: impl Fn(PeerId) -> Presence,
    layouts: &BTreeSet<Layout>,
    healing: impl Fn(PeerId) -> Healing,
) -> Result<Option<Ring>, Obstacle> {
    let mut returned = ring.clone();
    for member in &mut returned.members {
        member.is_away &= !matches!(presence(member.peer), Presence::Present(_));
    }
    let mut next = returned.clone();
    let mut result = Ok(None);
    let is_due = |member: &&mut RingMember| {
        !member.is_away && healing(member.peer).is_overdue(presence(member.peer))
    };
    for member in next.members.iter_mut().filter(is_due) {
        match obstacle(&returned, &presence, layouts, member) {
            None => member.is_away = true,
            Some(obstacle) => result = Err(obstacle),
        }
    }
    if torus_base::is_checking!() {
        let marked = next.members.iter().zip(&returned.members).filter(|(new, old)| new != old);
        for (member, _) in marked {
            assert!(presence(member.peer).absent_ms().is_some(), "{member:?} is there");
            assert!(
                2 * next.present().len() > returned.present().len(),
                "half of the ring is marked"
            );
        }
    }
    if next.members != ring.members {
        next.version = RingVersion(ring.version.0 + 1);
        return Ok(Some(next));
    }
    result
}

/// Why an absent member cannot be replaced. It is enough that one of these layouts can heal; the others keep waiting
/// for the member after it was marked.
pub fn obstacle(
    ring: &Ring,
    presence: impl Fn(PeerId) -> Presence,
    layouts: &BTreeSet<Layout>,
    member: &RingMember,
) -> Option<Obstacle> {
    let is_absent = |peer| presence(peer).absent_ms().is_some();
    let of_layout = |layout: &Layout| {
        let (left, needed) = shortfall(ring, is_absent, layout)?;
        Some(match layout.class {
            Some(_) => Obstacle::TooFewInClass { left, needed },
            None => Obstacle::TooFewPlaces { left, needed },
        })
    };
    // A single copy cannot be rebuilt, so it is no reason for a mark.
    let suiting = layouts.iter().filter(|it| member.suits(it));
    let (several, single): (Vec<_>, Vec<_>) = suiting.partition(|it| it.copies > 1);
    let deciding = if several.is_empty() { single } else { several };
    if let Some(Some(obstacle)) = deciding.into_iter().map(of_layout).reduce(Option::and) {
        return Some(obstacle);
    }
    let used = ring.present();
    let members = used.len();
    let absent = used.into_iter().filter(|it| is_absent(*it)).count();
    (2 * absent >= members).then_some(Obstacle::ManyAbsent { absent, members })
}

/// The layouts to pass to [`obstacle`]. Older daemons do not wait for a member that is away, so while there may be any, the
/// layouts that cannot heal decide.
pub fn deciding_layouts(
    ring: &Ring,
    presence: impl Fn(PeerId) -> Presence,
    layouts: BTreeSet<Layout>,
    level: FeatureLevel,
) -> BTreeSet<Layout> {
    let is_absent = |peer| presence(peer).absent_ms().is_some();
    let decides =
        |it: &Layout| level >= FeatureLevel::ROOM || shortfall(ring, is_absent, it).is_some();
    layouts.into_iter().filter(decides).collect()
}

impl Ring {
    /// The members that are away and cannot be replaced for this layout.
    pub fn irreplaceable(&self, layout: &Layout) -> Vec<PeerId> {
        let whole = self.with_all_present();
        let mut replaced = Vec::new();
        let away = self.members.iter().filter(|it| it.is_away && it.suits(layout));
        let is_needed = |peer: &PeerId| {
            let is_gone = |it| it == *peer || replaced.contains(&it);
            let is_needed = shortfall(&whole, is_gone, layout).is_some();
            replaced.extend((!is_needed).then_some(*peer));
            is_needed
        };
        away.map(|member| member.peer).filter(is_needed).collect()
    }
}

/// If too few peers, hosts or zones are left for a layout: how many are left, and how many it needs.
fn shortfall(
    ring: &Ring,
    is_absent: impl Fn(PeerId) -> bool,
    layout: &Layout,
) -> Option<(usize, usize)> {
    let copies = match ring.kind {
        RingKind::Empty | RingKind::Single => 1,
        RingKind::Mod | RingKind::Ketama => usize::try_from(layout.copies).unwrap_or(usize::MAX),
    };
    // Unlike in `Domains`, zones count in every kind of ring. A member without one is a zone of its own.
    let zones = |members: &[&RingMember]| {
        let labels: BTreeSet<_> = members.iter().map(|it| it.zone.split('/').next()).collect();
        let unlabelled = members.iter().filter(|member| member.zone.is_empty()).count();
        labels.into_iter().flatten().filter(|label| !label.is_empty()).count() + unlabelled
    };
    let all: Vec<_> = ring.members.iter().filter(|member| member.suits(layout)).collect();
    let left: Vec<_> =
        all.iter().copied().filter(|it| !it.is_away && !is_absent(it.peer)).collect();
    let domains = Domains::of(ring);
    let hosts = |members: &[&RingMember]| {
        domains.hosts(&members.iter().map(|member| member.peer).collect::<Vec<_>>())
    };
    let counts =
        [(left.len(), all.len()), (hosts(&left), hosts(&all)), (zones(&left), zones(&all))];
    counts
        .into_iter()
        .map(|(left, all)| (left, copies.min(all)))
        .find(|(left, needed)| left < needed)
}

/// The next step of the leader, which last counted the absences `uncounted` ago.
pub(crate) fn next_step(
    ring: &Ring,
    presence: impl Fn(PeerId) -> Presence,
    layouts: &BTreeSet<Layout>,
    healing: impl Fn(PeerId) -> Healing,
    unknown_too: bool,
    uncounted: Duration,
) -> Step {
    if let Ok(Some(ring)) = heal_layouts(ring, &presence, layouts, &healing) {
        return Step::Change(ring);
    }
    let is_counted = |member: &&RingMember| {
        !member.is_away
            && counts(presence(member.peer), healing(member.peer), unknown_too).is_some()
    };
    match ring.members.iter().find(is_counted).and_then(|member| healing(member.peer).after_ms) {
        Some(after_ms) => {
            let step = Duration::from_millis(after_ms) / STEPS;
            if uncounted >= step { Step::Count } else { Step::Wait }
        }
        None => Step::Rest,
    }
}

/// How long the peer has been absent, in milliseconds, if its absence is still being counted. With `unknown_too`, a
/// peer that never had a session counts as absent.
pub(crate) fn counts(presence: Presence, healing: Healing, unknown_too: bool) -> Option<u64> {
    let after_ms = healing.after_ms.filter(|_| !healing.is_in_maintenance)?;
    match presence {
        Presence::Unknown if unknown_too => Some(0),
        _ => presence.absent_ms().filter(|&ms| ms < after_ms),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;
    use crate::fixtures;
    use crate::model::SessionId;

    /// Prints the next step for a ring with `copies` copies. `members` has a word for each peer: its
    /// presence (`+` present, `?` unknown, a number for the minutes of its absence), `x` if it is
    /// away in the ring, and its zone.
    #[track_caller]
    fn check_with(healing: Healing, copies: u32, members: &str, expected: Expect) {
        let mut ring = fixtures::ring(7, &[]);
        let mut presences = Vec::new();
        for (number, word) in (1..).zip(members.split_whitespace()) {
            let presence = word.trim_end_matches(|c: char| c.is_ascii_lowercase() || c == '/');
            let (is_away, zone) = match word[presence.len()..].strip_prefix('x') {
                Some(zone) => (true, zone),
                None => (false, &word[presence.len()..]),
            };
            let peer = fixtures::peer_id(number);
            ring.members.push(RingMember { is_away, ..RingMember::new(peer, 1, zone.to_owned()) });
            presences.push(match presence {
                "+" => Presence::Present(SessionId(1)),
                "?" => Presence::Unknown,
                minutes => Presence::Absent { ms: 60_000 * minutes.parse::<u64>().unwrap() },
            });
        }
        let presence = |peer| presences[ring.members.iter().position(|m| m.peer == peer).unwrap()];
        let step = |seconds| {
            next_step(
                &ring,
                presence,
                &[Layout::anywhere(copies)].into(),
                |_| healing,
                false,
                Duration::from_secs(seconds),
            )
        };
        let text = match (step(0), heal(&ring, presence, copies, healing)) {
            (Step::Change(next), _) => {
                assert_eq!(next.version, RingVersion(8));
                let away = next.members.iter().filter(|member| member.is_away);
                let away: Vec<_> = away.map(|it| it.peer.0.as_u128().to_string()).collect();
                format!("away: {}", away.join(" "))
            }
            (step, Err(obstacle)) => format!("{step:?}, {obstacle:?}"),
            (step, Ok(_)) => format!("{step:?}"),
        };
        // A step is a twentieth of ten minutes.
        if text.starts_with("Wait") {
            assert_eq!((step(29), step(30)), (Step::Wait, Step::Count));
        }
        expected.assert_eq(text.trim_end());
    }

    #[track_caller]
    fn check(copies: u32, members: &str, expected: Expect) {
        check_with(Healing::default(), copies, members, expected);
    }

    #[test]
    fn a_peer_is_away_after_ten_minutes() {
        check(2, "+ + +", expect!["Rest"]);
        check(2, "+ + 0", expect!["Wait"]);
        check(2, "+ + 9", expect!["Wait"]);
        check(2, "+ + 10", expect!["away: 3"]);
        check(2, "+ + 10x", expect!["Rest"]);
    }

    #[test]
    fn a_peer_that_returns_gets_its_place_back() {
        check(2, "+ + +x", expect!["away:"]);
        check(2, "+ + 10x + +x", expect!["away: 3"]);
        // Also if another one leaves at the same time, or too many are missing.
        check(2, "+ + +x + 10", expect!["away: 5"]);
        check(2, "+x 10 10 10", expect!["away:"]);
    }

    #[test]
    fn a_peer_without_a_session_may_have_an_older_version() {
        check(2, "? ? ?", expect!["Rest"]);
        check(2, "? ? 10", expect!["away: 3"]);
    }

    #[test]
    fn a_peer_may_die_before_its_first_session() {
        let healing = Healing::default();
        assert_eq!(counts(Presence::Unknown, healing, false), None);
        assert_eq!(counts(Presence::Unknown, healing, true), Some(0));
    }

    #[test]
    fn nothing_is_copied_if_the_others_cannot_have_all_copies() {
        check(3, "+ + 10", expect!["Rest, TooFewPlaces { left: 2, needed: 3 }"]);
        check(2, "+ 10", expect!["Rest, TooFewPlaces { left: 1, needed: 2 }"]);
        check(1, "+ 10", expect!["Rest, ManyAbsent { absent: 1, members: 2 }"]);
        // A new peer makes it possible.
        check(3, "+ + 10 +", expect!["away: 3"]);
        check(3, "+ + 10x 10 +", expect!["away: 3 4"]);
    }

    #[test]
    fn several_peers_may_die_one_after_another_but_not_half_at_once() {
        check(3, "+ + + 10 10", expect!["away: 4 5"]);
        check(3, "+ + + 10 10x", expect!["away: 4 5"]);
        check(2, "+ + 10 10", expect!["Rest, ManyAbsent { absent: 2, members: 4 }"]);
        // Those whose time is not over count too.
        check(2, "+ + 10 1", expect!["Wait, ManyAbsent { absent: 2, members: 4 }"]);
        check(2, "10 10 10", expect!["Rest, TooFewPlaces { left: 0, needed: 2 }"]);
    }

    #[test]
    fn copies_stay_in_different_zones() {
        check(2, "+a +a +b 10b", expect!["away: 4"]);
        check(3, "+a +a +b +b 10c", expect!["Rest, TooFewPlaces { left: 2, needed: 3 }"]);
        check(3, "+a +a +a +b 10b", expect!["away: 5"]);
    }

    #[test]
    fn copies_stay_on_different_hosts_of_a_zone() {
        check(3, "+r/a +r/a +r/b 10r/c", expect!["Rest, TooFewPlaces { left: 2, needed: 3 }"]);
        check(3, "+r/a +r/b +r/c 10r/c", expect!["away: 4"]);
    }

    #[test]
    fn an_operator_can_prevent_it() {
        let maintenance = Healing { is_in_maintenance: true, ..Healing::default() };
        check_with(maintenance, 2, "+ + 5", expect!["Rest"]);
        check_with(maintenance, 2, "+ + 10", expect!["Rest"]);
        check_with(maintenance, 2, "+ + +x", expect!["away:"]);
        let off = Healing { after_ms: None, ..Healing::default() };
        check_with(off, 2, "+ + 10", expect!["Rest"]);
    }
}
