//! Chooses a third peer through which a daemon reaches one that it is cut off from.
//!
//! The detour carries the whole connection, so copies, pieces, counts and drops bypass a partition transparently.

use rand::seq::IteratorRandom;
use tokio::sync::watch;
use torus_blockstore::PeerId;
use torus_metadata_core::{Peer, PeerMap, Presence};

use super::{Health, HealthMap};

#[derive(Clone)]
pub(super) struct Detours {
    pub(super) local: PeerId,
    pub(super) peers: watch::Receiver<PeerMap>,
    pub(super) health: watch::Receiver<HealthMap>,
}

impl Detours {
    /// Chooses any peer of a third host that is up. `None` if `target` has no session, and so is down for everybody.
    pub(super) fn to(&self, target: PeerId) -> Option<Peer> {
        let peers = self.peers.borrow().clone();
        let health = self.health.borrow().clone();
        let target = peers.get(&target).filter(|it| matches!(it.presence, Presence::Present(_)))?;
        let ends = [peers.get(&self.local)?.host(), target.host()];
        let up = peers.values().filter(|it| matches!(health.get(&it.id), Some(Health::Up { .. })));
        up.filter(|it| !ends.contains(&it.host())).choose(&mut rand::rng()).cloned()
    }
}
