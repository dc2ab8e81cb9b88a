//! Notices that the store has gone back in time, as it does when its host is restored from a snapshot.
//!
//! The store has a *stamp*. After it has made a promise to a writer (a flush, a seal or a fence), the stamp is raised: first on
//! the disk, then in the metadata. So a store that never went back has at least the stamp that the metadata knows, and one
//! that has forgotten a promise has a lower one, unless its daemon ended before the metadata had the next stamp.
//!
//! Each session begins with this comparison. The metadata draws the consequences for recoveries and writers. The peer
//! restores its fences, and has the blocks swept that had been deleted. It takes the higher stamp last, so all this is
//! repeated if it is interrupted.

use std::fmt::Display;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};
use torus_base::until_ok;
use torus_blockstore::Epoch;
use torus_metadata_core::{
    Command, Error, FeatureLevel, MetadataService, Outcome, Queries, Refusal as MetadataRefusal,
    SessionId,
};

use crate::{Attempt, Refusal, StoreService};

/// The time between two stamps of a busy store. Each stamp costs a commit.
const INTERVAL: Duration = Duration::from_secs(10);
/// The number of stamps that may follow a quiet time with only the [`PAUSE`] between them.
const BURST: u32 = 8;
/// The least time between two stamps, or two attempts.
const PAUSE: Duration = Duration::from_millis(500);

/// Keeps the stamp of a store during one session.
pub(crate) struct Stamper<'a> {
    pub(crate) session: SessionId,
    pub(crate) service: &'a StoreService,
    pub(crate) metadata: &'a dyn MetadataService,
    pub(crate) attempt: &'a (dyn Fn(Attempt) -> BoxFuture<'static, Result<(), Refusal>> + Sync),
}

impl Stamper<'_> {
    /// Checks the store, and then raises its stamp whenever that is due. Returns when the store needs another check.
    pub(crate) async fn run(&self) {
        let stamp_state = &self.service.stamp_state;
        let mut stamp = stamp_state.stamp.load(Ordering::Acquire);
        let known = persist(|| self.record(stamp)).await;
        if known > stamp {
            self.catch_up().await;
            stamp = known;
        }
        stamp_state.set_checked(true);
        // A token bucket: the time at which the stamps so far would have been made without bursts.
        let mut paid_until = Instant::now();
        // The first stamp covers promises that the last session has left without one.
        loop {
            stamp += 1;
            // The store service logs each error.
            until_ok(INTERVAL, || (self.attempt)(Attempt::Stamp(stamp)), drop).await;
            stamp_state.stamp.store(stamp, Ordering::Release);
            if persist(|| self.record(stamp)).await > stamp {
                // The process was restored from a snapshot together with its store, and its session has survived.
                return stamp_state.set_checked(false);
            }
            paid_until = paid_until.max(Instant::now()) + INTERVAL;
            let debt = paid_until.saturating_duration_since(Instant::now());
            sleep(debt.saturating_sub(INTERVAL * BURST).max(PAUSE)).await;
            stamp_state.promised.notified().await;
        }
    }

    /// Records a stamp. Returns the highest that the metadata knows: 0 while some members have an older version.
    async fn record(&self, stamp: u64) -> Result<u64, Error> {
        if self.metadata.level().await? < FeatureLevel::STAMPS {
            return Ok(0);
        }
        match self.metadata.execute(Command::RecordStamp(self.session, stamp)).await?.outcome {
            Outcome::Stamp(known) => Ok(known),
            _ => Err(Error::Protocol { what: "the answer to RecordStamp is not a stamp" }),
        }
    }

    async fn catch_up(&self) {
        tracing::warn!(
            "the store has gone back in time, as if its disk was restored from an older copy; \
             recoveries do not rely on this peer until it has caught up"
        );
        self.service.stamp_state.set_checked(false);
        let mut volumes = persist(|| self.metadata.volumes()).await.volumes;
        volumes.retain(|_, volume| volume.epoch > Epoch(0));
        for volume in volumes.values() {
            persist(|| (self.attempt)(Attempt::Fence(volume.id, volume.epoch))).await;
        }
        self.service.stamp_state.set_checked(true);
        for &volume in volumes.keys() {
            persist(|| async move {
                match self.metadata.execute(Command::MarkUnswept(volume)).await {
                    Ok(_) | Err(Error::Refused(MetadataRefusal::NoSuchVolumeId { .. })) => Ok(()),
                    Err(error) => Err(error),
                }
            })
            .await;
        }
    }
}

/// Restores lost fences from the epochs in the metadata. No writer has a later epoch, so every writer that was fenced
/// stays fenced. Nothing else was lost, so recoveries can rely on the store afterwards.
pub(crate) async fn restore_fences(
    service: &StoreService,
    metadata: &dyn MetadataService,
    attempt: &(dyn Fn(Attempt) -> BoxFuture<'static, Result<(), Refusal>> + Sync),
) {
    if service.fences.is_complete() {
        return;
    }
    for volume in persist(|| metadata.volumes()).await.volumes.values() {
        service.fences.learn(volume.id, volume.epoch);
    }
    // The store service logs each error.
    until_ok(INTERVAL, || attempt(Attempt::StoreFences), drop).await;
    tracing::info!("the fences were restored from the metadata");
}

/// Repeats a step until it succeeds. Other code reports a failing disk and unavailable metadata.
async fn persist<T, E: Display, F: Future<Output = Result<T, E>>>(step: impl FnMut() -> F) -> T {
    until_ok(PAUSE, step, |error| tracing::debug!(%error, "cannot keep the stamp of the store"))
        .await
}

#[cfg(test)]
mod tests;
