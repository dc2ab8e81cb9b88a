//! Whether the last writes to a volume have fewer copies than they should. That follows from the windows of its log, so
//! it needs no census. Pure.

use std::collections::BTreeSet;

use torus_blockstore::{Layout, PeerId, Spread};
use torus_metadata_core::{Domains, Ring, Volume, Window};

use crate::cluster_state::ClusterState;

/// Whether the end of the log has fewer copies, or copies on fewer hosts, than it could have now. A copy on a peer that
/// has gone back in time does not count.
pub(crate) fn is_exposed(situation: &ClusterState, volume: &Volume) -> bool {
    if situation.peers.iter().any(|peer| peer.is_behind_with(volume)) {
        return true;
    }
    if volume.windows.iter().all(|it| it.ring == situation.ring.version && it.excluded.is_empty()) {
        return false;
    }
    let copies = |ring: &Ring, layout: Layout, without: &BTreeSet<PeerId>| {
        let mut peers = ring.present_in(&layout);
        peers.retain(|peer| !without.contains(peer));
        let Spread { hosts, copies, .. } = Domains::of(ring).spread(&peers, layout.copies as usize);
        // Zones of different rings cannot be compared.
        (hosts, copies)
    };
    let all = situation.peers.iter().map(|peer| peer.id);
    let unusable =
        all.filter(|it| !situation.is_reliable(*it) || situation.full.contains(it)).collect();
    let possible = copies(&situation.ring, volume.layout(&situation.ring), &unusable);
    let rings = || situation.former_rings.iter().chain([&situation.ring]);
    last_windows(volume).iter().any(|window| {
        let ring = rings().find(|ring| ring.version == window.ring);
        ring.is_some_and(|ring| {
            copies(ring, volume.window_layout(window, ring), &window.excluded) < possible
        })
    })
}

/// The windows of the log since it last moved to other peers. All earlier blocks are sealed.
pub fn last_windows(volume: &Volume) -> Vec<&Window> {
    let inode = volume.head.as_ref().map(|head| head.position.inode);
    let mut log = Vec::from_iter(volume.windows.iter().filter(|it| Some(it.inode) == inode));
    log.split_off(log.iter().rposition(|window| window.after.is_some()).unwrap_or(0))
}
