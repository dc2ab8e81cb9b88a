//! Volumes whose last writes would be lost with fewer peers or hosts than they should be. The peers count only
//! complete blocks, so this follows from the windows of the logs.

use std::collections::BTreeSet;

use torus_blockstore::{Layout, PeerId, Spread};
use torus_metadata::{Domains, Ring, Volume};

use super::overview::Store;
use crate::metadata::Metadata;

pub fn exposed(store: &Store) -> Vec<&Volume> {
    let rows = store.peers.peers.iter().filter(|row| !row.is_up() || row.is_full());
    let unusable: BTreeSet<PeerId> = rows.filter_map(|row| row.daemon.peer()).collect();
    let volumes = store.metadata.volumes.iter();
    volumes.filter(|volume| is_exposed(&store.metadata, volume, &unusable)).collect()
}

/// Whether the end of the log has fewer copies, or copies on fewer hosts, than it could have without the peers `unusable`.
/// That of a peer that has gone back in time does not count.
fn is_exposed(metadata: &Metadata, volume: &Volume, unusable: &BTreeSet<PeerId>) -> bool {
    if metadata.peers.iter().any(|peer| peer.is_behind_with(volume)) {
        return true;
    }
    let Some(head) = &volume.head else { return false };
    if volume.windows.iter().all(|it| it.ring == metadata.ring.version && it.excluded.is_empty()) {
        return false;
    }
    let copies = |ring: &Ring, layout: Layout, without: &BTreeSet<PeerId>| {
        let mut peers = ring.present_in(&layout);
        peers.retain(|peer| !without.contains(peer));
        let Spread { hosts, copies, .. } = Domains::of(ring).spread(&peers, layout.copies as usize);
        // Zones of different rings cannot be compared.
        (hosts, copies)
    };
    let possible = copies(&metadata.ring, volume.layout(&metadata.ring), unusable);
    let log = volume.windows.iter().filter(|window| window.inode == head.position.inode);
    let log: Vec<_> = log.collect();
    // When a log moves, what is before becomes complete blocks.
    let start = log.iter().rposition(|window| window.after.is_some()).unwrap_or(0);
    let rings = || metadata.former_rings.iter().chain([&metadata.ring]);
    log[start..].iter().any(|window| {
        let ring = rings().find(|ring| ring.version == window.ring);
        ring.is_some_and(|ring| {
            copies(ring, volume.window_layout(window, ring), &window.excluded) < possible
        })
    })
}
