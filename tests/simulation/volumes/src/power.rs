//! All hosts lose their power, and one returns alone or one stays off. A torn write must not keep the volume shut, and
//! rot of flushed data must not end its log, unless an operator cuts it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use torus_blockstore::{BlockKind, BlockState, BlockStore, VolumeId};
use torus_metadata::{Census, Command, Findings, Queries};
use torus_simulation::Chance;

use super::chain;
use super::check::step;
use super::cluster::{Cluster, Tracked};
use super::idle::{NOTICED, choose_loss, is_intact, wait_for_all_copies};
use super::node::{End, Node, lock};
use super::past::Writer;

/// After this time, the synced lengths of a store are durable.
const WRITTEN_BACK: Duration = Duration::from_secs(4);

/// The volume must be closed, and is so afterwards.
pub(crate) async fn check_cuts(cluster: &Arc<Cluster>, volume: &Tracked) -> Result<(), String> {
    if cluster.context.swarm.fewest_copies() < 2 || !is_intact(cluster) {
        return Ok(());
    }
    let chance = Chance::new(cluster.context.seed, &format!("power cut under {}", volume.name));
    wait_for_all_copies(cluster).await?;
    let writer = Writer::open(cluster, volume, volume.host, &chance).await?;
    let last = match chance.within(0..100) {
        0..65 => one_stays_off(&writer).await?,
        65..85 => rotten_returns_first(&writer).await?,
        _ => rotten_end_is_cut(&writer).await?,
    };
    step(&volume.name, "close", last.open.close()).await?;
    start(cluster, &cluster.left());
    sleep(NOTICED).await;
    Ok(())
}

/// The power fails under writes. With three copies, a slow disk may have left the end of the log with two.
async fn one_stays_off<'a>(writer: &Writer<'a>) -> Result<Writer<'a>, String> {
    let Writer { cluster, volume, chance, .. } = *writer;
    let (swarm, left) = (&cluster.context.swarm, cluster.left());
    let off = choose_loss(cluster, *chance.pick(&left)).await;
    let others: Vec<_> = left.iter().copied().filter(|node| !off.contains(node)).collect();
    // Two copies may be in one zone.
    let is_one_host = swarm.layout.together(off[0], &left, false) == off;
    let is_slow = swarm.fewest_copies() >= 3 && is_one_host && chance.percent(70);
    let slow = &cluster.nodes[*chance.pick(&others)];
    if is_slow {
        slow.hang(NOTICED);
        writer.flush_some().await?;
    }
    let writes = async {
        loop {
            if let Err(what) = writer.flush_some().await {
                return what;
            }
        }
    };
    if let Ok(what) = timeout(chance.millis(1..100), writes).await {
        return Err(what);
    }
    cut_power(writer);
    slow.hang(Duration::ZERO);
    start(cluster, &others);
    let next = Writer::open(cluster, volume, volume.host + 1, chance).await;
    cluster.context.trace.sometimes(match is_slow {
        true => "a host stayed off after a power cut beside a slow disk",
        false => "a host stayed off after a power cut",
    });
    next.map_err(|what| format!("after a power cut, without the nodes {off:?}: {what}"))
}

/// A sector of flushed records rots on the node that a recovery can ask first.
async fn rotten_returns_first<'a>(writer: &Writer<'a>) -> Result<Writer<'a>, String> {
    let Writer { cluster, volume, chance, .. } = *writer;
    let left = cluster.left();
    let first = *chance.pick(&left);
    writer.flush_some().await?;
    sleep(WRITTEN_BACK).await;
    if rot_end(&cluster.nodes[first], writer.open.id(), chance).is_some() {
        cluster.context.trace.sometimes("the end of a log rotted in a power cut");
    }
    cut_power(writer);
    start(cluster, &[first]);
    let others = async {
        sleep(chance.millis(0..30_000)).await;
        start(cluster, &left);
    };
    let (next, ()) = tokio::join!(Writer::open(cluster, volume, volume.host + 1, chance), others);
    next.map_err(|what| format!("after a power cut, with rot on node {first}: {what}"))
}

/// The end of the log rots on all nodes that return, and an operator does not wait for the others. What was cut off must not
/// come back with them.
async fn rotten_end_is_cut<'a>(writer: &Writer<'a>) -> Result<Writer<'a>, String> {
    let Writer { cluster, volume, chance, .. } = *writer;
    let (left, id) = (cluster.left(), writer.open.id());
    let off = choose_loss(cluster, *chance.pick(&left)).await;
    let others: Vec<_> = left.iter().copied().filter(|node| !off.contains(node)).collect();
    writer.flush_some().await?;
    sleep(WRITTEN_BACK).await;
    let rotten =
        others.iter().filter_map(|node| rot_end(&cluster.nodes[*node], id, chance)).count();
    cut_power(writer);
    start(cluster, &others);
    if rotten > 0 {
        lock(&writer.generation).give_up_flushes();
        cluster.context.trace.sometimes("an operator cut a log");
    }
    // Without rot, a cut must lose nothing.
    cut_log(cluster, id).await?;
    let explain = |what| format!("after a cut of the log, without the nodes {off:?}: {what}");
    let next = Writer::open(cluster, volume, volume.host + 1, chance).await.map_err(explain)?;
    next.flush_some().await?;
    start(cluster, &off);
    sleep(chance.millis(0..10_000)).await;
    next.client.kill();
    Writer::open(cluster, volume, volume.host + 2, chance).await.map_err(explain)
}

/// Records the doubt, as a census would, and what the operator does about it.
async fn cut_log(cluster: &Cluster, id: VolumeId) -> Result<(), String> {
    let service = &cluster.metadata.service;
    let found = service.volume_by_id(id).await.map_err(|error| chain(&error))?;
    let (revision, volume) = found.ok_or("the volume is gone")?;
    let census = Census { revision, end_in_doubt: volume.end_of_windows(), ..Census::default() };
    let doubt = Command::RecordFindings(vec![(id, Findings { census, ..Findings::default() })]);
    for command in [doubt, Command::CutLog(id), Command::AcknowledgeLoss(id)] {
        cluster.execute(command).await.map_err(|error| chain(&error))?;
    }
    Ok(())
}

/// Changes a whole sector, as a tear would. `None` if the node has no open block of the volume.
fn rot_end(node: &Node, volume: VolumeId, chance: &Chance) -> Option<()> {
    let running = node.incarnation()?;
    let mut blocks = running.store().list(None, usize::MAX).into_iter();
    let (block, state) =
        blocks.rfind(|(block, _)| block.volume == volume && block.kind == BlockKind::Data)?;
    let BlockState::Open { length } = state else { return None };
    let sector = running.store().place_of(block)? + chance.within(0..(length / 512).into()) * 512;
    let data = Path::new("/data/block/data-current.blk");
    (sector..sector + 512).for_each(|at| node.disk().corrupt(data, at));
    Some(())
}

fn cut_power(writer: &Writer<'_>) {
    writer.client.kill();
    writer.cluster.nodes.iter().for_each(|node| node.stop(End::Power));
}

fn start(cluster: &Cluster, nodes: &[usize]) {
    nodes.iter().for_each(|node| _ = cluster.nodes[*node].start(&cluster.nodes));
}
