//! Selects the peers for new blocks, and computes the free space.

use std::sync::Arc;

use futures::future::join_all;
use tokio::time::{Instant, timeout};
use torus_blockstore::{
    BlockRef, Layout, PeerId, Placement, PoolError, Protection, Space, VolumeId,
};
use torus_metadata_core::{Domains, RingVersion, SlowPeers, Volume, drop_while_enough};

use super::{STARTUP_TIMEOUT, Shared};
use crate::outliers::{Avoidance, Doubt};
use crate::space::{free_with_loan, peers_with_room, space};
use crate::{Health, PeerError, Placer, Refusal, Request, Usage};

impl Shared {
    /// Places no new blocks on a peer for a while if the error is likely to repeat.
    pub(super) fn record_failure(self: &Arc<Self>, peer: PeerId, error: &PeerError) {
        let now = Instant::now();
        match error {
            PeerError::TooSlow => self.avoid_after_timeout(peer),
            PeerError::StoreDown | PeerError::Refused(Refusal::Disk) => {
                self.avoid(peer, Avoidance::Out, "it cannot use its disk")
            }
            PeerError::Refused(Refusal::Full) => self.outliers.lock().doubt(peer, Doubt::Full, now),
            PeerError::Refused(Refusal::Unchecked) => {
                self.outliers.lock().doubt(peer, Doubt::Unchecked, now)
            }
            _ => {}
        }
    }

    /// The [placement](Self::placement), once it is known which peers are up.
    pub(super) async fn current_placement(
        &self,
        volume: VolumeId,
        block: Option<BlockRef>,
    ) -> Result<Placement, PoolError> {
        self.registered().await?;
        let ring = self.rings.current().ok_or(PoolError::UnknownRing { version: 0 })?;
        let layout = self.rings.volume(volume, |it| layout(it, block, &ring))?;
        self.wait_for_health(&members(&ring, &layout)).await;
        self.placement(volume, block)
    }

    /// A placement on the healthy members of the current ring that accept new blocks: those of the log, or this `block`.
    pub(super) fn placement(
        &self,
        volume: VolumeId,
        block: Option<BlockRef>,
    ) -> Result<Placement, PoolError> {
        let ring = self.rings.current().ok_or(PoolError::UnknownRing { version: 0 })?;
        let of_volume = |it: &Volume| (layout(it, block, &ring), it.has_own_layout());
        let (layout, is_own) = self.rings.volume(volume, of_volume)?;
        let domains = ring.domains();
        let needed = layout.copies as usize;
        let now = Instant::now();
        let is_unchecked = |peer| self.outliers.lock().is_doubted(peer, Doubt::Unchecked, now);
        let mut healthy = ring.ring().present_in(&layout);
        healthy.retain(|peer| self.peers.is_up(*peer) && !is_unchecked(*peer));
        let avoided = self.outliers.lock().avoided();
        let out = avoided.iter().filter(|(_, avoidance)| *avoidance == Avoidance::Out);
        drop_while_enough(&mut healthy, out.map(|it| it.0), |rest| domains.suffice(rest, needed));
        let was_full = |peer| self.outliers.lock().is_doubted(peer, Doubt::Full, now);
        let usage =
            |peer| if was_full(peer) { Some(Usage::NO_SPACE) } else { self.peers.usage(peer) };
        let healthy: Vec<_> = healthy.into_iter().map(|peer| (peer, usage(peer))).collect();
        // A slow peer is better than a full one.
        let mut accepted = peers_with_room(domains, needed, &healthy);
        let may_lose_copies = self.view.read().healing.slow_peers != Some(SlowPeers::Wait);
        let spread = domains.spread(&accepted, needed);
        drop_while_enough(&mut accepted, avoided.iter().map(|it| it.0), |rest| {
            domains.spread(rest, needed) == spread
                || (may_lose_copies && domains.are_redundant(rest, needed))
        });
        // Volumes with more copies need the room of the others too.
        let has_room = |peer: &PeerId| usage(*peer).is_none_or(|it| !it.is_nearly_full());
        drop_while_enough(&mut accepted, ring.ring().shunned(&layout), |rest| {
            !rest.is_empty() && rest.iter().all(has_room)
        });
        if accepted.is_empty() {
            return Err(PoolError::TooFewPeers { found: 0, needed });
        }
        let mut excluded = members(&ring, &layout);
        excluded.retain(|peer| !accepted.contains(peer));
        let is_own = is_own || layout.needs_new_client();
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
        // A connection records the usage from each status. A peer that does not answer is marked as down.
        join_all(peers.into_iter().map(|peer| self.peers.request(peer, Request::Status))).await;
        Ok(())
    }

    /// The host of the nearest member, if that is on this machine.
    pub(super) async fn own_host(&self) -> Result<Option<String>, PoolError> {
        self.registered().await?;
        let Some(ring) = self.rings.current() else { return Ok(None) };
        self.wait_for_health(&ring.ring().present()).await;
        let near = ring.ring().members.iter().filter(|it| self.peers.is_on_this_host(it.peer));
        Ok(near.min_by_key(|it| self.distance(it.peer)).map(|it| it.host().to_owned()))
    }

    /// How safe the blocks of a volume are under a placement.
    pub(super) async fn protection(
        &self,
        volume: VolumeId,
        placement: Placement,
    ) -> Result<Protection, PoolError> {
        let ring = self.rings.version(RingVersion(placement.ring)).await?;
        let layout = self.rings.layout(&ring, volume, placement.layout)?;
        // Use the domains of the whole ring: a class that has shrunk to one host must not make that host enough.
        let domains = ring.domains();
        let copies = layout.copies as usize;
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
        let copies = layout.copies as usize;
        let mut space = space(ring.domains(), copies, &live);
        if self.rings.is_reserve_lent() {
            space.free = free_with_loan(ring.domains(), copies, &live);
        }
        space
    }
}

fn layout(volume: &Volume, block: Option<BlockRef>, ring: &Placer) -> Layout {
    let ring = ring.ring();
    block.map_or_else(|| volume.layout(ring), |block| volume.layout_of(&block, ring))
}

fn members(ring: &Placer, layout: &Layout) -> Vec<PeerId> {
    ring.ring().members.iter().filter(|it| it.suits(layout)).map(|it| it.peer).collect()
}
