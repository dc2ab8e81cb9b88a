//! Which peers fail together, and how many such failures a block survives. Pure.

use std::collections::BTreeMap;

use torus_blockstore::{ErasureCode, PeerId, Piece};
use torus_metadata_core::{Margin, Peer, failing_machines, spare_domains};

/// A part of a block (a copy or a piece), and the peer that stores it.
pub(crate) type Held = (PeerId, Option<Piece>);

/// Maps each peer to a machine number.
#[derive(Clone, Debug)]
pub(crate) struct Machines(BTreeMap<PeerId, usize>);

impl Machines {
    pub(crate) fn of(peers: &[Peer]) -> Self {
        let reported = failing_machines(peers);
        let mut numbers = BTreeMap::new();
        let numbered = peers.iter().enumerate().map(|(index, peer)| {
            let machine = reported.get(peer.host());
            (peer.id, *numbers.entry(machine.ok_or(peer.host())).or_insert(index))
        });
        Self(numbered.collect())
    }

    pub(crate) fn group(&self, peers: impl IntoIterator<Item = PeerId>) -> Vec<Vec<PeerId>> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        peers.into_iter().for_each(|peer| groups.entry(self.0.get(&peer)).or_default().push(peer));
        groups.into_values().collect()
    }

    /// The margin of a block with these parts. `None` if they are too few to read it.
    pub(crate) fn margin(&self, parts: &[Held]) -> Option<Margin> {
        let of_code = |code: ErasureCode| self.margin_of(holders(parts, code), code.data());
        let coded = ErasureCode::ALL.into_iter().filter_map(of_code).max();
        self.margin_of(copies(parts), 1).max(coded)
    }

    /// The margin of data that requires `needed` parts. `peers` has one entry for each part.
    pub(crate) fn margin_of(&self, mut peers: Vec<PeerId>, needed: usize) -> Option<Margin> {
        peers.len().checked_sub(needed)?;
        peers.sort_unstable();
        let disks = peers.chunk_by(PeerId::eq).map(<[_]>::len).collect();
        let hosts = self.group(peers).iter().map(Vec::len).collect();
        Some(Margin { hosts: spare_domains(hosts, needed), disks: spare_domains(disks, needed) })
    }

    /// A lower bound of the margin that remains without these peers. `None` if they may have had the last copy.
    pub(crate) fn without(&self, margin: Margin, peers: &[PeerId]) -> Option<Margin> {
        let hosts = margin.hosts.checked_sub(self.group(peers.iter().copied()).len());
        let disks = margin.disks.checked_sub(peers.len()).max(hosts)?;
        Some(Margin { hosts: hosts.unwrap_or(0), disks })
    }
}

pub(crate) fn copies(parts: &[Held]) -> Vec<PeerId> {
    parts.iter().filter(|(_, piece)| piece.is_none()).map(|(peer, _)| *peer).collect()
}

/// One peer for each stored piece of this code.
pub(crate) fn holders(parts: &[Held], code: ErasureCode) -> Vec<PeerId> {
    code.pieces().filter_map(|piece| Some(parts.iter().find(|it| it.1 == Some(piece))?.0)).collect()
}
