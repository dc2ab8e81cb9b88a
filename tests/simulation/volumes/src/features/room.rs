//! The oracle for space: while the live data fits, a cluster that is left alone returns to taking writes.
//!
//! A volume fills unequal stores until it is refused for good, and a second one may take what is left of the cold class. Half
//! of the first is trimmed, in ranges smaller than a block, and its snapshot is deleted. Then it
//! must take writes again, also after a crash, and overwrites must never get stuck. No data becomes cold by its age. In some seeds, histories must give way.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use torus_blockstore::{BlockStore, ErasureCode, VolumeId};
use torus_distributor::Balancer;
use torus_metadata::{Command, Queries, VolumeSetting};
use torus_simulation::{Chance, Isolation, PlantedBug, Report, Simulation};
use torus_volume::{Aging, Error, Volume};

use super::site::Site;
use super::{Checked, check, line, persist, require};
use crate::BLOCK_SIZE;
use crate::Context;
use crate::cluster::{Client, Cluster, volume_name};
use crate::history::Histories;
use crate::hosts::Layout;
use crate::node::{End, Node};
use crate::swarm::Swarm;

/// This simulation, for batches and the command line.
pub const ROOM: Simulation<RoomBug> = Simulation {
    program: "simulate-room",
    simulate,
    isolation: Isolation::Thread,
    expected_events: |_| vec!["a cluster was full of cold data", "a full cluster lost power"],
    complete_seeds: 12,
};

/// Bytes of a write or a trim: about a quarter of a block.
const CHUNK: u32 = 16 << 10;
/// Between two writes. Peers report their space twice a second, and the reserves of these stores are tiny.
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoomBug {
    /// R1: peers neither make data cold early, nor pack their pieces.
    NoUpkeep,
}

impl PlantedBug for RoomBug {
    const ALL: &[Self] = &[Self::NoUpkeep];

    fn name(self) -> &'static str {
        "R1"
    }

    fn is_available(self) -> bool {
        true
    }
}

fn simulate(seed: u64, bug: Option<RoomBug>, is_verbose: bool) -> Report {
    let chance = Chance::new(seed, "room");
    let layout = Layout::draw(&chance, 3);
    let layout = if chance.percent(40) { layout.with_classes(&chance) } else { layout };
    let nodes = layout.nodes().unwrap_or_default();
    let swarm = Swarm {
        layout,
        capacities: (0..nodes).map(|_| *chance.pick(&[128, 128, 192, 256])).collect(),
        pages: 1 << 16,
        codes: true,
        volumes: 2,
        homes: chance.percent(30),
        histories: Some(Chance::new(seed, "histories"))
            .filter(|it| it.percent(40))
            .as_ref()
            .map(Histories::draw),
        delay_ms: 0..2,
        ttl_ms: 5000,
        window_blocks: *chance.pick(&[16, 128]),
        checkpoint_bytes: *chance.pick(&[1 << 20, 256 << 20]),
        aging: Aging { compacted_blocks_min: 1, ..Aging::default() },
        ..Swarm::quiet(nodes, 3)
    };
    check(seed, swarm, is_verbose, async |context| {
        timeout(Duration::from_secs(7200), run(context, chance, bug)).await.map_err(line)?
    })
}

async fn run(context: &Arc<Context>, chance: Chance, bug: Option<RoomBug>) -> Checked {
    let site = match bug {
        Some(RoomBug::NoUpkeep) => None,
        None => Some(Site::start(context, 0).await?),
    };
    let cluster = &match &site {
        Some(site) => Arc::clone(&site.cluster),
        None => Cluster::start(context).await.map_err(line)?,
    };
    let (volume, has_code) = prepare(cluster, &chance).await?;
    let mut guest = Guest::open(cluster, 0, BTreeMap::new()).await?;
    let mut neighbour = Guest::open(cluster, 1, BTreeMap::new()).await?;
    guest.fill(chance.within(1..200)).await?;
    let snapshot = guest.volume.snapshot("early", 1).await.ok();
    let end = guest.fill(u64::MAX).await?;
    neighbour.fill(*chance.pick(&[0, u64::MAX])).await?;
    let is_cold = cluster.volumes().await[&volume_name(0)].cooling.cold.is_some();
    require(is_cold || !has_code, "writes are refused, and no data is cold")?;
    if is_cold {
        context.trace.sometimes("a cluster was full of cold data");
    }
    for chunk in (1..end).step_by(2) {
        guest.volume.write_zeroes(offset(chunk), CHUNK.into(), false).await.map_err(line)?;
        guest.content.insert(chunk, 0);
    }
    if let Some(snapshot) = snapshot {
        cluster
            .execute(Command::DeleteSnapshot { volume, snapshot, force: false })
            .await
            .map_err(line)?;
    }
    let stuck = |what| format!("{what}; the stores have {:?}", fills(cluster));
    persist("a flush", async || guest.volume.flush().await.map_err(line)).await.map_err(stuck)?;
    if chance.percent(30) {
        sleep(chance.millis(0..5000)).await;
        guest.client.kill();
        for node in &cluster.nodes {
            node.stop(End::Power);
            node.start(&cluster.nodes);
        }
        context.trace.sometimes("a full cluster lost power");
        guest = Guest::open(cluster, 0, guest.content).await.map_err(stuck)?;
    }
    for (_, byte) in (0..end).zip((2..u8::MAX).cycle()) {
        let chunk = chance.within(0..end / 2) * 2;
        let write = async || require(guest.write(chunk, byte).await?, "there is no space");
        persist("an overwrite", write).await.map_err(stuck)?;
    }
    guest.verify().await?;
    neighbour.verify().await
}

