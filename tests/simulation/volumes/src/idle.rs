//! Hosts that are restarted one after another while a writer is idle. When all are back, any one of them, or a zone,
//! may be lost: the volume still opens, with everything that was flushed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use torus_blockstore::PeerId;
use torus_simulation::Chance;

use super::check::{lacking_copies, open_at_last, read_at_last, write_and_flush};
use super::cluster::{Cluster, Tracked};
use super::hosts::node_of;
use super::node::End;

/// Within this time, a writer uses peers that have returned. It is also the time that operators must wait
/// between two restarts.
pub(crate) const NOTICED: Duration = Duration::from_secs(15);
/// Time limit for the copies of complete blocks.
const COPIES_LIMIT: Duration = Duration::from_secs(300);

/// Restarts hosts under an idle writer, then loses the writer and one host or zone.
pub(crate) async fn check_returns(cluster: &Arc<Cluster>, volume: &Tracked) -> Result<(), String> {
    let (context, tracked) = (&cluster.context, volume);
    let swarm = &context.swarm;
    let chance = Chance::new(context.seed, &format!("restarts under {}", volume.name));
    if swarm.replication < 2 || !is_intact(cluster) {
        return Ok(());
    }
    let (client, volume) = open_at_last(cluster, tracked, tracked.host).await?;
    let found = read_at_last(&volume, tracked).await?;
    let generation =
        tracked.history.begin(found).map_err(|what| format!("{}: {what}", tracked.name))?;
    let left = cluster.left();
    let of = |indexes: &[usize]| indexes.iter().map(|&at| &cluster.nodes[at]).collect::<Vec<_>>();
    let writes = async || write_and_flush(&volume, &tracked.name, &generation, &chance).await;
    for _ in 0..chance.within(1..4) {
        if chance.happens(500_000) {
            writes().await?;
        }
        let host = of(&swarm.layout.together(*chance.pick(&left), &left, false));
        let end = if chance.happens(500_000) { End::Power } else { End::Kill };
        host.iter().for_each(|node| node.stop(end));
        sleep(chance.millis(0..12_000)).await;
        if chance.happens(500_000) {
            writes().await?;
        }
        host.iter().for_each(|node| _ = node.start(&cluster.nodes));
        sleep(NOTICED).await;
    }
    wait_for_all_copies(cluster).await?;
    check_log_settles(cluster, tracked).await?;
    context.trace.sometimes("nodes were restarted under an idle writer");

    client.kill();
    let lost = choose_loss(cluster, *chance.pick(&left)).await;
    of(&lost).iter().for_each(|node| node.stop(End::Power));
    let (_client, volume) = open_at_last(cluster, tracked, tracked.host + 1)
        .await
        .map_err(|what| format!("without the nodes {lost:?}: {what}"))?;
    let found = read_at_last(&volume, tracked).await?;
    tracked.history.begin(found).map_err(|what| format!("{}: {what}", tracked.name))?;
    context.trace.sometimes("a volume was opened after any node was lost");
    of(&lost).iter().for_each(|node| _ = node.start(&cluster.nodes));
    volume.close().await.map_err(|error| super::chain(&error))
}

/// Peers may have further copies, as long as a volume has an open log.
pub(crate) async fn wait_for_all_copies(cluster: &Cluster) -> Result<(), String> {
    let returned = Instant::now();
    while let Some(lacking) = lacking_copies(cluster).await {
        if returned.elapsed() > COPIES_LIMIT {
            return Err(format!("not all copies are made after nodes have returned: {lacking}"));
        }
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// With all nodes back, the log of an idle writer uses them all, and then stays where it is.
async fn check_log_settles(cluster: &Cluster, volume: &Tracked) -> Result<(), String> {
    // A node without room is rightly left out.
    if cluster.context.swarm.full {
        return Ok(());
    }
    let newest = async || cluster.present(volume).await?.windows.pop();
    let (left, began) = (cluster.left(), Instant::now());
    let is_back = |peer: &PeerId| left.contains(&node_of(*peer));
    let mut before = newest().await;
    // An idle writer may still collect garbage for a while, and so begin new windows.
    while began.elapsed() < COPIES_LIMIT {
        sleep(NOTICED).await;
        let now = newest().await;
        if now == before && now.as_ref().is_some_and(|it| !it.excluded.iter().any(is_back)) {
            return Ok(());
        }
        before = now;
    }
    Err(format!(
        "{}: the log keeps moving, or leaves out a node that is back: {before:?}",
        volume.name
    ))
}

/// With a damaged copy or a store that does not start, the loss of a node would be the second one.
pub(crate) fn is_intact(cluster: &Cluster) -> bool {
    let swarm = &cluster.context.swarm;
    let is_damaged = swarm.replication >= 3
        && (swarm.rot || swarm.damaged_ends || (swarm.codes && swarm.lost_sectors));
    let runs = |node: usize| cluster.nodes[node].incarnation().is_some();
    !is_damaged && !swarm.loses_writes() && cluster.left().into_iter().all(runs)
}

/// The nodes of the zone of `node` if the other zones of the ring have enough hosts of each class for writes, else those of its host.
pub(crate) async fn choose_loss(cluster: &Cluster, node: usize) -> Vec<usize> {
    let (swarm, left) = (&cluster.context.swarm, cluster.left());
    let zone = swarm.layout.together(node, &left, true);
    let members = cluster.present_ring().await.into_iter().flat_map(|ring| ring.members);
    let others = members.map(|member| node_of(member.peer)).filter(|node| !zone.contains(node));
    // A zone may have all copies but one, which may be unreadable (seed 2470).
    let may_have_all_good = swarm.lost_sectors && swarm.replication >= 3 && swarm.layout.zones < 3;
    // The zones may be too few for a code.
    let is_survivable = !swarm.codes
        && !may_have_all_good
        && swarm.layout.count_in_each_class(&others.collect::<Vec<_>>())
            >= swarm.replication.div_ceil(2) as usize;
    swarm.layout.together(node, &left, is_survivable)
}
