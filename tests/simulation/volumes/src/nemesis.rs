//! Injects faults one after another and removes each after a while.
//!
//! Damage to disks is limited so that no block loses all its copies: only one host of a run loses
//! or changes acknowledged data, and only if two others have each block. Only another copy can
//! reveal that a disk has lost the end of the log, so with lost or misdirected writes the other
//! nodes always stay reachable (see `Swarm`).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use torus_blockstore::{BlockRef, BlockState, BlockStore, Fault, SilentWriteFault};
use torus_metadata::RingKind;
use torus_simulation::Chance;

use super::BLOCK_SIZE;
use super::cluster::{Cluster, LARGE_CAPACITY};
use super::hosts::node_of;
use super::network::{FIRST_CLIENT, Host, Hosts, META};
use super::node::{End, Node};
use super::past::Backup;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Partition,
    Isolation,
    NodeCrash,
    NodeKill,
    PowerLoss,
    CrashInside,
    NodePause,
    ClientPause,
    MetadataOutage,
    SlowDisk,
    HungDisk,
    FailedSync,
    FailedRead,
    UnreadableDisk,
    LostSector,
    Rot,
    DamagedEnd,
    Misdirected,
    LostWrite,
    Ring,
    Removal,
    HostLoss,
    Past,
}

pub(crate) struct Nemesis {
    cluster: Arc<Cluster>,
    chance: Chance,
    kinds: Vec<Kind>,
    /// The node whose disk may be damaged.
    victim: usize,
}

impl Nemesis {
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Self {
        Self::named(cluster, "nemesis")
    }

    /// Those with different names inject different faults.
    pub(crate) fn named(cluster: &Arc<Cluster>, name: &str) -> Self {
        let swarm = &cluster.context.swarm;
        let chance = Chance::new(cluster.context.seed, name);
        let damage = swarm.replication >= 3;
        let kinds = [
            (swarm.partitions, Kind::Partition),
            (swarm.partitions, Kind::Isolation),
            (swarm.node_crashes, Kind::NodeCrash),
            (swarm.node_crashes, Kind::CrashInside),
            (swarm.node_kills, Kind::NodeKill),
            (swarm.power_loss, Kind::PowerLoss),
            (swarm.pauses, Kind::NodePause),
            (swarm.pauses, Kind::ClientPause),
            (swarm.meta_outages, Kind::MetadataOutage),
            (swarm.slow_disks, Kind::SlowDisk),
            (swarm.hung_disks, Kind::HungDisk),
            (swarm.failed_syncs, Kind::FailedSync),
            (swarm.failed_reads, Kind::FailedRead),
            (swarm.failed_reads, Kind::UnreadableDisk),
            (swarm.lost_sectors && damage, Kind::LostSector),
            (swarm.rot && damage, Kind::Rot),
            (swarm.damaged_ends && damage, Kind::DamagedEnd),
            (swarm.misdirected, Kind::Misdirected),
            (swarm.lost_writes, Kind::LostWrite),
            (swarm.ring_changes, Kind::Ring),
            (swarm.removals, Kind::Removal),
            (swarm.layout.nodes().is_some(), Kind::HostLoss),
            (swarm.pasts && damage, Kind::Past),
        ];
        let kinds = kinds.into_iter().filter_map(|(on, kind)| on.then_some(kind)).collect();
        let victim = usize::try_from(chance.within(0..swarm.nodes)).unwrap_or(0);
        Self { cluster: Arc::clone(cluster), chance, kinds, victim }
    }

    /// Injects faults until it is dropped.
    pub(crate) async fn run(self) {
        if self.kinds.is_empty() {
            return std::future::pending().await;
        }
        loop {
            sleep(self.chance.millis(0..2 * self.cluster.context.swarm.pace_ms)).await;
            if self.cluster.context.seed.is_multiple_of(3) {
                self.pack();
            }
            self.inject(*self.chance.pick(&self.kinds)).await;
        }
    }

    /// Moves short blocks into shared slots. The next fault may come before their sync.
    fn pack(&self) {
        for running in self.cluster.nodes.iter().filter_map(|node| node.incarnation()) {
            if running.store().short_blocks() > 0 && running.store().pack(usize::MAX).is_ok() {
                self.cluster.context.trace.sometimes("short blocks were packed");
            }
        }
    }

