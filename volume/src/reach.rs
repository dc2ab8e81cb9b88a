//! Compares the placements of windows, to decide whether the log should move.

use std::collections::BTreeSet;

use torus_blockstore::{PeerId, Placement, Spread};

/// The peers that a window leaves out, and how far the others spread its blocks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reach {
    excluded: BTreeSet<PeerId>,
    spread: Spread,
}

impl Reach {
    pub(crate) fn of(placement: &Placement, spread: Spread) -> Self {
        Self { excluded: placement.excluded.iter().copied().collect(), spread }
    }

    pub(crate) fn has_all_peers(&self) -> bool {
        self.excluded.is_empty()
    }

    /// Makes this the least of both.
    pub(crate) fn narrow(&mut self, other: &Self) {
        self.excluded.extend(&other.excluded);
        self.spread = self.spread.min(other.spread);
    }

    /// Swapping one peer for another is no gain, so nearly full peers cannot keep a log moving by taking turns.
    pub(crate) fn exceeds(&self, other: &Self) -> bool {
        let has_more_peers =
            self.excluded.len() < other.excluded.len() && self.excluded.is_subset(&other.excluded);
        has_more_peers || self.spread > other.spread
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reach_exceeds_another_with_more_peers_or_a_wider_spread() {
        let reach = |excluded: &[u128], hosts| Reach {
            excluded: excluded.iter().map(|it| PeerId::decode(it.to_be_bytes())).collect(),
            spread: Spread { hosts, zones: 0, copies: 3 },
        };
        let window = reach(&[1, 2], 2);
        assert!(reach(&[2], 2).exceeds(&window));
        assert!(reach(&[3, 4], 3).exceeds(&window));
        assert!(!reach(&[3], 2).exceeds(&window));
        assert!(!window.exceeds(&window));
    }
}
