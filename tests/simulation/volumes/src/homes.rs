//! An operator who changes the homes of volumes, and a peer that lets them follow without delay.

use std::sync::Arc;

use tokio::time::sleep;
use torus_metadata::{Command, HomePolicy, Queries, RingVersion, Volume, VolumeSetting};
use torus_simulation::Chance;

use super::cluster::Cluster;

/// Works until this is dropped.
pub(crate) async fn change(cluster: Arc<Cluster>) {
    let (chance, trace) =
        (Chance::new(cluster.context.seed, "operator of homes"), &cluster.context.trace);
    loop {
        sleep(chance.millis(0..cluster.context.swarm.unsafe_ms / 4)).await;
        for name in cluster.volumes().await.into_keys() {
            let host = cluster.peer(*chance.pick(&cluster.left())).host().to_owned();
            let Ok(Some(ring)) = cluster.metadata.service.ring(None).await else { continue };
            let Some(volume) = cluster.volumes().await.remove(&name) else { continue };
            let command = if volume.follows_client() && chance.percent(80) {
                Command::MoveHomes(
                    ring.version,
                    [(volume.id, chance.percent(80).then_some(host))].into(),
                )
            } else {
                let all = [HomePolicy::None, HomePolicy::Follow, HomePolicy::Host(host)];
                let settings = vec![VolumeSetting::Home(chance.pick(&all).clone())];
                Command::ChangeVolume { volume: volume.id, settings }
            };
            // It may have been deleted since, or the host has no suitable disk.
            if cluster.execute(command).await.is_ok() {
                trace.sometimes("the home of a volume was changed");
                check_ring(&cluster, &volume, ring.version).await;
            }
        }
    }
}

/// Under one version of the ring, a volume with blocks has one home. Otherwise two peers could drop their copies for each other,
/// which is too rare to wait for.
async fn check_ring(cluster: &Cluster, before: &Volume, version: RingVersion) {
    let now = cluster.volumes().await.into_values().find(|it| it.id == before.id);
    let has_moved = now.is_some_and(|it| it.home_host() != before.home_host());
    let ring = cluster.metadata.service.ring(None).await.ok().flatten();
    if has_moved && !before.awaits_first_home() && ring.is_some_and(|it| it.version == version) {
        cluster.context.trace.violation(format!("{} has two homes in ring {version}", before.name));
    }
}

/// Takes the home from single copies. They would wait for a host that has left the ring, or that later checks remove.
pub(crate) async fn settle(cluster: &Cluster) -> Result<(), String> {
    let swarm = &cluster.context.swarm;
    for volume in
        cluster.volumes().await.into_values().filter(|_| swarm.homes && swarm.fewest_copies() == 1)
    {
        let settings = vec![VolumeSetting::Home(HomePolicy::None)];
        let changed = cluster.execute(Command::ChangeVolume { volume: volume.id, settings }).await;
        changed.map_err(|error| format!("a home cannot be removed: {error}"))?;
    }
    Ok(())
}