    /// Removes all faults and starts all stopped nodes. A damaged store may refuse to start; then
    /// it is removed from the ring.
    pub(crate) async fn heal(cluster: &Arc<Cluster>) {
        cluster.network.heal_all();
        for node in &cluster.nodes {
            node.hang(Duration::ZERO);
            node.slow_down(1);
            node.set_capacity(node.capacity().max(LARGE_CAPACITY));
            // A store accepts nothing after a failed sync, and a full one must grow, so all are
            // reopened.
            node.stop(End::Power);
            node.disk().heal();
            node.start(&cluster.nodes);
        }
        let runs = |index: &usize| cluster.nodes[*index].incarnation().is_some();
        let left = cluster.left();
        let running: Vec<usize> = left.iter().copied().filter(runs).collect();
        if running.len() < left.len() {
            cluster.context.trace.sometimes("a damaged store refused to start");
            cluster.change_ring(RingKind::Mod, &running).await;
        }
    }

    fn node(&self) -> &Arc<Node> {
        let drawn = self.chance.pick(&self.cluster.nodes);
        if self.cluster.context.swarm.loses_writes() {
            return &self.cluster.nodes[self.victim];
        }
        drawn
    }

    /// The duration of a fault; mostly short.
    fn time(&self) -> Duration {
        let roof = *self.chance.pick(&[500, 3000, 3000, 10_000, 30_000]);
        self.chance.millis(50..roof)
    }

    fn some_hosts(&self) -> Hosts {
        let nodes = u32::try_from(self.cluster.nodes.len()).unwrap_or(0);
        let clients = 2 * u32::try_from(self.cluster.context.swarm.volumes).unwrap_or(0);
        let clients = (FIRST_CLIENT..FIRST_CLIENT + clients).map(Host);
        let all = (0..nodes).map(Host::of_node).chain(clients).chain([META]);
        all.filter(|_| self.chance.happens(500_000)).map(Host::set).sum()
    }

    #[expect(clippy::too_many_lines, reason = "an arm for each fault")]
    async fn inject(&self, kind: Kind) {
        let trace = &self.cluster.context.trace;
        let node = Arc::clone(self.node());
        let time = self.time();
        trace.note("nemesis", &[kind as u64, node.host().0.into()]);
        match kind {
            Kind::Partition => {
                let (one, other) = (self.some_hosts(), self.some_hosts());
                let (one, other) = (one, other & !one);
                trace.sometimes("the network was partitioned");
                self.cut(one, other, time);
                if self.chance.happens(600_000) {
                    self.cut(other, one, time);
                }
            }
            Kind::Isolation => {
                let one = node.host().set();
                self.cut(one, Hosts::MAX & !one, time);
                if self.chance.happens(600_000) {
                    self.cut(Hosts::MAX & !one, one, time);
                }
            }
            Kind::NodeCrash => {
                trace.sometimes("a node lost power");
                node.stop(End::Power);
                if self.chance.percent(15) && node.lose_fences() {
                    trace.sometimes("a node lost its fences");
                }
                self.restart(node, time);
            }
            Kind::CrashInside => {
                // It takes effect when the node next uses the disk.
                node.disk().crash_after(self.chance.within(0..12));
                trace.sometimes("a node lost power inside an operation");
                self.restart(node, time);
            }
            Kind::NodeKill => {
                trace.sometimes("a node was killed");
                node.stop(End::Kill);
                self.restart(node, time);
            }
            Kind::PowerLoss => {
                trace.sometimes("all nodes lost power");
                for node in &self.cluster.nodes {
                    node.stop(End::Power);
                    self.restart(Arc::clone(node), self.time());
                }
            }
            Kind::NodePause => self.cluster.network.pause(node.host(), time),
            Kind::ClientPause => {
                let clients = 2 * self.cluster.context.swarm.volumes;
                let number = u32::try_from(self.chance.within(0..clients)).unwrap_or(0);
                trace.sometimes("a client was paused");
                self.cluster.network.pause(Host(FIRST_CLIENT + number), time);
            }
            Kind::MetadataOutage => {
                trace.sometimes("the metadata was unreachable");
                self.cut(Hosts::MAX & !META.set(), META.set(), time);
            }
            Kind::SlowDisk => {
                node.slow_down(*self.chance.pick(&[3, 30, 300]));
                self.later(time, move |_| node.slow_down(1));
            }
            Kind::HungDisk => {
                trace.sometimes("a disk hung");
                node.hang(time);
            }
            Kind::FailedSync => {
                node.disk().fail(self.chance.within(1..10), Fault::Io);
                // The store must be reopened after that.
                let down = self.time();
                self.later(time, move |cluster| {
                    node.stop(End::Power);
                    restart_later(cluster, node, down);
                });
            }
            Kind::FailedRead => node.disk().fail_read(self.chance.within(1..20)),
            Kind::UnreadableDisk => {
                let disk = node.disk();
                disk.fail_reads(true);
                self.later(time, move |_| disk.fail_reads(false));
            }
            Kind::LostSector => self.rot(Self::lose_sector),
            Kind::Rot => self.rot(Self::damage),
            Kind::DamagedEnd => self.damage_the_end(),
            Kind::Misdirected => {
                // Mostly to another slot, like a wrong bit in an address.
                let slots = self.chance.within(1..12) * u64::from(BLOCK_SIZE);
                let by = if self.chance.happens(200_000) { 4096 } else { slots };
                self.misdirect_or_lose(SilentWriteFault::Misdirected { by });
            }
            Kind::LostWrite => self.misdirect_or_lose(SilentWriteFault::Lost),
            Kind::HostLoss => self.lose_host(&node, time),
            Kind::Past => {
                let backup = Backup::of_host(&self.cluster, self.victim, &self.chance);
                let down = self.time();
                self.later(time, move |cluster| {
                    if backup.would_be_noticed() {
                        cluster.context.trace.sometimes("a host went back in time");
                        backup.restore().for_each(|node| restart_later(cluster, node, down));
                    }
                });
            }
            Kind::Ring => self.change_ring().await,
            Kind::Removal => {
                let cluster = Arc::clone(&self.cluster);
                tokio::spawn(async move { cluster.remove(&node).await });
            }
        }
    }

