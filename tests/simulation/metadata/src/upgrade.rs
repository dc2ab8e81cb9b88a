//! A rolling upgrade that pauses and goes back: each process has the old feature level or the new one.
//!
//! One member stays old until the faults are over. It fails if an entry of a later level gets into the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{sleep, timeout};
use torus_blockstore::VolumeId;
use torus_metadata::{AdminClient, Command, FeatureLevel, MetadataService};
use torus_simulation::Chance;

use crate::swarm::Swarm;
use crate::world::World;

/// Shorter than most leaders take to commit their first entry.
const OFFER_INTERVAL: Duration = Duration::from_millis(10);

/// The versions of the members.
pub(crate) struct Upgrade {
    rng: Chance,
    /// The member that is upgraded last.
    last: usize,
    is_old: Vec<AtomicBool>,
}

impl Upgrade {
    pub(crate) fn new(seed: u64, swarm: &Swarm) -> Self {
        let rng = Chance::new(seed, "versions");
        let last = usize::try_from(rng.within(0..swarm.members as u64)).unwrap_or(0);
        Self { rng, last, is_old: (0..swarm.members).map(|_| AtomicBool::new(false)).collect() }
    }

    /// The level of a process that starts now.
    pub(crate) fn start(&self, world: &World, member: usize) -> FeatureLevel {
        let stays = || !world.is_formed() || member == self.last || self.rng.percent(20);
        let old = world.swarm.upgrades_from.filter(|_| !world.faults_are_over() && stays());
        self.is_old[member].store(old.is_some(), Ordering::Relaxed);
        if old.is_none() && self.is_old(self.last) {
            world.trace.sometimes("members had different feature levels");
        }
        old.unwrap_or(FeatureLevel::OWN)
    }

    pub(crate) fn is_old(&self, member: usize) -> bool {
        self.is_old[member].load(Ordering::Relaxed)
    }
}

/// Keeps sending an upgraded member a command that the old ones do not know, so that one arrives right after each election.
pub(crate) async fn offer_new_commands(world: Arc<World>, member: Arc<dyn MetadataService>) {
    let Some(old) = world.swarm.upgrades_from else { return };
    let command = Command::MarkUnswept(VolumeId::new(1 << 20).expect("an unused ID"));
    assert!(command.level() > old, "the old members know this command");
    while !world.faults_are_over() {
        let _refused = timeout(OFFER_INTERVAL, member.execute(command.clone())).await;
        sleep(OFFER_INTERVAL).await;
    }
}

/// Waits until the cluster has the level of its members.
pub(crate) async fn finished(admin: &AdminClient) {
    while !admin.status().await.is_ok_and(|status| status.level == FeatureLevel::OWN) {
        sleep(Duration::from_millis(250)).await;
    }
}
