//! The settings of one run, drawn from its seed: size, speed, and kinds of faults.
//!
//! Each kind of fault is enabled or disabled per seed (swarm testing), because some bugs only
//! appear without certain other faults. Rates are per million.

use std::ops::Range;

use torus_simulation::Chance;
use torus_volume::Aging;

use super::compaction::draw_aging;
use super::history::Histories;
use super::hosts::Layout;

/// These seeds have erasure codes, unless their other settings rule that out.
pub(crate) const CODED_SEEDS: Range<u64> = 1_000_000_000..2_000_000_000;
/// These seeds have histories, unless they only fill the cluster.
const HISTORY_SEEDS: Range<u64> = 2_000_000_000..3_000_000_000;
/// These seeds have 100 peers on 25 hosts, and six volumes.
const LARGE_SEEDS: Range<u64> = 3_000_000_000..4_000_000_000;

/// The settings of one run.
#[derive(Clone, Debug)]
pub(crate) struct Swarm {
    pub(crate) nodes: u64,
    pub(crate) layout: Layout,
    pub(crate) replication: u32,
    pub(crate) volumes: u64,
    /// Size of each volume in 4 KiB pages.
    pub(crate) pages: u64,
    /// Simulated time with faults.
    pub(crate) unsafe_ms: u64,
    /// Mean time between two faults.
    pub(crate) pace_ms: u64,
    /// Delay of a message.
    pub(crate) delay_ms: Range<u64>,
    /// Rate of lost messages, which break their connection.
    pub(crate) loss: u64,
    /// Rate of messages with a much longer delay.
    pub(crate) lag: u64,
    /// Rate of metadata answers that are lost after the command took effect.
    pub(crate) meta_loss: u64,
    /// Rate of commands that arrive long after their sender timed out.
    pub(crate) meta_late: u64,
    pub(crate) partitions: bool,
    pub(crate) node_crashes: bool,
    pub(crate) node_kills: bool,
    pub(crate) power_loss: bool,
    pub(crate) client_crashes: bool,
    pub(crate) takeovers: bool,
    pub(crate) pauses: bool,
    pub(crate) meta_outages: bool,
    pub(crate) slow_disks: bool,
    pub(crate) hung_disks: bool,
    pub(crate) failed_syncs: bool,
    pub(crate) failed_reads: bool,
    pub(crate) lost_sectors: bool,
    pub(crate) rot: bool,
    pub(crate) damaged_ends: bool,
    pub(crate) misdirected: bool,
    pub(crate) lost_writes: bool,
    /// A host returns with an earlier state of its disks.
    pub(crate) pasts: bool,
    /// One node is small.
    pub(crate) full: bool,
    /// All nodes are small, and the run only [fills](super::full) them.
    pub(crate) is_crammed: bool,
    /// Blocks of each node, if it has no room to spare.
    pub(crate) capacities: Vec<u64>,
    pub(crate) ring_changes: bool,
    pub(crate) snapshots: bool,
    pub(crate) resizes: bool,
    /// Requests in flight per client.
    pub(crate) depth: u64,
    /// Time between two requests of a client.
    pub(crate) think_ms: Range<u64>,
    /// Blocks per window.
    pub(crate) window_blocks: u64,
    pub(crate) checkpoint_bytes: u64,
    pub(crate) cache_bytes: usize,
    pub(crate) buffer_bytes: usize,
    pub(crate) map_bytes: usize,
    pub(crate) aging: Aging,
    pub(crate) ttl_ms: u64,
    pub(crate) deletions: bool,
    pub(crate) groups: bool,
    pub(crate) renames: bool,
    /// Clients keep acknowledged writes in memory that survives them.
    pub(crate) journals: bool,
    pub(crate) encrypted: bool,
    /// New volumes are compressed, unless they are encrypted.
    pub(crate) compressed: bool,
    /// An operator gives volumes erasure codes.
    pub(crate) codes: bool,
    /// Volumes have homes, clients run on the hosts of nodes, and zones are split evenly.
    pub(crate) homes: bool,
    /// Nodes are drained and removed for good.
    pub(crate) removals: bool,
    /// A second program maintains the volumes.
    pub(crate) upkeep: bool,
    pub(crate) histories: Option<Histories>,
}