    /// The host or the zone of a node loses its power or its network.
    fn lose_host(&self, node: &Node, time: Duration) {
        let context = &self.cluster.context;
        let (node, layout) = (node_of(node.peer()), &context.swarm.layout);
        let is_zone = layout.zone(node).is_some() && self.chance.percent(30);
        context.trace.sometimes(if is_zone { "a zone failed" } else { "a host failed" });
        let lost = layout.together(node, &self.cluster.left(), is_zone);
        let lost = lost.into_iter().map(|node| &self.cluster.nodes[node]);
        if context.swarm.partitions && self.chance.percent(50) {
            let lost: Hosts = lost.map(|node| node.host().set()).sum();
            self.cut(lost, !lost, time);
            return self.cut(!lost, lost, time);
        }
        for node in lost {
            node.stop(End::Power);
            self.restart(Arc::clone(node), time);
        }
    }

    fn cut(&self, from: Hosts, to: Hosts, time: Duration) {
        let cut = self.cluster.network.cut(from, to);
        self.later(time, move |cluster| cluster.network.heal(cut));
    }

    fn restart(&self, node: Arc<Node>, time: Duration) {
        restart_later(&self.cluster, node, time);
    }

    fn later(&self, time: Duration, undo: impl FnOnce(&Arc<Cluster>) + Send + 'static) {
        let cluster = Arc::clone(&self.cluster);
        tokio::spawn(async move {
            sleep(time).await;
            if !cluster.context.are_faults_over() {
                undo(&cluster);
            }
        });
    }

    /// Does this to a block of the victim.
    fn rot(&self, damage: impl FnOnce(&Self, BlockRef, BlockState)) {
        let victim = &self.cluster.nodes[self.victim];
        let Some(incarnation) = victim.incarnation() else { return };
        let blocks = incarnation.store().list(None, usize::MAX);
        if !blocks.is_empty() {
            let (block, state) = *self.chance.pick(&blocks);
            damage(self, block, state);
        }
    }

    /// Damages the end of all logs on the victim. Then all nodes lose power, and clients lose their
    /// volumes. The victim is the first that a recovery can ask, and the others return while it runs.
    fn damage_the_end(&self) {
        let swarm = &self.cluster.context.swarm;
        let late = Duration::from_millis(swarm.ttl_ms) + self.chance.millis(0..3000);
        for volume in 0..swarm.volumes {
            let client = 2 * volume + self.chance.within(0..2);
            let client = Host(FIRST_CLIENT + u32::try_from(client).unwrap_or(0));
            self.cluster.network.pause(client, late);
        }
        let victim = &self.cluster.nodes[self.victim];
        let Some(incarnation) = victim.incarnation() else { return };
        let blocks = incarnation.store().list(None, usize::MAX);
        for (block, state) in blocks {
            if !matches!(state, BlockState::Sealed(_)) {
                self.damage(block, state);
            }
        }
        self.cluster.context.trace.sometimes("a damaged node returned first");
        for node in &self.cluster.nodes {
            node.stop(End::Power);
            let is_late = node.peer() != victim.peer();
            self.restart(Arc::clone(node), if is_late { late } else { Duration::ZERO });
        }
    }

