//! Selects the peers for new blocks, and computes the free space.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};
use torus_blockstore::{
    BlockRef, Layout, PeerId, Placement, PoolError, Protection, Space, VolumeId,
};
use torus_metadata::{Domains, RingVersion, Volume};

use super::{STARTUP_TIMEOUT, Shared};
use crate::space::{peers_with_room, space};
use crate::{Health, PeerError, Placer, Refusal, Request, Usage};

/// How long a peer gets no new blocks after a disk error or a timeout.
const FAILURE_BACKOFF: Duration = Duration::from_secs(30);

/// How long a peer counts as completely full after it had no space for a block. By then it has reported
/// its usage.
const FULL_BACKOFF: Duration = Duration::from_secs(1);

/// How long a peer gets no new blocks after it had not checked its store yet.
const CHECK_BACKOFF: Duration = Duration::from_secs(2);

impl Shared {
    /// Places no new blocks on a peer for a while if the error is likely to repeat.
    pub(super) fn record_failure(&self, peer: PeerId, error: &PeerError) {
        let (peers, time) = match error {
            PeerError::TooSlow | PeerError::StoreDown | PeerError::Refused(Refusal::Disk) => {
                (&self.unhealthy, FAILURE_BACKOFF)
            }
            PeerError::Refused(Refusal::Full) => (&self.full, FULL_BACKOFF),
            PeerError::Refused(Refusal::Unchecked) => (&self.unhealthy, CHECK_BACKOFF),
            _ => return,
        };
        peers.lock().insert(peer, Instant::now() + time);
    }

    pub(super) fn is_unhealthy(&self, peer: PeerId, now: Instant) -> bool {
        self.unhealthy.lock().get(&peer).is_some_and(|&until| now < until)
    }

    /// A placement on the healthy members of the current ring that accept new blocks: those of the log, or this `block`.
    pub(super) async fn current_placement(
        &self,
        volume: VolumeId,
        block: Option<BlockRef>,
    ) -> Result<Placement, PoolError> {
        self.registered().await?;
        let ring = self.rings.current().ok_or(PoolError::UnknownRing { version: 0 })?;
        let of_volume = |it: &Volume| (layout(it, block, &ring), it.has_own_layout());
        let (layout, is_own) = self.rings.volume(volume, of_volume)?;
        let members = ring.ring().members.iter().filter(|member| member.suits(&layout));
        let members: Vec<PeerId> = members.map(|member| member.peer).collect();
        self.wait_for_health(&members).await;
        let health = Arc::clone(&self.peers.health().borrow());
        let now = Instant::now();
        let is_healthy = |peer: &PeerId| {
            matches!(health.get(peer), Some(Health::Up { .. })) && !self.is_unhealthy(*peer, now)
        };
        let mut healthy = ring.ring().present_in(&layout);
        healthy.retain(is_healthy);
        let (domains, needed) = (ring.domains(), layout.copies as usize);
        let is_slow = |peer: &&PeerId| self.latencies.lock().is_slow(**peer, now);
        let slow: Vec<PeerId> = healthy.iter().filter(is_slow).copied().collect();
        let was_full = |peer| self.full.lock().get(&peer).is_some_and(|&until| now < until);
        let usage =
            |peer| if was_full(peer) { Some(Usage::NO_SPACE) } else { self.peers.usage(peer) };
        let healthy: Vec<_> = healthy.into_iter().map(|peer| (peer, usage(peer))).collect();
        // A slow peer is better than a full one.
        let mut accepted = peers_with_room(domains, needed, &healthy);
        domains.drop_spare(&mut accepted, needed, slow);
        if accepted.is_empty() {
            return Err(PoolError::TooFewPeers { found: 0, needed });
        }
        let excluded = members.into_iter().filter(|peer| !accepted.contains(peer)).collect();
        Ok(Placement { ring: ring.version().0, excluded, layout: is_own.then_some(layout) })
    }

    /// Waits for the first attempt to connect to each of these peers. After a timeout, the rest count as down.
    async fn wait_for_health(&self, peers: &[PeerId]) {
        let mut health = self.peers.health();
        let all_known = health.wait_for(|health| {
            peers.iter().all(|peer| !matches!(health.get(peer), None | Some(Health::Unknown)))
        });
        drop(timeout(STARTUP_TIMEOUT, all_known).await);
    }

    pub(super) async fn space_reported(&self) -> Result<(), PoolError> {
        let mut peers: Vec<_> = self.registered().await?.keys().copied().collect();
        self.wait_for_health(&peers).await;
        peers.retain(|peer| self.peers.is_up(*peer) && self.peers.usage(*peer).is_none());
        // A connection notes the usage in each status. A peer that does not answer goes down.
        join_all(peers.into_iter().map(|peer| self.peers.request(peer, Request::Status))).await;
        Ok(())
    }

    /// How safe the blocks of a volume are under a placement.
    pub(super) async fn protection(
        &self,
        volume: VolumeId,
        placement: Placement,
    ) -> Result<Protection, PoolError> {
        let ring = self.rings.version(RingVersion(placement.ring)).await?;
        let layout = self.rings.layout(&ring, volume, placement.layout)?;
        // Those of the whole ring: a class that has shrunk to one host must not make that host enough.
        let (domains, copies) = (ring.domains(), layout.copies as usize);
        let mut peers = ring.ring().present_in(&layout);
        let best = domains.spread(&peers, copies);
        peers.retain(|peer| !placement.excluded.contains(peer));
        let spread = domains.spread(&peers, copies);
        Ok(Protection {
            spread,
            is_enough: domains.suffice(&peers, copies),
            is_complete: spread == best,
        })
    }

    /// The free space of the ring's members that are up, for the log of a volume or for this `block`.
    pub(super) fn space(&self, volume: VolumeId, block: Option<BlockRef>) -> Space {
        let unknown = || space(&Domains::default(), 1, &[]);
        let Some(ring) = self.rings.current() else { return unknown() };
        let Ok(layout) = self.rings.volume(volume, |it| layout(it, block, &ring)) else {
            return unknown();
        };
        let health = Arc::clone(&self.peers.health().borrow());
        let live: Vec<_> = ring
            .ring()
            .present_in(&layout)
            .into_iter()
            .filter(|peer| matches!(health.get(peer), Some(Health::Up { .. })))
            .map(|peer| (peer, self.peers.usage(peer)))
            .collect();
        space(ring.domains(), layout.copies as usize, &live)
    }
}

fn layout(volume: &Volume, block: Option<BlockRef>, ring: &Placer) -> Layout {
    let ring = ring.ring();
    block.map_or_else(|| volume.layout(ring), |block| volume.layout_of(&block, ring))
}
