//! Frees the space of volumes without a writer, such as that of their deleted snapshots. A writer does that for its own volume.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use torus_blockstore::{Epoch, VolumeId};
use torus_metadata::{Feed, SnapshotId, Volume};
use torus_volume::sweep_closed;

use crate::Agent;

/// How often the first peer looks for such volumes.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause before a sweep is repeated that has failed, or has missed a peer.
const RETRY: Duration = Duration::from_secs(60);
/// A volume that keeps changing, as a standby does, is swept for at most this part of the time.
const SHARE: u32 = 50;
/// A sweep that waits for peers must not hold up the others for ever.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(600);

/// It changes whenever blocks of a closed volume may have become unneeded.
type Version = (Epoch, SnapshotId, usize);

fn version(volume: &Volume) -> Version {
    (volume.epoch, volume.last_snapshot_id, volume.snapshots.len())
}

fn may_have_garbage(volume: &Volume) -> bool {
    !volume.is_clean
        && volume.lock.is_none()
        && volume.head.is_some()
        && matches!(volume.feed, None | Some(Feed::Standby))
}

/// Runs for ever. The metadata does not record a sweep, so the next first peer repeats them once.
pub(super) async fn run(agent: &Agent) {
    // The version that was swept completely, and when the next sweep may begin.
    let mut swept = BTreeMap::<VolumeId, (Option<Version>, Instant)>::new();
    loop {
        sleep(INTERVAL).await;
        if agent.present().1 != Some(0) {
            continue;
        }
        let due: Vec<Volume> = {
            let known = agent.host.view().read();
            let Some(all) = &known.all else { continue };
            swept.retain(|id, _| all.volumes.get(id).is_some_and(may_have_garbage));
            let is_due = |it: &&Volume| {
                swept.get(&it.id).is_none_or(|(done, next)| {
                    *done != Some(version(it)) && *next <= Instant::now()
                })
            };
            all.volumes.values().filter(|it| may_have_garbage(it)).filter(is_due).cloned().collect()
        };
        let Some(services) = due.first().map(|_| agent.services()) else { continue };
        for volume in due {
            let began = Instant::now();
            let result =
                timeout(SWEEP_TIMEOUT, sweep_closed(&services, &volume, &agent.options)).await;
            tracing::debug!(volume = volume.name, ?result, "swept a closed volume");
            let done = matches!(result, Ok(Ok(true))).then(|| version(&volume));
            let pause = (began.elapsed() * SHARE).min(SWEEP_TIMEOUT).max(if done.is_some() {
                INTERVAL
            } else {
                RETRY
            });
            swept.insert(volume.id, (done, Instant::now() + pause));
        }
    }
}