    /// Where the victim stores a block, and the length of the data, if others have it too.
    fn spare_copy(&self, block: BlockRef, state: BlockState) -> Option<(u64, u32)> {
        let victim = &self.cluster.nodes[self.victim];
        let others = self.cluster.nodes.iter().filter(|node| node.peer() != victim.peer());
        let copies = others.filter_map(|node| node.incarnation()?.store().state(block));
        let (length, is_held) = match state {
            // Only the victim is damaged, and each code can lose a piece.
            _ if block.piece().is_some() => (block.piece()?.code().piece_size(BLOCK_SIZE), true),
            BlockState::Sealed(seal) => (seal.length, copies.into_iter().any(|copy| copy == state)),
            BlockState::Open { length } => (length, copies.into_iter().next().is_some()),
            BlockState::Unsettled => (BLOCK_SIZE, copies.into_iter().next().is_some()),
        };
        let place = victim.incarnation()?.store().place_of(block)?;
        (is_held && length > 0).then_some((place, length))
    }

    /// Makes a sector of a block unreadable.
    fn lose_sector(&self, block: BlockRef, state: BlockState) {
        let Some((place, length)) = self.spare_copy(block, state) else { return };
        let offset = place + self.chance.within(0..u64::from(length));
        let data = Path::new("/data/block/data-current.blk");
        self.cluster.nodes[self.victim].disk().lose_sector(data, offset);
        self.cluster.context.trace.sometimes("a sector was lost");
    }

    /// Changes a byte in a block, or in its name or its seal.
    fn damage(&self, block: BlockRef, state: BlockState) {
        let victim = &self.cluster.nodes[self.victim];
        let Some((place, length)) = self.spare_copy(block, state) else { return };
        let trace = &self.cluster.context.trace;
        if self.chance.happens(200_000) {
            let table = *self.chance.pick(&[("map", BlockRef::LEN as u64), ("seal", 16)]);
            let (slot, offset) = (place / u64::from(BLOCK_SIZE), self.chance.within(0..table.1));
            let path = format!("/data/block/{}-current.blk", table.0);
            victim.disk().corrupt(Path::new(&path), slot * table.1 + offset);
            trace.sometimes("the name or the seal of a block was corrupted");
        } else {
            let offset = self.chance.within(0..u64::from(length));
            victim.disk().corrupt(Path::new("/data/block/data-current.blk"), place + offset);
            trace.sometimes(match state {
                BlockState::Sealed(_) => "a sealed copy was corrupted",
                _ => "an open copy was corrupted",
            });
        }
    }

    fn misdirect_or_lose(&self, how: SilentWriteFault) {
        let victim = &self.cluster.nodes[self.victim];
        victim.disk().fail_silently(self.chance.within(1..20), how);
        self.cluster.context.trace.sometimes(match how {
            SilentWriteFault::Lost => "a write was lost",
            SilentWriteFault::Misdirected { .. } => "a write was misdirected",
        });
    }

    async fn change_ring(&self) {
        let fewest = self.cluster.context.swarm.replication as usize;
        let mut members = self.cluster.left();
        while members.len() > fewest && self.chance.happens(500_000) {
            let out = self.chance.within(0..members.len() as u64);
            let mut fewer = members.clone();
            fewer.remove(usize::try_from(out).unwrap_or(0));
            if self.cluster.are_enough(&fewer) {
                members = fewer;
            }
        }
        let kind =
            *self.chance.pick(&[RingKind::Mod, RingKind::Mod, RingKind::Mod, RingKind::Ketama]);
        self.cluster.change_ring(kind, &members).await;
    }
}

fn restart_later(cluster: &Arc<Cluster>, node: Arc<Node>, time: Duration) {
    let cluster = Arc::clone(cluster);
    tokio::spawn(async move {
        sleep(time).await;
        while !cluster.context.are_faults_over() {
            if node.start(&cluster.nodes) {
                return;
            }
            sleep(Duration::from_millis(500)).await;
        }
    });
}
