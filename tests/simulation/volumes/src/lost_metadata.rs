//! The metadata is restored from a backup that is older than the last compactions. No data is lost: the peers find the
//! forwardings again, and no sweep deletes them before that.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use torus_simulation::Chance;
use torus_volume::{recover_forwardings, sweep_closed};

use super::cluster::{Cluster, Tracked};
use super::node::End;
use super::{chain, check, compaction, snapshots};

/// Time limit for the search without faults.
const SEARCH_LIMIT: Duration = Duration::from_secs(300);

/// The volumes must be closed.
pub(crate) async fn check_restore(cluster: &Arc<Cluster>) -> Result<(), String> {
    let chance = Chance::new(cluster.context.seed, "restore of the metadata");
    let nodes = || cluster.left().into_iter().map(|at| &cluster.nodes[at]);
    // The search does not end while a peer is silent.
    if chance.percent(60) || nodes().any(|node| node.incarnation().is_none()) {
        return Ok(());
    }
    let mut volumes = Vec::new();
    for volume in cluster.tracked() {
        if cluster.present(&volume).await.is_some() {
            volumes.push(volume);
        }
    }
    let backup = cluster.metadata.service.state();
    for volume in &volumes {
        let work = compaction::look_after(Arc::clone(cluster), volume.clone());
        // It may be killed at any point.
        let _ = timeout(chance.millis(500..15_000), work).await;
    }
    cluster.kill_clients();
    nodes().for_each(|node| node.stop(End::Kill));
    // What was on its way to the lost group cannot reach the new one.
    sleep(Duration::from_secs(1)).await;
    cluster.metadata.restore(backup);
    nodes().for_each(|node| _ = node.start(&cluster.nodes));
    for volume in &volumes {
        timeout(SEARCH_LIMIT, search(cluster, volume))
            .await
            .unwrap_or_else(|_| Err("it does not end".to_owned()))
            .map_err(|what| format!("{}: the search for forwardings: {what}", volume.name))?;
    }
    for volume in &volumes {
        snapshots::check_all(cluster, volume).await?;
        check::check_volume(cluster, volume).await?;
        check::check_space(cluster, volume).await?;
    }
    Ok(())
}

/// Sweeps the volume, as its writer may at any time, and searches until nothing is missing.
async fn search(cluster: &Arc<Cluster>, volume: &Tracked) -> Result<(), String> {
    let peer = cluster.maintainer(volume.host + 1);
    let mut known = None;
    loop {
        sleep(Duration::from_secs(5)).await;
        let present = cluster.present(volume).await.ok_or("the volume is gone")?;
        let forwardings = present.compaction.forwardings.len();
        if *known.get_or_insert(forwardings) < forwardings {
            cluster.context.trace.sometimes("a lost forwarding was found");
        }
        if present.compaction.lost_after.is_none() {
            return Ok(());
        }
        let _followed = peer.services.view.follow(present.id).await.map_err(|it| chain(&it))?;
        sweep_closed(&peer.services, &present, &peer.options).await.map_err(|it| chain(&it))?;
        recover_forwardings(&peer.services, &present, &peer.options)
            .await
            .map_err(|it| chain(&it))?;
    }
}
