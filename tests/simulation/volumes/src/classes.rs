//! An operator who changes the classes and the copies of volumes, and the rules for cold data that must hold meanwhile.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use torus_blockstore::{BlockRef, DiskClass, PeerId};
use torus_distributor::{Request, StateQuery};
use torus_metadata::{Command, RingVersion, Site, Volume, VolumeSetting};
use torus_simulation::{Chance, Trace};

use super::check::lacking_copies;
use super::cluster::Cluster;
use super::node::lock;

/// Time limit for the copies without faults.
const COPIES_LIMIT: Duration = Duration::from_secs(700);
/// The shortest that the metadata allows.
pub(crate) const COLD_AFTER_MS: u64 = 10_000;

/// Works until this is dropped.
pub(crate) async fn change(cluster: Arc<Cluster>) {
    let (chance, swarm) =
        (Chance::new(cluster.context.seed, "operator of classes"), &cluster.context.swarm);
    let class =
        |hdd_percent| chance.percent(80).then(|| DiskClass::of_disk(chance.percent(hdd_percent)));
    loop {
        sleep(chance.millis(0..swarm.unsafe_ms / 2)).await;
        if chance.percent(15) {
            let node = *chance.pick(&cluster.left());
            describe(&cluster, node, DiskClass::of_disk(chance.percent(50))).await;
        }
        for volume in cluster.volumes().await.into_values() {
            let copies = swarm.fewest_copies()
                + u32::from(chance.percent(50))
                + u32::from(chance.percent(50));
            let copies = copies.min(swarm.replication + 1);
            let all = [
                VolumeSetting::Class(class(25)),
                VolumeSetting::ColdClass(class(85)),
                VolumeSetting::Copies(Some(copies)),
            ];
            let settings = all.into_iter().filter(|_| chance.percent(50)).collect();
            // It may have been deleted since, or the class is too small.
            if cluster.execute(Command::ChangeVolume { volume: volume.id, settings }).await.is_ok()
            {
                cluster.context.trace.sometimes("the layout of a volume was changed");
            }
        }
    }
}

/// Gives each node its own class.
pub(crate) async fn describe_all(cluster: &Cluster) {
    for node in cluster.left() {
        if let Some(class) = cluster.context.swarm.layout.class(node) {
            describe(cluster, node, class).await;
        }
    }
}

async fn describe(cluster: &Cluster, node: usize, class: DiskClass) {
    let site = Site { class: Some(class), ..Site::default() };
    // It may have been removed since.
    let _ = cluster.execute(Command::DescribePeer { peer: cluster.nodes[node].peer(), site }).await;
}

/// Gives the nodes their classes back, and the volumes the ring's copies. The later checks rely on those.
pub(crate) async fn settle(cluster: &Cluster) -> Result<(), String> {
    if !cluster.context.swarm.layout.has_classes() {
        return Ok(());
    }
    describe_all(cluster).await;
    let started = Instant::now();
    loop {
        let mut is_reset = true;
        for volume in cluster.volumes().await.into_values() {
            let settings = vec![VolumeSetting::Copies(None)];
            // It is refused while members are away.
            is_reset &= cluster
                .execute(Command::ChangeVolume { volume: volume.id, settings })
                .await
                .is_ok();
        }
        if is_reset && lacking_copies(cluster).await.is_none() {
            return Ok(());
        }
        if started.elapsed() > COPIES_LIMIT {
            return Err("the blocks do not get the copies of their layouts".to_owned());
        }
        sleep(Duration::from_secs(5)).await;
    }
}

/// No recovery may need a cold block.
pub(crate) fn check_mark(trace: &Trace, volume: &Volume) {
    let Some((mark, head)) = volume.cooling.cold.zip(volume.head.as_ref()) else { return };
    trace.sometimes("data became cold");
    if mark.log > (head.position.inode, head.position.block) {
        trace.violation(format!("the mark of {} has passed its head", volume.name));
    }
}

/// Sees which peers are about to drop a block because another one has it. If two do that for each other under one version
/// of the ring, only luck keeps a copy.
#[derive(Debug, Default)]
pub(crate) struct Drops(Mutex<BTreeSet<(BlockRef, RingVersion, PeerId, PeerId)>>);

impl Drops {
    pub(crate) fn sent(&self, trace: &Trace, from: PeerId, to: PeerId, request: &Request) {
        let Request::State(StateQuery { blocks, ring: Some(ring), .. }) = request else { return };
        let mut seen = lock(&self.0);
        for &block in blocks {
            seen.insert((block, *ring, from, to));
            if seen.contains(&(block, *ring, to, from)) {
                trace.violation(format!("two peers drop {block} for each other in ring {ring}"));
            }
        }
    }
}
