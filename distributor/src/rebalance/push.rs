//! Gives another peer its copy of a local block.

use std::time::Duration;

use futures::FutureExt;
use futures::future::{OptionFuture, join};
use tokio::time::{Instant, sleep};
use torus_blockstore::{BlockRef, PeerId, Seal};
use torus_metadata_core::Healing;

use super::context::Context;
use super::plan::Step;
use crate::service::REPAIR_EPOCH;
use crate::{PeerError, Peers, Refusal, Request, Response, Usage};

/// How long a peer gets no pieces after its disk has refused one, perhaps because their table cannot grow.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(60);

/// A cold move counts as at least this long, so that a fast disk does not fill the link of active clients.
const COOLING_STEP_MIN: Duration = Duration::from_millis(1);

/// How urgently a copy is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The block is safe, and has only become cold. Like `CanWait`, but the move yields to clients even more.
    Cooling,
    /// The move skips nearly full peers, to leave their space to the writers: the blocks of a dead disk go to the other
    /// disks of its host, and when those are full, so is the cluster. Nor must cold data fill its class.
    CanWait,
    Normal,
    /// Pieces replace copies on peers that are nearly full, so they may use a part of the reserve.
    FreesSpace,
    /// One more failure loses the block, so the move does not yield to clients.
    LastCopy,
}

impl Urgency {
    /// Whether the move is made in a pass that has time for cold data until `cooling_ends`.
    pub(super) fn is_due(self, cooling_ends: Instant) -> bool {
        self != Self::Cooling || Instant::now() < cooling_ends
    }

    /// Whether a peer with this usage gets a part that it does not have.
    pub(super) fn fits(self, usage: Option<Usage>) -> bool {
        !usage.is_some_and(|usage| match self {
            Self::Cooling | Self::CanWait => usage.is_nearly_full(),
            Self::Normal | Self::LastCopy => usage.is_full(),
            Self::FreesSpace => usage.is_exhausted(),
        })
    }
}

/// Executes a step. Returns whether it succeeded.
pub(super) async fn move_one(
    context: Context,
    block: BlockRef,
    seal: Seal,
    step: Step,
    urgency: Urgency,
) -> bool {
    let block_size = context.service.usage().geometry.block_size;
    let read = |peer| read_copy(&context, block, seal, peer);
    let bytes = seal.length.into();
    match step {
        Step::Push(peer) if !urgency.fits(context.peers.usage(peer)) => {
            tracing::debug!(%block, %peer, "cannot push a block to a full peer");
            false
        }
        Step::Push(peer) => {
            let fits = still_fits(&*context.peers, peer, urgency, block_size);
            paced(&context, bytes, urgency, async { fits.await.then(|| read(peer))?.await }).await
        }
        Step::Settle(peer) => {
            let seal_request = Request::Seal { block, epoch: REPAIR_EPOCH, seal };
            // The peer already has a copy, so it needs no additional space.
            context.peers.request(peer, seal_request).await.is_ok()
                || paced(&context, bytes, urgency, read(peer)).await
        }
    }
}

/// Whether a peer has room for a move now. The peer itself only protects its reserve, and its last report lacks what
/// others have sent since. So moves that can wait ask again, and only those in flight can exceed their limit.
pub(super) async fn still_fits(
    peers: &dyn Peers,
    peer: PeerId,
    urgency: Urgency,
    block_size: u32,
) -> bool {
    if !matches!(urgency, Urgency::Cooling | Urgency::CanWait) {
        return true;
    }
    match peers.request(peer, Request::Status).await {
        Ok(Response::Status(status)) => urgency.fits(Some(Usage::of(&status, block_size))),
        _ => false,
    }
}

