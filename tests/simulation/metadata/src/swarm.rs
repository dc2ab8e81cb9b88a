//! The configuration of a run, which depends on the seed: the size of the group, the workload and
//! the faults.

use std::time::Duration;

use torus_metadata::FeatureLevel;
use torus_simulation::Chance;

use crate::hosts::Layout;
use crate::single::SingleFault;

/// The configuration of one seed. The numbers for faults are weights; 0 disables a fault.
#[derive(Clone, Debug)]
pub(crate) struct Swarm {
    pub(crate) members: usize,
    pub(crate) layout: Layout,
    pub(crate) clients: usize,
    pub(crate) volumes: usize,
    pub(crate) snapshot_after: u64,
    pub(crate) keep_entries: u64,
    pub(crate) latency_ms: u64,
    /// How long faults are injected.
    pub(crate) fault_time: Duration,
    /// The longest pause of a client between two calls.
    pub(crate) pause_ms: u64,
    pub(crate) faults: Faults,
    /// How often, in percent, a member is killed right after it has voted.
    pub(crate) dies_after_vote: u64,
    /// Whether the leadership is transferred periodically.
    pub(crate) transfers: bool,
    /// Whether members are replaced by new ones.
    pub(crate) replaces: bool,
    /// Whether the disk of a member is restored from an older copy, unless members are replaced: both
    /// at once could lose the only two copies of an entry.
    pub(crate) restores: bool,
    /// The feature level that the members begin with, if they are upgraded.
    pub(crate) upgrades_from: Option<FeatureLevel>,
    /// Whether all hosts are restored from backups at the end.
    pub(crate) rolls_back: bool,
    /// A fault at the end that the service must survive alone.
    pub(crate) single_fault: Option<SingleFault>,
}

#[derive(Clone, Debug)]
pub(crate) struct Faults {
    pub(crate) crash: u64,
    pub(crate) crash_all: u64,
    pub(crate) crash_client: u64,
    pub(crate) cut_client: u64,
    pub(crate) cut_link: u64,
    pub(crate) partition: u64,
    pub(crate) one_way: u64,
    pub(crate) isolate: u64,
    pub(crate) delay: u64,
    pub(crate) slow_link: u64,
    pub(crate) slow_disk: u64,
    pub(crate) stalled_disk: u64,
    pub(crate) failed_sync: u64,
    pub(crate) full_disk: u64,
}

impl Swarm {
    pub(crate) fn draw(seed: u64) -> Self {
        let (mut swarm, rng) = (Self::draw_apart(seed), Chance::new(seed, "hosts"));
        if rng.percent(30) {
            swarm.layout = Layout::draw(&rng);
            swarm.members = swarm.layout.members();
            swarm.single_fault = Some(SingleFault::HostLoss);
        }
        // Both need the same members from beginning to end. Before level 9, no member knows its machine.
        let rng = Chance::new(seed, "accidents");
        if !swarm.replaces && swarm.single_fault != Some(SingleFault::HostLoss) && rng.percent(40) {
            swarm.upgrades_from = Some(FeatureLevel(*rng.pick(&[8, 8, 9])));
        }
        swarm.rolls_back = !swarm.replaces && rng.percent(70);
        swarm
    }

    /// The same if each member has a machine of its own.
    fn draw_apart(seed: u64) -> Self {
        let rng = Chance::new(seed, "swarm");
        let members = *rng.pick(&[3, 3, 3, 5, 5]);
        let weight = |most: u64| if rng.percent(65) { rng.within(1..most + 1) } else { 0 };
        let faults = Faults {
            crash: weight(6),
            crash_all: weight(1),
            crash_client: weight(2),
            cut_client: weight(3),
            cut_link: weight(3),
            partition: weight(4),
            one_way: weight(4),
            isolate: weight(4),
            delay: weight(4),
            slow_link: weight(3),
            slow_disk: weight(2),
            stalled_disk: weight(1),
            failed_sync: weight(1),
            full_disk: weight(2),
        };
        Self {
            members,
            layout: Layout::apart(members),
            clients: usize::try_from(rng.within(3..6)).unwrap_or(3),
            volumes: usize::try_from(rng.within(1..4)).unwrap_or(1),
            snapshot_after: *rng.pick(&[10, 25, 60, 100_000]),
            keep_entries: *rng.pick(&[1, 5, 20]),
            latency_ms: *rng.pick(&[5, 20, 60]),
            fault_time: rng.millis(15_000..35_000),
            pause_ms: *rng.pick(&[50, 150, 400]),
            faults,
            dies_after_vote: *rng.pick(&[0, 0, 15, 50]),
            transfers: rng.percent(40),
            replaces: rng.percent(40),
            single_fault: *rng.pick(&[
                None,
                Some(SingleFault::CutLink),
                Some(SingleFault::FullDisk),
            ]),
            restores: rng.percent(50),
            upgrades_from: None,
            rolls_back: false,
        }
    }
}
