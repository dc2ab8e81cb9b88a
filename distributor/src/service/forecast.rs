//! What the count of some blocks will be when peers stop or return, so that nobody has to look at the blocks then. Pure.
//!
//! The changes for several peers add up as long as no block has two of them. With copies on different hosts, that holds
//! for all peers of one host.

use std::collections::BTreeSet;

use torus_blockstore::PeerId;

use crate::Redundancy;

/// The sum of what was found about some blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) redundancy: Redundancy,
    pub(crate) on_one_host: u64,
}

/// How one block is counted while all its places have it, and while one of them is down.
#[derive(Clone, Debug)]
pub(crate) struct Prospect {
    pub(crate) complete: Count,
    /// For each place but that of this peer.
    pub(crate) without: Vec<(PeerId, Count)>,
    /// Whether two of its places are on one host.
    pub(crate) has_shared_host: bool,
}

/// For the blocks of one [span](super::spans).
#[derive(Clone, Debug, Default)]
pub(crate) struct Forecast {
    /// While each block is in all its places.
    complete: Count,
    /// For each other peer with such a place, what changes without it. In the order of the peers.
    changes: Vec<(PeerId, Change)>,
    /// Whether a block has two places on one host.
    has_shared_host: bool,
}

/// The difference between two counts of a span. A store keeps one for each span and peer, so it is small.
#[derive(Clone, Copy, Debug, Default)]
struct Change {
    numbers: [i16; 7],
    missing_bytes: u64,
}

impl Count {
    pub(crate) fn add(&mut self, other: &Self) {
        self.redundancy = self.redundancy.plus(&other.redundancy);
        self.on_one_host += other.on_one_host;
    }

    /// The numbers that the absence of one peer can change. It makes no complete block unreadable.
    fn numbers(&mut self) -> [&mut u64; 7] {
        let Redundancy { blocks: [one, two, three, more], incomplete, coded, .. } =
            &mut self.redundancy;
        [one, two, three, more, incomplete, coded, &mut self.on_one_host]
    }
}

impl Forecast {
    pub(crate) fn add(&mut self, prospect: &Prospect) {
        let mut complete = prospect.complete;
        self.complete.add(&complete);
        self.has_shared_host |= prospect.has_shared_host;
        for (peer, mut count) in prospect.without.iter().copied() {
            let at = self.position(peer).unwrap_or_else(|at| {
                self.changes.reserve_exact(1);
                self.changes.insert(at, (peer, Change::default()));
                at
            });
            let (_, change) = &mut self.changes[at];
            change.missing_bytes += count.redundancy.missing_bytes;
            let pairs = complete.numbers().into_iter().zip(count.numbers());
            for (sum, (from, to)) in change.numbers.iter_mut().zip(pairs) {
                *sum += i16::from(*to > 0) - i16::from(*from > 0);
            }
        }
    }

    /// The count while these peers are down. `None` if a block may have two of them.
    pub(crate) fn count(
        &self,
        down: &BTreeSet<PeerId>,
        are_on_one_host: impl Fn(&[PeerId]) -> bool,
    ) -> Option<Count> {
        let found = down.iter().filter_map(|peer| Some(self.changes[self.position(*peer).ok()?]));
        let (peers, changes): (Vec<_>, Vec<_>) = found.unzip();
        if peers.len() > 1 && (self.has_shared_host || !are_on_one_host(&peers)) {
            return None;
        }
        let mut count = self.complete;
        for Change { numbers, missing_bytes } in changes {
            count.redundancy.missing_bytes += missing_bytes;
            for (number, change) in count.numbers().into_iter().zip(numbers) {
                *number = number.strict_add_signed(change.into());
            }
        }
        Some(count)
    }

    fn position(&self, peer: PeerId) -> Result<usize, usize> {
        self.changes.binary_search_by_key(&peer, |(peer, _)| *peer)
    }
}
