//! Fills a small cluster with changes and snapshots by the hundred, until it refuses more. Then all
//! volumes must still open, volumes and snapshots can be deleted, and the cluster takes writes again.
//!
//! Clients and nodes crash on the full cluster. There are no other faults, so that nothing but missing
//! space can stop a client.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use torus_blockstore::BlockStore;
use torus_simulation::Chance;
use torus_volume::{Error, Volume};

use super::check::{self, step};
use super::cluster::{Client, Cluster, Tracked, volume_name};
use super::node::{End, lock};
use super::oracle::{Generation, History, SECTOR, Snapshot, content};
use super::snapshots;
use super::{Context, chain};

/// How often the cluster is filled and freed.
const ROUNDS: u64 = 3;
/// More snapshots than fit into the cluster.
const MAX_SNAPSHOTS: u64 = 1000;
/// Between two snapshots, as a script takes them. Peers report their space only from time to time, so much faster
/// ones could use up the reserve of such small stores in between.
const PAUSE: Duration = Duration::from_millis(200);
/// Time limit for everything. A client that waits for space for ever must not stop the simulation.
const LONGEST: Duration = Duration::from_secs(7200);
/// Time limit until there is space again.
const SPACE_LIMIT: Duration = Duration::from_secs(60);
/// What a volume without snapshots may take in addition to twice its data, in blocks: short blocks and INodes
/// that are not merged yet.
const MORE_BLOCKS: u64 = 40;

/// Runs the rounds. Returns the simulated time.
pub(super) async fn run(context: Arc<Context>) -> u64 {
    let done = match Cluster::start(&context).await {
        Ok(cluster) => timeout(LONGEST, fill_and_free(&cluster))
            .await
            .unwrap_or_else(|_| Err("a client waits for space for ever".to_owned())),
        Err(error) => Err(format!("no cluster: {}", chain(&error))),
    };
    if let Err(what) = done {
        context.trace.violation(what);
    }
    context.trace.now_ms()
}

async fn fill_and_free(cluster: &Arc<Cluster>) -> Result<(), String> {
    let sectors = cluster.context.swarm.pages * 8;
    let mut volumes = Vec::new();
    for number in 0..cluster.context.swarm.volumes {
        let tracked = cluster.track(volume_name(number), History::new(sectors)).await;
        volumes.push(tracked.ok_or("there is no volume")?);
    }
    let chance = Chance::new(cluster.context.seed, "full cluster");
    for volume in &volumes {
        let open = Open::new(cluster, volume).await?;
        open.write(&chance).await.map_err(|error| chain(&error))?;
        open.close().await?;
    }
    for _ in 0..ROUNDS {
        fill(cluster, chance.pick(&volumes), &chance).await?;
        if chance.happens(300_000) {
            let node = chance.pick(&cluster.nodes);
            node.stop(End::Power);
            node.start(&cluster.nodes);
        }
        for volume in &volumes {
            let open = Open::new(cluster, volume).await?;
            if chance.happens(500_000) {
                open.close().await?;
            }
        }
        free(cluster, &volumes, &chance).await?;
    }
    for volume in &volumes {
        check::check_volume(cluster, volume).await?;
        check::check_space(cluster, volume).await?;
    }
    let most = volumes.len() as u64 * (cluster.context.swarm.pages / 8 + MORE_BLOCKS);
    for node in &cluster.nodes {
        let used = node.incarnation().map_or(0, |it| it.store().used_blocks());
        if used > most {
            return Err(format!("{used} blocks on a peer for {sectors} sectors without snapshots"));
        }
    }
    check::wait_for_copies(cluster).await
}

/// An open volume and the history of its writer. Dropping it kills the client.
struct Open<'a> {
    tracked: &'a Tracked,
    volume: Volume,
    generation: Arc<Mutex<Generation>>,
    _client: Client,
}

impl<'a> Open<'a> {
    /// Opens a volume and checks its content. The session of the former client may have to expire first.
    async fn new(cluster: &Arc<Cluster>, tracked: &'a Tracked) -> Result<Self, String> {
        let (client, volume) = check::open_at_last(cluster, tracked, tracked.host).await?;
        let found = check::read_at_last(&volume, tracked).await?;
        let name = &tracked.name;
        let generation = tracked.history.begin(found).map_err(|what| format!("{name}: {what}"))?;
        Ok(Self { tracked, volume, generation, _client: client })
    }

    /// Writes a page.
    async fn write(&self, chance: &Chance) -> Result<(), Error> {
        let first = chance.within(0..self.volume.size() / SECTOR / 8) * 8;
        let value = lock(&self.generation).fresh_value();
        let span = lock(&self.generation).issue(first, first + 8, value);
        let data = content(first, first + 8, value).into();
        let written = self.volume.write(first * SECTOR, data, false).await;
        match written {
            Ok(()) => lock(&self.generation).accept(span),
            Err(_) => lock(&self.generation).refuse(span),
        }
        written
    }

    async fn snapshot(&self, name: String) -> Result<(), Error> {
        let from = lock(&self.generation).accepted();
        self.volume.snapshot(&name, 0).await?;
        self.tracked.history.taken(Snapshot::new(name, &self.generation, from));
        Ok(())
    }

    async fn close(self) -> Result<(), String> {
        let accepted = lock(&self.generation).accepted();
        step(&self.tracked.name, "close", self.volume.close()).await?;
        lock(&self.generation).flushed(accepted)
    }
}

/// Changes a volume and takes snapshots until the cluster is full. Ends with a crash of the client or without.
async fn fill(cluster: &Arc<Cluster>, tracked: &Tracked, chance: &Chance) -> Result<(), String> {
    let trace = &cluster.context.trace;
    let open = Open::new(cluster, tracked).await?;
    for number in 0..MAX_SNAPSHOTS {
        sleep(PAUSE).await;
        let name = format!("s{}-{number}", trace.now_ms());
        let result = match open.write(chance).await {
            Ok(()) => open.snapshot(name).await,
            refused => refused,
        };
        match result {
            Ok(()) => {
                let accepted = lock(&open.generation).accepted();
                lock(&open.generation).flushed(accepted)?;
            }
            Err(Error::NoSpace) => {
                trace.sometimes("a cluster was filled with snapshots");
                trace.count("snapshots on a full cluster", number);
                return if chance.happens(500_000) { open.close().await } else { Ok(()) };
            }
            Err(error) => return Err(format!("{}: {}", tracked.name, chain(&error))),
        }
    }
    Err(format!("{MAX_SNAPSHOTS} snapshots fit into the cluster"))
}

/// Deletes all snapshots, and opens their volumes to free the space, as `torusctl` does. The volumes must take
/// writes again soon.
async fn free(cluster: &Arc<Cluster>, volumes: &[Tracked], chance: &Chance) -> Result<(), String> {
    for volume in volumes {
        while !volume.history.snapshots().is_empty() {
            snapshots::delete(cluster, volume, 0).await;
        }
        let open = Open::new(cluster, volume).await?;
        let reclaimed = async { open.volume.reclaim().await.map(drop) };
        step(&volume.name, "freeing space", reclaimed).await?;
        open.close().await?;
    }
    for volume in volumes {
        let (open, started) = (Open::new(cluster, volume).await?, Instant::now());
        while let Err(error) = open.write(chance).await {
            if !matches!(error, Error::NoSpace) || started.elapsed() > SPACE_LIMIT {
                return Err(format!("{}: no space again: {}", volume.name, chain(&error)));
            }
            sleep(Duration::from_millis(500)).await;
        }
        open.close().await?;
    }
    cluster.context.trace.sometimes("a full cluster took writes again");
    Ok(())
}