impl Swarm {
    /// Settings without faults.
    pub(crate) fn quiet(nodes: u64, replication: u32) -> Self {
        let off = false;
        Self {
            nodes,
            layout: Layout::default(),
            replication,
            volumes: 1,
            pages: 16,
            unsafe_ms: 0,
            pace_ms: 1,
            delay_ms: 0..1,
            loss: 0,
            lag: 0,
            meta_loss: 0,
            meta_late: 0,
            partitions: off,
            node_crashes: off,
            node_kills: off,
            power_loss: off,
            client_crashes: off,
            takeovers: off,
            pauses: off,
            meta_outages: off,
            slow_disks: off,
            hung_disks: off,
            failed_syncs: off,
            failed_reads: off,
            lost_sectors: off,
            rot: off,
            damaged_ends: off,
            misdirected: off,
            lost_writes: off,
            pasts: off,
            full: off,
            is_crammed: off,
            capacities: Vec::new(),
            ring_changes: off,
            snapshots: off,
            resizes: off,
            depth: 1,
            think_ms: 0..1,
            window_blocks: 2,
            checkpoint_bytes: 1 << 20,
            cache_bytes: 128 << 10,
            buffer_bytes: 64 << 10,
            map_bytes: 1 << 20,
            aging: Aging::default(),
            ttl_ms: 1000,
            deletions: off,
            groups: off,
            renames: off,
            journals: off,
            encrypted: off,
            compressed: off,
            codes: off,
            homes: off,
            removals: off,
            upkeep: off,
            histories: None,
        }
    }

    /// The settings under `seed`.
    pub(crate) fn draw(seed: u64) -> Self {
        let (mut swarm, chance) = (Self::draw_for_nodes(seed), Chance::new(seed, "hosts"));
        swarm.compressed = Chance::new(seed, "compression").percent(50);
        // With lost writes only one node fails.
        if swarm.replication > 1 && !swarm.loses_writes() && chance.percent(40) {
            swarm.layout = Layout::draw(&chance, swarm.replication);
        }
        let (chance, is_coded) = (Chance::new(seed, "classes"), CODED_SEEDS.contains(&seed));
        if !swarm.loses_writes() && !swarm.is_crammed && (chance.percent(25) || is_coded) {
            swarm.layout = Layout::draw(&chance, swarm.replication).with_classes(&chance);
            swarm.codes = swarm.replication > 1 && (chance.percent(70) || is_coded);
            swarm.homes = !is_coded && chance.percent(50);
        }
        let chance = Chance::new(seed, "histories");
        if !swarm.is_crammed && (chance.percent(20) || HISTORY_SEEDS.contains(&seed)) {
            swarm.histories = Some(Histories::draw(&chance));
        }
        if LARGE_SEEDS.contains(&seed) {
            swarm = swarm.enlarged(seed);
        }
        swarm.nodes = swarm.layout.nodes().unwrap_or(swarm.nodes);
        swarm
    }

    fn enlarged(self, seed: u64) -> Self {
        let off = false;
        Self {
            layout: Layout::large(&Chance::new(seed, "large"), 25),
            replication: 3,
            volumes: 6,
            is_crammed: off,
            codes: off,
            homes: off,
            // With these, only one node would fail.
            misdirected: off,
            lost_writes: off,
            ..self
        }
    }

    /// The fewest copies that an operator gives a volume. Disks are damaged only where blocks have three.
    pub(crate) fn fewest_copies(&self) -> u32 {
        if self.layout.has_classes() && self.replication < 3 { 1 } else { self.replication }
    }

