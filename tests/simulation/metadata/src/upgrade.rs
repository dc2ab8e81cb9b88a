//! A rolling upgrade that pauses and goes back: each process has the old feature level or the new one.
//!
//! One member stays old until the faults are over. It cannot start again if an entry of a later level gets into the log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use torus_metadata::{AdminClient, FeatureLevel};
use torus_simulation::Chance;

use crate::swarm::Swarm;
use crate::world::World;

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

/// Waits until the cluster has the level of its members.
pub(crate) async fn finished(admin: &AdminClient) {
    while !admin.status().await.is_ok_and(|status| status.level == FeatureLevel::OWN) {
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}
