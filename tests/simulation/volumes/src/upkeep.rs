//! A second program that maintains a volume, as `torusctl` does for a snapshot or when a peer is drained. It opens the
//! volume as soon as nobody has its lock. So its client has closed it, or is dead, frozen or cut off.

use std::sync::Arc;

use tokio::time::{sleep, timeout};
use torus_simulation::Chance;

use super::cluster::{Cluster, Tracked};

/// Maintains the volume again and again until this is dropped.
pub(crate) async fn maintain(cluster: Arc<Cluster>, volume: Tracked) {
    let trace = &cluster.context.trace;
    let chance = Chance::new(cluster.context.seed, &format!("upkeep of {}", volume.name));
    loop {
        sleep(chance.millis(100..10_000)).await;
        let is_free = cluster.present(&volume).await.is_some_and(|it| it.lock.is_none());
        if !is_free {
            continue;
        }
        volume.history.maintaining();
        let client = cluster.maintainer(volume.host + 1);
        let work = async {
            let Ok(open) = cluster.open(&client, &volume).await else { return };
            trace.sometimes("a second program opened a volume");
            sleep(chance.millis(0..3000)).await;
            // Its client may have taken the volume back.
            match chance.within(0..4) {
                0 => drop(open.flatten().await),
                1 => drop(open.checkpoint().await),
                _ => {}
            }
            drop(open.close().await);
        };
        // Sometimes it is killed.
        let is_done = timeout(chance.millis(100..60_000), work).await.is_ok();
        trace.note("maintained", &[client.process.number, is_done.into()]);
        client.kill();
    }
}