    /// The same if each node is a host.
    fn draw_for_nodes(seed: u64) -> Self {
        let chance = Chance::new(seed, "swarm");
        let on = |percent: u64| chance.happens(percent * 10_000);
        let rate = |percent: u64, range: Range<u64>| {
            let rate = chance.within(range);
            if on(percent) { rate } else { 0 }
        };
        let replication = *chance.pick(&[1, 2, 2, 3, 3, 3, 3]);
        let nodes = u64::from(replication) + chance.within(0..3);
        if let Some(crammed) = Self::draw_crammed(seed, nodes, replication) {
            return crammed;
        }
        let slow = on(20);
        // Clients without pauses write as much in a tenth of the time.
        let is_fast = on(40);
        let swarm = Self {
            nodes,
            layout: Layout::default(),
            replication,
            volumes: 1 + u64::from(on(20)),
            pages: *chance.pick(&[16, 64, 64, 128]),
            unsafe_ms: chance.within(20_000..120_000) / if is_fast { 10 } else { 1 },
            pace_ms: *chance.pick(&[300, 1000, 3000]) / if is_fast { 3 } else { 1 },
            delay_ms: if slow { 1..60 } else { 0..4 },
            loss: rate(40, 100..20_000),
            lag: rate(40, 100..30_000),
            meta_loss: rate(50, 1000..150_000),
            meta_late: rate(40, 1000..100_000),
            partitions: on(50),
            node_crashes: on(60),
            node_kills: on(30),
            power_loss: on(35),
            client_crashes: on(80),
            takeovers: on(60),
            pauses: on(40),
            meta_outages: on(40),
            slow_disks: on(30),
            hung_disks: on(20),
            failed_syncs: on(40),
            failed_reads: on(25),
            rot: on(35),
            damaged_ends: on(20),
            misdirected: on(25),
            lost_writes: on(25),
            pasts: Chance::new(seed, "pasts").percent(40),
            full: on(25),
            ring_changes: on(35),
            snapshots: on(50),
            resizes: on(30),
            depth: *chance.pick(&[1, 4, 16]),
            think_ms: if is_fast { 0..6 } else { 0..200 },
            window_blocks: *chance.pick(&[2, 4, 16]),
            checkpoint_bytes: *chance.pick(&[128, 256, 1024]) << 10,
            cache_bytes: 128 << 10,
            buffer_bytes: *chance.pick(&[64, 256]) << 10,
            map_bytes: *chance.pick(&[1 << 10, 1 << 20]),
            aging: draw_aging(seed),
            ttl_ms: *chance.pick(&[1000, 5000]),
            deletions: on(40),
            groups: on(70),
            renames: on(30),
            journals: on(60),
            encrypted: on(30),
            compressed: false,
            codes: false,
            removals: on(30),
            upkeep: on(40),
            lost_sectors: on(25),
            ..Self::quiet(nodes, replication)
        };
        swarm.without_impossible()
    }

    /// The settings of a run that only fills the cluster, for some seeds.
    fn draw_crammed(seed: u64, nodes: u64, replication: u32) -> Option<Self> {
        let chance = Chance::new(seed, "crammed");
        chance.percent(5).then(|| Self {
            is_crammed: true,
            volumes: 2,
            pages: *chance.pick(&[16, 64, 128]),
            delay_ms: 0..4,
            window_blocks: *chance.pick(&[2, 4, 16]),
            checkpoint_bytes: *chance.pick(&[128, 1024]) << 10,
            map_bytes: *chance.pick(&[1 << 10, 1 << 20]),
            aging: draw_aging(seed),
            journals: chance.percent(50),
            encrypted: chance.percent(30),
            ..Self::quiet(nodes, replication)
        })
    }

    /// Whether a disk loses writes that it has acknowledged.
    pub(crate) fn loses_writes(&self) -> bool {
        self.misdirected || self.lost_writes
    }

    /// Removes combinations of faults that no system could survive.
    fn without_impossible(mut self) -> Self {
        if self.replication < 3 {
            self.misdirected = false;
            self.lost_writes = false;
        }
        if self.loses_writes() {
            // A recovery cannot detect the loss if it reaches only the faulty disk.
            self.pasts = false;
            self.partitions = false;
            self.power_loss = false;
            self.damaged_ends = false;
            self.removals = false;
            self.full = false;
            self.loss = 0;
            self.lag = 0;
        }
        self
    }
}
