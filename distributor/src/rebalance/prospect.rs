//! Foresees how a block is counted while one of its places is down. Pure.

use std::collections::BTreeSet;

use torus_blockstore::{ErasureCode, PeerId, Seal};

use super::redundancy::{Copies, steward_among};
use crate::service::forecast::Prospect;

impl Prospect {
    /// For a copy of `size` bytes. `places` are in the order of the ring, and on so many `hosts`. `elsewhere` are the peers
    /// on other hosts.
    pub(super) fn of_copy(
        this_peer: PeerId,
        size: u32,
        places: &[PeerId],
        hosts: usize,
        elsewhere: &BTreeSet<PeerId>,
    ) -> Self {
        let count = |down: Option<PeerId>| {
            let holders = places.iter().copied().filter(|peer| Some(*peer) != down);
            Copies::on(this_peer, holders, places, elsewhere).count(size)
        };
        let others = places.iter().filter(|peer| **peer != this_peer);
        let without = others.map(|peer| (*peer, count(Some(*peer)))).collect();
        Self { complete: count(None), without, has_shared_host: hosts < places.len() }
    }

    /// For a piece of `size` bytes. `places` are in the order of the pieces. `None` unless each has a host of its own.
    pub(super) fn of_piece(
        this_peer: PeerId,
        size: u32,
        (code, seal): (ErasureCode, Seal),
        places: &[PeerId],
        hosts: usize,
    ) -> Option<Self> {
        let complete = Copies::of_complete(code, places.first() == Some(&this_peer));
        let rank = places.iter().filter(|peer| **peer < this_peer).count();
        let without = |&down: &PeerId| {
            let is_counted =
                rank - usize::from(down < this_peer) == steward_among(places.len() - 1, seal);
            let live = code.parity();
            let copies =
                Copies { live, missing: 1, is_counted, is_on_one_host: live == 1, ..complete };
            (down, copies.count(size))
        };
        let without = places.iter().filter(|peer| **peer != this_peer).map(without).collect();
        let prospect = Self { complete: complete.count(size), without, has_shared_host: false };
        (hosts == code.width()).then_some(prospect)
    }
}
