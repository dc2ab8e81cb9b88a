//! A peer that compacts a volume and sweeps it while it is closed, whatever its clients do meanwhile.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use torus_metadata::Command;
use torus_simulation::Chance;
use torus_volume::{Aging, Compactor, Surveys, sweep_closed};

use super::cluster::{Cluster, Tracked};

/// Limits under which tiny volumes have patches, forwardings and ranges to put in order.
pub(crate) fn draw_aging(seed: u64) -> Aging {
    let chance = Chance::new(seed, "aging");
    if chance.percent(25) {
        return Aging::default();
    }
    Aging {
        patched_from_bytes: *chance.pick(&[0, 0, 1 << 20]),
        data_per_leaf_byte: *chance.pick(&[8, 200, 100_000]),
        compacted_blocks_min: 1,
        adopted_runs_max: *chance.pick(&[1, 1, 4, 1024]),
        adoption_pause: Duration::from_millis(*chance.pick(&[0, 30, 1000, 5000])),
        quiet_time: Duration::from_millis(*chance.pick(&[2, 50, 30_000])),
        scatter: 0,
        point_bytes: *chance.pick(&[256 << 10, 1 << 20, 1 << 30]),
    }
}

/// Works until this is dropped.
pub(crate) async fn look_after(cluster: Arc<Cluster>, volume: Tracked) {
    let trace = &cluster.context.trace;
    let chance = Chance::new(cluster.context.seed, &format!("compaction of {}", volume.name));
    loop {
        sleep(chance.millis(50..2000)).await;
        let Some(present) = cluster.present(&volume).await else { continue };
        let peer = cluster.maintainer(volume.host + 1);
        let work = async {
            // What it knows is a little outdated.
            sleep(chance.millis(100..400)).await;
            let _followed = peer.services.view.follow(present.id).await.ok()?;
            if present.lock.is_none()
                && !present.is_clean
                && sweep_closed(&peer.services, &present, &peer.options).await.ok()?
            {
                let version = present.content_version();
                peer.execute(Command::MarkSwept { volume: present.id, version }).await.ok()?;
                trace.sometimes("a peer swept a closed volume");
            }
            let mut compactor =
                Compactor::begin(&peer.services, &present, &peer.options, &mut Surveys::default())
                    .await
                    .ok()??;
            while compactor.step().await.ok()?.is_none() {
                sleep(chance.millis(0..600)).await;
            }
            trace.sometimes("blocks were compacted");
            Some(())
        };
        // Sometimes it is killed.
        let _ = timeout(chance.millis(100..30_000), work).await;
    }
}

/// Gives up the compaction of a peer that was killed, as the next one does.
pub(crate) async fn abandon(cluster: &Cluster, volume: &Tracked) {
    if let Some(present) = cluster.present(volume).await
        && let Some(id) = present.compaction.running
    {
        let end = Command::EndCompaction { volume: present.id, id, forwarding: None };
        // A late command of that peer may have ended it.
        let _ = cluster.execute(end).await;
    }
}
