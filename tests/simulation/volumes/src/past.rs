//! Hosts that return with an earlier state of their disks. The nemesis does that to one host while other faults go on. The
//! checks here need more care: with two copies, and with all hosts, a loss is only avoidable at some moments.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;
use torus_blockstore::SimDisk;
use torus_metadata::{Peer, Queries, RingVersion};
use torus_simulation::Chance;
use torus_volume::{Error, OpenError, Volume};

use super::check::{
    open_at_last, read_at_last, step, wait_for_copies, write_and_flush, write_some,
};
use super::cluster::{Client, Cluster, Tracked};
use super::idle::{NOTICED, is_intact};
use super::node::{End, Node};
use super::oracle::Generation;

/// A store that goes back is noticed if it has run for this long after the first flush that it forgets.
const STAMPED: Duration = Duration::from_secs(11);

/// The disks of some nodes as they once were, with their stamps.
pub(crate) struct Backup(Vec<(Arc<Node>, SimDisk, u64)>);

impl Backup {
    /// A snapshot of the running host of a node. It has any part of what was not synced.
    pub(crate) fn of_host(cluster: &Cluster, node: usize, chance: &Chance) -> Self {
        let nodes = cluster.context.swarm.layout.together(node, &cluster.left(), false);
        let copy = |node: &Arc<Node>| {
            (Arc::clone(node), node.disk().after_crash(chance.within(0..4)), node.stamp())
        };
        Self(nodes.into_iter().map(|at| copy(&cluster.nodes[at])).collect())
    }

    /// Whether the metadata has a later stamp of each node: a node tries the next one only after that.
    pub(crate) fn would_be_noticed(&self) -> bool {
        self.0.iter().all(|(node, _, stamp)| node.stamp() >= stamp + 2)
    }

    /// Returns the nodes, which are off.
    pub(crate) fn restore(self) -> impl Iterator<Item = Arc<Node>> {
        self.0.iter().for_each(|(node, disk, _)| node.set_disk(disk.clone()));
        self.0.into_iter().map(|(node, ..)| node)
    }
}

/// Lets one host or all go back while a volume is open. The volume must be closed, and is so afterwards.
pub(crate) async fn check_restores(cluster: &Arc<Cluster>, volume: &Tracked) -> Result<(), String> {
    let swarm = &cluster.context.swarm;
    if !is_intact(cluster) {
        return Ok(());
    }
    let chance = Chance::new(cluster.context.seed, &format!("past of {}", volume.name));
    let is_one = swarm.fewest_copies() >= 2 && chance.percent(70);
    // Cold blocks move at any time, and could be on no disk of snapshots from different times.
    if !is_one && swarm.layout.has_classes() {
        return Ok(());
    }
    wait_for_copies(cluster).await?;
    let writer = Writer::open(cluster, volume, volume.host, &chance).await?;
    let last = if is_one { one_host(writer).await? } else { all_hosts(writer).await? };
    step(&volume.name, "close", last.open.close()).await?;
    wait_for_copies(cluster).await
}

