//! Keeps a session with the metadata service as long as a peer serves its blocks. So the whole
//! cluster knows which peers are present, regardless of who can connect to them.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join3};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use torus_blockstore::PeerId;
use torus_metadata_core::{
    Applied, Command, Error as MetadataError, MetadataService, Outcome, Refusal, Report, SessionId,
};

use crate::condition::Attempt;
use crate::disk::watch;
use crate::intent_log::tend_log;
use crate::rebalance::scrub_progress;
use crate::stamp::{Stamper, restore_fences};
use crate::{Refusal as PeerRefusal, StoreService};

/// A peer that is silent for this long counts as absent.
const TTL: Duration = Duration::from_secs(5);
/// The pause between attempts to open a session.
const RETRY: Duration = Duration::from_secs(1);

/// The session of a peer. It expires after this is dropped, or after the store has failed, and while its
/// disk is stalled.
pub struct PeerSession {
    _task: AbortOnDropHandle<()>,
}

impl PeerSession {
    /// Keeps a session of `peer`, which must be registered. Must be called on a tokio runtime.
    pub fn start(
        peer: PeerId,
        service: Arc<StoreService>,
        metadata: Arc<dyn MetadataService>,
    ) -> Self {
        let watched = Arc::clone(&service);
        Self::start_over(peer, service, metadata, move |attempt| {
            let service = Arc::clone(&watched);
            let attempting = spawn_blocking(move || service.attempt(attempt));
            // It can only fail at shutdown.
            async { attempting.await.unwrap_or(Err(PeerRefusal::ShuttingDown)) }.boxed()
        })
    }

    /// Like [`start`](Self::start), for simulated disks. `attempt` must call [`StoreService::attempt`].
    pub fn start_over(
        peer: PeerId,
        service: Arc<StoreService>,
        metadata: Arc<dyn MetadataService>,
        attempt: impl Fn(Attempt) -> BoxFuture<'static, Result<(), PeerRefusal>> + Send + Sync + 'static,
    ) -> Self {
        let task = tokio::spawn(async move {
            let all = join3(
                watch(&service, &attempt),
                attend(peer, &service, &*metadata, &attempt),
                tend_log(&service, &*metadata, &attempt),
            );
            service.failed().run_until_cancelled(all).await;
        });
        Self { _task: AbortOnDropHandle::new(task) }
    }
}

/// Keeps the peer's session open. Returns when the peer was removed from the cluster.
async fn attend(
    peer: PeerId,
    service: &StoreService,
    metadata: &dyn MetadataService,
    attempt: &(dyn Fn(Attempt) -> BoxFuture<'static, Result<(), PeerRefusal>> + Sync),
) {
    let ttl_ms = u32::try_from(TTL.as_millis()).unwrap_or(u32::MAX);
    restore_fences(service, metadata, attempt).await;
    loop {
        service.usability().wait_until(false).await;
        match metadata.execute(Command::OpenPeerSession { peer, ttl_ms }).await {
            Ok(Applied { outcome: Outcome::Session(session), .. }) => {
                let stamper = Stamper { session, service, metadata, attempt };
                tokio::select! {
                    biased;
                    () = keep(session, peer, service, metadata) => {
                        tracing::info!("the session of this peer has expired; opening a new one");
                    }
                    () = service.stalled() => {}
                    () = stamper.run() => {}
                }
                continue;
            }
            Err(MetadataError::Refused(Refusal::NoSuchPeer)) => {
                tracing::info!("this peer was removed from the cluster");
                return;
            }
            // A new cluster gets its level only when all members answer. Before that it has no stamps to check.
            Err(MetadataError::Refused(Refusal::Level { .. })) => {
                service.stamp_state.set_checked(true)
            }
            // Usually the metadata service has no majority.
            other => tracing::debug!(?other, "cannot open a session for this peer"),
        }
        sleep(RETRY).await;
    }
}

/// Renews a session until it has ended.
async fn keep(
    session: SessionId,
    peer: PeerId,
    service: &StoreService,
    metadata: &dyn MetadataService,
) {
    loop {
        sleep(TTL / 4).await;
        let report = Report::Scrub(peer, scrub_progress(service));
        match metadata.renew(Some(session), Some(report)).await {
            Ok(()) => {}
            Err(MetadataError::Refused(_)) => return,
            Err(error) => tracing::debug!(%error, "cannot renew the session of this peer"),
        }
    }
}
