//! Compares the placements of windows, to decide whether the log should move.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use torus_base::Backoff;
use torus_blockstore::{PeerId, Placement, Spread};

use crate::planted::{InjectedBug, is_planted};

const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// The backoff between moves onto the same peer that add no redundancy.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(10), LONGEST_PAUSE);

/// The ring that placed a window, the peers that it leaves out, and how far the others spread its blocks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reach {
    pub(crate) ring: u64,
    excluded: BTreeSet<PeerId>,
    spread: Spread,
}

impl Reach {
    pub(crate) fn of(placement: &Placement, spread: Spread) -> Self {
        let excluded = placement.excluded.iter().copied().collect();
        Self { ring: placement.ring, excluded, spread }
    }

    pub(crate) fn has_all_peers(&self) -> bool {
        self.excluded.is_empty()
    }

    /// Narrows this reach to the minimum of both: the older ring, all excluded peers, and the smaller spread.
    pub(crate) fn narrow(&mut self, other: &Self) {
        self.ring = self.ring.min(other.ring);
        self.excluded.extend(&other.excluded);
        self.spread = self.spread.min(other.spread);
    }

    /// Whether this reach has a strict superset of the other's peers, or a wider spread.
    pub(crate) fn exceeds(&self, other: &Self) -> bool {
        let has_more_peers =
            self.excluded.len() < other.excluded.len() && self.excluded.is_subset(&other.excluded);
        has_more_peers || self.spread > other.spread
    }
}

/// The peers that the log has moved onto lately, and when it may do so again.
///
/// Each move delays flushes, and costs a short block and a checkpoint. A peer that is up but refuses writes seems
/// to return after each failed write.
#[derive(Debug, Default)]
pub(crate) struct RejoinBackoff(BTreeMap<PeerId, (Instant, Backoff)>);

impl RejoinBackoff {
    /// Whether the log should move from the `present` reach to the `possible` one. If so, the move is noted.
    pub(crate) fn admit(&mut self, present: &Reach, possible: &Reach, now: Instant) -> bool {
        self.0.retain(|_, (due, _)| now < *due + LONGEST_PAUSE);
        let returned = &present.excluded - &possible.excluded;
        let is_due = |peer| self.0.get(peer).is_none_or(|(due, _)| *due <= now);
        let is_admitted = possible.spread > present.spread
            || (possible.exceeds(present)
                && returned.iter().any(is_due)
                && !is_planted(InjectedBug::SparePeer));
        for peer in returned.into_iter().filter(|_| is_admitted) {
            let (due, pauses) = self.0.entry(peer).or_insert((now, PAUSES));
            *due = now + pauses.pause();
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reach(excluded: &[u128], hosts: usize) -> Reach {
        let excluded = excluded.iter().map(|it| PeerId::decode(it.to_be_bytes())).collect();
        Reach { ring: 1, excluded, spread: Spread { hosts, zones: 0, copies: 3 } }
    }

    #[test]
    fn a_reach_exceeds_another_with_more_peers_or_a_wider_spread() {
        let window = reach(&[1, 2], 2);
        assert!(reach(&[2], 2).exceeds(&window));
        assert!(reach(&[3, 4], 3).exceeds(&window));
        assert!(!reach(&[3], 2).exceeds(&window));
        assert!(!window.exceeds(&window));
    }

    #[test]
    fn only_a_move_that_adds_no_safety_and_no_other_peer_must_wait() {
        let (mut rejoins, start) = (RejoinBackoff::default(), Instant::now());
        let mut admit = |present, second| {
            rejoins.admit(&present, &reach(&[], 3), start + Duration::from_secs(second))
        };
        let moves: Vec<u64> = (0..1000).filter(|second| admit(reach(&[1], 3), *second)).collect();
        assert_eq!(moves, [0, 10, 30, 70, 150, 310, 610, 910]);
        assert!(admit(reach(&[1, 2], 3), 1000), "another peer");
        assert!(admit(reach(&[1], 2), 1000), "another host");
        assert!(admit(reach(&[1], 3), 1600) && admit(reach(&[1], 3), 1610), "after a quiet time");
    }
}