/// No flushed write is lost, also if the host is the first that a recovery can ask.
async fn one_host(writer: Writer<'_>) -> Result<Writer<'_>, String> {
    let Writer { cluster, chance, .. } = writer;
    let (trace, left) = (&cluster.context.trace, cluster.left());
    writer.flush_some().await?;
    let backup = Backup::of_host(cluster, *chance.pick(&left), chance);
    writer.flush_some().await?;
    sleep(STAMPED).await;
    if chance.percent(30) {
        let (must_notice, before) = (backup.would_be_noticed(), writer.last_step_back().await?);
        backup.restore().for_each(|node| _ = node.start(&cluster.nodes));
        sleep(NOTICED).await;
        trace.sometimes("a host went back under an idle writer");
        if must_notice && writer.last_step_back().await? == before {
            return Err("nobody has noticed that a host went back".to_owned());
        }
        writer.check_caught_up().await?;
        return writer.replace().await;
    }
    writer.client.kill();
    left.iter().for_each(|node| cluster.nodes[*node].stop(End::Power));
    for node in backup.restore() {
        node.start(&cluster.nodes);
        // What it has found out outlasts its process.
        sleep(chance.millis(0..50)).await;
        node.stop(End::Power);
        node.start(&cluster.nodes);
    }
    trace.sometimes("a host went back and was alone");
    let others = async {
        sleep(chance.millis(0..30_000)).await;
        left.iter().for_each(|node| _ = cluster.nodes[*node].start(&cluster.nodes));
    };
    tokio::join!(writer.replace(), others).0
}

/// The hosts go back to different times. The volume has at least what all of them have, and what the newest one has if each has
/// every block.
async fn all_hosts(writer: Writer<'_>) -> Result<Writer<'_>, String> {
    let Writer { cluster, volume, chance, .. } = writer;
    let (swarm, left) = (&cluster.context.swarm, cluster.left());
    let head = async || cluster.present(volume).await.map(|it| it.head);
    writer.flush_some().await?;
    let (before, mut backups, mut hosts) = (head().await, Vec::new(), left.clone());
    let has_all_blocks = left.len() <= swarm.replication as usize;
    while !hosts.is_empty() {
        let node = *chance.pick(&hosts);
        hosts.retain(|other| swarm.layout.host(*other) != swarm.layout.host(node));
        backups.push(Backup::of_host(cluster, node, chance));
        match has_all_blocks && !hosts.is_empty() {
            true => writer.flush_some().await?,
            false => writer.flush_in_vain().await?,
        }
    }
    sleep(STAMPED).await;
    // Otherwise the metadata names a checkpoint that no disk has.
    if head().await != before {
        return Ok(writer);
    }
    // Otherwise it may miss that a block before its last one is on no disk.
    let outlives = has_all_blocks && chance.percent(50);
    if !outlives {
        writer.client.kill();
    }
    cluster.context.trace.sometimes("all hosts went back in time");
    let nodes: Vec<_> = backups.into_iter().flat_map(Backup::restore).collect();
    if !outlives && chance.percent(50) {
        nodes.iter().for_each(|node| _ = node.start(&cluster.nodes));
        sleep(NOTICED).await;
        writer.check_not_maintained().await?;
    }
    let starts = async {
        for node in nodes {
            node.start(&cluster.nodes);
            sleep(chance.millis(0..8000)).await;
        }
    };
    let replaced = async {
        if outlives {
            writer.close_or_stop().await?;
        }
        writer.replace().await
    };
    tokio::join!(replaced, starts).0
}

/// A client with its volume.
pub(crate) struct Writer<'a> {
    pub(crate) cluster: &'a Arc<Cluster>,
    pub(crate) volume: &'a Tracked,
    pub(crate) chance: &'a Chance,
    pub(crate) client: Client,
    pub(crate) open: Volume,
    pub(crate) generation: Arc<Mutex<Generation>>,
}

impl<'a> Writer<'a> {
    /// Opens the volume, and checks its content.
    pub(crate) async fn open(
        cluster: &'a Arc<Cluster>,
        volume: &'a Tracked,
        host: u32,
        chance: &'a Chance,
    ) -> Result<Self, String> {
        let (client, open) = open_at_last(cluster, volume, host).await?;
        let found = read_at_last(&open, volume).await?;
        let generation =
            volume.history.begin(found).map_err(|what| format!("{}: {what}", volume.name))?;
        Ok(Self { cluster, volume, chance, client, open, generation })
    }

    /// Kills the client, and opens the volume on another host.
    async fn replace(&self) -> Result<Self, String> {
        self.client.kill();
        let next = Self::open(self.cluster, self.volume, self.volume.host + 1, self.chance).await;
        next.map_err(|what| format!("after hosts went back in time: {what}"))
    }

    pub(crate) async fn flush_some(&self) -> Result<(), String> {
        write_and_flush(&self.open, &self.volume.name, &self.generation, self.chance).await
    }

    /// Flushes writes that may be lost all the same.
    async fn flush_in_vain(&self) -> Result<(), String> {
        write_some(&self.open, &self.volume.name, &self.generation, self.chance).await?;
        step(&self.volume.name, "flush", self.open.flush()).await
    }

    /// Closes the volume, unless its writer finds that blocks are gone.
    async fn close_or_stop(&self) -> Result<(), String> {
        let closed = async {
            match self.open.checkpoint().await.and(self.open.close().await) {
                Err(Error::WentBack) => {
                    self.cluster.context.trace.sometimes("a writer outlived a restore and stopped");
                    Ok(())
                }
                other => other,
            }
        };
        step(&self.volume.name, "close after a restore", closed).await
    }

    async fn peers(&self) -> Result<Vec<Peer>, String> {
        self.cluster.metadata.service.peers().await.map_err(|it| super::chain(&it))
    }

    async fn last_step_back(&self) -> Result<Option<RingVersion>, String> {
        Ok(self.peers().await?.iter().filter_map(|peer| peer.went_back).max())
    }

    /// If all peers have gone back, only a user may give up what they lack.
    async fn check_not_maintained(&self) -> Result<(), String> {
        let peers = self.peers().await?;
        let present = self.cluster.present(self.volume).await.ok_or("the volume is gone")?;
        if peers.iter().all(|peer| peer.is_behind_with(&present)) {
            let maintainer = self.cluster.maintainer(self.volume.host + 1);
            match self.cluster.open(&maintainer, self.volume).await.map(drop) {
                Err(OpenError::WentBack { .. }) => {
                    self.cluster.context.trace.sometimes("maintenance did not accept the past");
                }
                other => return Err(format!("maintenance of {} got {other:?}", present.name)),
            }
        }
        Ok(())
    }

    async fn check_caught_up(&self) -> Result<(), String> {
        let peers = self.peers().await?;
        let present = self.cluster.present(self.volume).await;
        match present.iter().any(|volume| peers.iter().any(|peer| peer.is_behind_with(volume))) {
            true => Err(format!("a peer does not catch up with {}", self.volume.name)),
            false => Ok(()),
        }
    }
}