/// Sends `bytes` within the user's rate limits, and yields to clients. `prepare` does the local
/// work, and returns the future that delivers the data.
pub(super) async fn paced<Delivery: Future<Output = bool>>(
    context: &Context,
    bytes: u64,
    urgency: Urgency,
    prepare: impl Future<Output = Option<Delivery>>,
) -> bool {
    // The limit may be raised while all moves are waiting for it.
    let is_limited = || {
        let rate = context.view.read().healing.rebuild_rate;
        context.rate.set(rate.unwrap_or(0));
        rate.is_some()
    };
    if is_limited() {
        context.rate.admit(bytes, is_limited).await;
    }
    let Healing { rebuild_rate_min, .. } = context.view.read().healing;
    let micros = rebuild_rate_min.and_then(|rate| (bytes * 1_000_000).checked_div(rate));
    let period = micros.map_or(Duration::MAX, Duration::from_micros);
    let load = &context.service.client_load;
    let deliver = |delivery| OptionFuture::from(delivery).map(|is_stored| is_stored == Some(true));
    match urgency {
        Urgency::LastCopy => prepare.then(deliver).await,
        // The delivery is not paced: no client of this peer waits while another peer's slow disk syncs.
        Urgency::Cooling => {
            let step = async { join(prepare, sleep(COOLING_STEP_MIN)).await.0 };
            context.cooling_pacer.run_within(period, || load.activity(), step).then(deliver).await
        }
        _ => context.pacer.run_within(period, || load.hold_ups(), prepare.then(deliver)).await,
    }
}

/// Reads the local copy, and returns the future that delivers it to `peer`.
async fn read_copy(
    context: &Context,
    block: BlockRef,
    seal: Seal,
    peer: PeerId,
) -> Option<impl Future<Output = bool>> {
    // If the local copy is corrupt, it must be repaired first.
    let Some(data) = context.fetch(context.this_peer, block, seal).await else {
        drop(context.peers.request(context.this_peer, Request::Suspect { block }).await);
        return None;
    };
    let put = Request::Put { block, epoch: REPAIR_EPOCH, data };
    Some(deliver(context, block, peer, seal.length.into(), put))
}

/// Sends the request that stores a copy or a piece of `bytes`. Returns whether nothing is left to do for it.
pub(super) async fn deliver(
    context: &Context,
    block: BlockRef,
    peer: PeerId,
    bytes: u64,
    put: Request,
) -> bool {
    match context.peers.request(peer, put).await {
        Ok(_) => {
            let mut progress = context.service.progress();
            progress.blocks_moved += 1;
            progress.bytes_moved += bytes;
            true
        }
        Err(PeerError::Refused(Refusal::Deleted)) => {
            // This peer missed the deletion while it was down. If a crash undid the drop after the
            // writer has seen that the block is gone, nobody would delete it again.
            let dropped = context.run_blocking(move |service| {
                let dropped = service.drop_deleted(block)?;
                service.sync().map(|()| dropped)
            });
            let dropped = dropped.await;
            tracing::info!(%block, %peer, "dropping a block that was deleted on another peer");
            matches!(dropped, Some(Ok(_)))
        }
        Err(error) => {
            tracing::info!(%block, %peer, %error, "cannot push a block");
            if block.piece().is_some() && error == Refusal::Disk.into() {
                context.refusing.lock().insert(peer, Instant::now() + REFUSAL_BACKOFF);
            }
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::BlockStore;

    use super::*;
    use crate::TcpPeers;
    use crate::testing::{BLOCK_SIZE, CLUSTER, Cluster, block, eventually, peer};

    #[tokio::test]
    async fn a_move_that_can_wait_sees_what_others_have_just_sent() {
        // Two of eight blocks are the reserve, so four make it nearly full.
        let cluster = Cluster::with_capacity(1, 1, 1, 8).await;
        let peers = TcpPeers::start(CLUSTER, BLOCK_SIZE, None, cluster.view.peers());
        eventually("the peer is up", || peers.is_up(peer(1))).await;
        for index in 0..4 {
            assert!(still_fits(&peers, peer(1), Urgency::Cooling, BLOCK_SIZE).await);
            cluster.nodes[0].store.put(block(index), b"x").unwrap();
        }
        for (urgency, fits) in
            [(Urgency::Cooling, false), (Urgency::CanWait, false), (Urgency::Normal, true)]
        {
            assert_eq!(still_fits(&peers, peer(1), urgency, BLOCK_SIZE).await, fits);
        }
    }
}
