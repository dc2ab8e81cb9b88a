//! How a block is counted while all its places have it, and while one of them is down. Pure.
//!
//! Other peers may look at the same block meanwhile, so this must agree with [`Copies::of`] and with the plan for pieces.

use std::collections::BTreeSet;

use torus_blockstore::{ErasureCode, PeerId, Seal};

use super::redundancy::Copies;
use crate::service::forecast::Forecast;

#[derive(Clone, Debug)]
pub(super) struct Prospect {
    pub(super) complete: Copies,
    /// For each place but that of this peer.
    pub(super) without: Vec<(PeerId, Copies)>,
    has_shared_host: bool,
}

impl Prospect {
    /// `places` are in the order of the ring, and on so many `hosts`. `elsewhere` are the peers on other hosts.
    pub(super) fn of_copy(
        this_peer: PeerId,
        places: &[PeerId],
        hosts: usize,
        elsewhere: &BTreeSet<PeerId>,
    ) -> Self {
        let copies = |down: Option<PeerId>| {
            let holders = || places.iter().filter(move |peer| Some(**peer) != down);
            Copies {
                live: holders().count(),
                wanted: places.len(),
                missing: down.iter().count(),
                is_counted: holders().next() == Some(&this_peer),
                is_on_one_host: places.len() > 1
                    && !elsewhere.is_empty()
                    && !holders().any(|peer| elsewhere.contains(peer)),
                is_coded: false,
            }
        };
        let others = places.iter().filter(|peer| **peer != this_peer);
        let without = others.map(|peer| (*peer, copies(Some(*peer)))).collect();
        Self { complete: copies(None), without, has_shared_host: hosts < places.len() }
    }

    /// `places` are in the order of the pieces. `None` unless each has a host of its own.
    pub(super) fn of_piece(
        this_peer: PeerId,
        (code, seal): (ErasureCode, Seal),
        places: &[PeerId],
        hosts: usize,
    ) -> Option<Self> {
        let complete = Copies::of_complete(code, places.first() == Some(&this_peer));
        let rank = places.iter().filter(|peer| **peer < this_peer).count();
        let without = |&down: &PeerId| {
            // The steward counts the block.
            let is_counted =
                rank - usize::from(down < this_peer) == seal.crc as usize % (places.len() - 1);
            let live = code.parity();
            (down, Copies { live, missing: 1, is_counted, is_on_one_host: live == 1, ..complete })
        };
        let without = places.iter().filter(|peer| **peer != this_peer).map(without).collect();
        (hosts == code.width()).then_some(Self { complete, without, has_shared_host: false })
    }

    /// The copies or pieces have `size` bytes.
    pub(super) fn add_to(&self, forecast: &mut Forecast, size: u32) {
        let without = self.without.iter().map(|(peer, copies)| (*peer, copies.count(size)));
        forecast.add(self.complete.count(size), without, self.has_shared_host);
    }
}