/// Chooses the settings of the volumes and the weights. Returns the first volume, and whether it has a code.
async fn prepare(cluster: &Cluster, chance: &Chance) -> Checked<(VolumeId, bool)> {
    let volumes = cluster.volumes().await;
    let [first, second] = [0, 1].map(|it| &volumes[&volume_name(it)]);
    let set = |volume, setting| {
        cluster.execute(Command::ChangeVolume { volume, settings: vec![setting] })
    };
    set(second.id, VolumeSetting::Class(second.classes.cold_class.clone())).await.map_err(line)?;
    set(first.id, VolumeSetting::ColdAfterMs(7 * 24 * 3_600_000)).await.map_err(line)?;
    // Some codes are too wide for these disks. Such a volume keeps its copies.
    let code = VolumeSetting::ColdCode(Some(*chance.pick(&ErasureCode::ALL)));
    let has_code = set(first.id, code).await.is_ok();
    if chance.percent(50) {
        let ring = cluster.metadata.service.ring(None).await.map_err(line)?.ok_or("no ring")?;
        let mut ring = Balancer { volumes: &[], block_size: BLOCK_SIZE }.balance(&ring);
        ring.version.0 += 1;
        cluster.execute(Command::SetRing(ring)).await.map_err(line)?;
    }
    Ok((first.id, has_code))
}

struct Guest {
    client: Client,
    volume: Volume,
    /// The byte that fills each chunk.
    content: BTreeMap<u64, u8>,
}

impl Guest {
    async fn open(cluster: &Cluster, number: u32, content: BTreeMap<u64, u8>) -> Checked<Self> {
        let client = cluster.client(number);
        let open = async || client.open(&volume_name(number.into())).await.map_err(line);
        let volume = persist("opening", open).await?;
        Ok(Self { client, volume, content })
    }

    /// Appends chunks until it has `most`, or is refused. Returns how many it has.
    async fn fill(&mut self, most: u64) -> Checked<u64> {
        let mut end = self.content.len() as u64;
        while end < most && self.write(end, 1).await? {
            end += 1;
        }
        Ok(end)
    }

    /// Returns whether there was space.
    async fn write(&mut self, chunk: u64, byte: u8) -> Checked<bool> {
        sleep(PAUSE).await;
        match self.volume.write(offset(chunk), vec![byte; CHUNK as usize].into(), false).await {
            Err(Error::NoSpace) => return Ok(false),
            written => written.map_err(line)?,
        }
        self.content.insert(chunk, byte);
        Ok(true)
    }

    async fn verify(&self) -> Checked {
        for (chunk, byte) in &self.content {
            let found = self.volume.read(offset(*chunk), CHUNK).await.map_err(line)?.concat();
            require(found == [*byte; CHUNK as usize], format!("chunk {chunk} is wrong"))?;
        }
        Ok(())
    }
}

fn offset(chunk: u64) -> u64 {
    chunk * u64::from(CHUNK)
}

/// The used blocks of each node, and its capacity.
fn fills(cluster: &Cluster) -> Vec<(u64, u64)> {
    let used = |node: &Arc<Node>| node.incarnation().map_or(0, |it| it.store().used_blocks());
    cluster.nodes.iter().map(used).zip(cluster.context.swarm.capacities.clone()).collect()
}
