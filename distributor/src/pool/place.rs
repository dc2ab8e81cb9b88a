//! Selects the peers for new blocks, and computes the free space.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use torus_blockstore::{PeerId, Placement, PoolError, Space, VolumeId};

use super::{STARTUP_TIMEOUT, Shared};
use crate::space::{full_peers, space};
use crate::{Health, PeerError, Refusal, Usage};

/// How long a peer gets no new blocks after a disk error or a timeout.
const FAILURE_BACKOFF: Duration = Duration::from_secs(30);

/// How long a peer counts as completely full after it had no space for a block. By then it has reported
/// its usage.
const FULL_BACKOFF: Duration = Duration::from_secs(1);

impl Shared {
    /// Places no new blocks on a peer for a while if the error is likely to repeat.
    pub(super) fn record_failure(&self, peer: PeerId, error: &PeerError) {
        let (peers, time) = match error {
            PeerError::TooSlow | PeerError::StoreDown | PeerError::Refused(Refusal::Disk) => {
                (&self.unhealthy, FAILURE_BACKOFF)
            }
            PeerError::Refused(Refusal::Full) => (&self.full, FULL_BACKOFF),
            _ => return,
        };
        peers.lock().insert(peer, Instant::now() + time);
    }

    pub(super) fn is_unhealthy(&self, peer: PeerId, now: Instant) -> bool {
        self.unhealthy.lock().get(&peer).is_some_and(|&until| now < until)
    }

    /// A placement on the healthy members of the current ring that accept new blocks.
    pub(super) async fn current_placement(&self, volume: VolumeId) -> Result<Placement, PoolError> {
        self.registered().await?;
        let ring = self.rings.current().ok_or(PoolError::UnknownRing { version: 0 })?;
        let members: Vec<PeerId> = ring.ring().members.iter().map(|member| member.peer).collect();
        let mut health = self.peers.health();
        let all_known = health.wait_for(|health| {
            members.iter().all(|peer| !matches!(health.get(peer), None | Some(Health::Unknown)))
        });
        // After the timeout, peers that did not connect count as down.
        drop(timeout(STARTUP_TIMEOUT, all_known).await);
        let health = Arc::clone(&self.peers.health().borrow());
        let now = Instant::now();
        let is_healthy = |peer: &PeerId| {
            matches!(health.get(peer), Some(Health::Up { .. })) && !self.is_unhealthy(*peer, now)
        };
        let mut healthy: Vec<_> = members.iter().copied().filter(is_healthy).collect();
        let needed = ring.copies(Some(self.rings.copies(&ring, volume)?));
        self.drop_slow(&mut healthy, needed, now);
        let was_full = |peer| self.full.lock().get(&peer).is_some_and(|&until| now < until);
        let usage =
            |peer| if was_full(peer) { Some(Usage::NO_SPACE) } else { self.peers.usage(peer) };
        let healthy: Vec<_> = healthy.into_iter().map(|peer| (peer, usage(peer))).collect();
        let full_peers = full_peers(needed, &healthy);
        let accepted: BTreeSet<PeerId> = healthy
            .into_iter()
            .map(|(peer, _)| peer)
            .filter(|peer| !full_peers.contains(peer))
            .collect();
        if accepted.is_empty() {
            return Err(PoolError::TooFewPeers { found: 0, needed });
        }
        let excluded = members.into_iter().filter(|peer| !accepted.contains(peer)).collect();
        Ok(Placement { ring: ring.version().0, excluded })
    }

    /// Removes slow peers as long as enough others are left for all copies.
    fn drop_slow(&self, peers: &mut Vec<PeerId>, needed: usize, now: Instant) {
        let latencies = self.latencies.lock();
        let mut spare = peers.len().saturating_sub(needed);
        peers.retain(|&peer| {
            let is_dropped = spare > 0 && latencies.is_slow(peer, now);
            spare -= usize::from(is_dropped);
            !is_dropped
        });
    }

    /// The free space of the ring's members that are up.
    pub(super) fn space(&self, volume: VolumeId) -> Space {
        let Some(ring) = self.rings.current() else { return space(1, &[]) };
        let Ok(copies) = self.rings.copies(&ring, volume) else { return space(1, &[]) };
        let peers = &self.peers;
        let health = Arc::clone(&peers.health().borrow());
        let members = ring.ring().members.iter().map(|member| member.peer);
        let live: Vec<_> = members
            .filter(|peer| matches!(health.get(peer), Some(Health::Up { .. })))
            .map(|peer| peers.usage(peer))
            .collect();
        space(ring.copies(Some(copies)), &live)
    }
}
