//! The oracle for time. With one sick disk or link, no request waits more than 2 s, volumes are fast again after 30 s,
//! and the peer is named after 60 s. Another client can take over meanwhile. With none, nobody is blamed, whatever the
//! load. After all disks were slow, I/O goes on within 2 s. Each run ends with a power cut, which must cost no flushed write.

mod guest;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use torus_blockstore::PeerId;
use torus_distributor::{Request, Response, Status};
use torus_health::{DiskFault, DiskStats, diagnose};
use torus_metadata::{Command, Healing, Meter, Queries, SlowPeers};
use torus_simulation::{Chance, Isolation, PlantedBug, Report, Simulation};

use self::guest::{Guest, PAGES};
use super::{Checked, check, line, persist, require};
use crate::Context;
use crate::cluster::{Client, Cluster, volume_name};
use crate::hardware::Slowness;
use crate::hosts::node_of;
use crate::node::{End, Node};
use crate::swarm::Swarm;

/// This simulation, for batches and the command line.
pub const SICK: Simulation<SickBug> = Simulation {
    program: "simulate-sick",
    simulate,
    isolation: Isolation::Thread,
    expected_events: |_| {
        vec!["a disk was named", "a link was named", "load blamed nobody", "a stall ended"]
    },
    complete_seeds: 40,
};

const LONGEST_WAIT: Duration = Duration::from_secs(2);
/// From the expiry of the lock on. A recovery has several steps, and each may wait for the sick peer.
const LONGEST_TAKEOVER: Duration = Duration::from_secs(10);
const HALF_A_MINUTE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SickBug {
    /// T1: writers wait for a slow peer that has no substitute.
    SlowPeerKept,
    /// T2: clients report nothing.
    NoComplaints,
}

impl PlantedBug for SickBug {
    const ALL: &[Self] = &[Self::SlowPeerKept, Self::NoComplaints];

    fn name(self) -> &'static str {
        ["T1", "T2"][self as usize]
    }

    fn is_available(self) -> bool {
        true
    }
}

/// Each has a size, which is a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sickness {
    Syncs,
    Reads,
    Distance,
    /// The size is the time that one page takes.
    Bandwidth,
    /// Only the client is cut off.
    Cut,
    Flapping,
}

struct Ward {
    cluster: Arc<Cluster>,
    client: Client,
    guests: Vec<Guest>,
    chance: Chance,
}

fn simulate(seed: u64, bug: Option<SickBug>, is_verbose: bool) -> Report {
    let chance = Chance::new(seed, "sick");
    let swarm = Swarm {
        volumes: if chance.percent(5) { 16 } else { chance.within(1..3) },
        pages: PAGES,
        delay_ms: 0..2,
        ttl_ms: 5000,
        window_blocks: *chance.pick(&[8, 128]),
        buffer_bytes: 2 << 20,
        ..Swarm::quiet(*chance.pick(&[3, 3, 4, 6]), *chance.pick(&[2, 3, 3]))
    };
    check(seed, swarm, is_verbose, async |context| {
        timeout(Duration::from_secs(900), run(context, chance, bug)).await.map_err(line)?
    })
}

async fn run(context: &Arc<Context>, chance: Chance, bug: Option<SickBug>) -> Checked {
    use Sickness::{Bandwidth, Cut, Distance, Flapping, Reads, Syncs};
    let cluster = Cluster::start(context).await.map_err(line)?;
    let (mut client, mut guests) = (cluster.client(0), Vec::new());
    let slow_peers = (bug == Some(SickBug::SlowPeerKept)).then_some(SlowPeers::Wait);
    client
        .execute(Command::SetHealing(Healing { slow_peers, ..Healing::default() }))
        .await
        .map_err(line)?;
    let is_ready = |node: &Arc<Node>| status_of(node).is_some_and(|it| !it.is_unchecked);
    persist("the start", async || {
        require(cluster.nodes.iter().all(is_ready), "a peer is not ready")
    })
    .await?;
    for name in (0..context.swarm.volumes).map(volume_name) {
        client.options.meter =
            Meter::start().map(Arc::new).filter(|_| bug != Some(SickBug::NoComplaints));
        let volume = client.open(&name).await.map_err(line)?;
        guests.push(Guest::start(name, volume, context.seed).await?);
    }
    let ward = Ward { cluster, client, guests, chance };
    let usual = mean(&ward.work(ward.chance.millis(10_000..15_000), 1).await?);
    if ward.chance.percent(20) {
        ward.overload().await?;
    } else if ward.chance.percent(15) {
        ward.stall().await?;
    } else {
        let sickness =
            *ward.chance.pick(&[Syncs, Syncs, Reads, Distance, Bandwidth, Cut, Flapping]);
        // The worst sizes lie just below a timeout.
        let ranges = [110..300, 300..900, 900..1100, 1100..2600, 2600..5100, 5100..9000];
        let size = ward.chance.millis(ward.chance.pick(&ranges).clone());
        let endured = ward.endure(sickness, size, usual).await;
        endured.map_err(|what| format!("{sickness:?} of {size:?}: {what}"))?;
    }
    ward.cut_power().await
}

impl Ward {
    async fn work(&self, time: Duration, pages: u64) -> Checked<Vec<Duration>> {
        let requests = try_join_all(self.guests.iter().map(|it| it.work(time, pages))).await?;
        Ok(requests.iter().flatten().map(|it| it.end - it.start).collect())
    }

    async fn endure(&self, sickness: Sickness, size: Duration, usual: Duration) -> Checked {
        let node = self.chance.pick(&self.cluster.nodes);
        let _flapping = self.infect(node, sickness, size);
        // The end of the log is still on the sick peer then.
        if self.cluster.context.swarm.replication == 3 && self.chance.percent(20) {
            return self.take_over().await;
        }
        let (early, late) =
            (self.work(HALF_A_MINUTE, 1).await?, self.work(HALF_A_MINUTE, 1).await?);
        let longest = early.iter().chain(&late).copied().max().unwrap_or_default();
        require(longest <= LONGEST_WAIT, format!("a request has waited {longest:?}"))?;
        require(
            mean(&late) <= 2 * usual,
            format!("requests take {:?}, not {usual:?}", mean(&late)),
        )?;
        let mut blamed = self.blamed().await?;
        let event = match (sickness, blamed.remove(&node.peer())) {
            (Sickness::Syncs, Some(DiskFault::SlowSyncs(_)))
            | (Sickness::Reads, Some(DiskFault::SlowReads(_))) => "a disk was named",
            (
                Sickness::Distance | Sickness::Bandwidth | Sickness::Cut,
                Some(DiskFault::Shunned(..)),
            ) => "a link was named",
            // It takes the probes of daemons to name that in time, which are not simulated.
            (Sickness::Flapping, None | Some(DiskFault::Shunned(..))) => "a link flapped",
            (_, found) => return Err(format!("the diagnosis is {found:?}")),
        };
        self.cluster.context.trace.sometimes(event);
        require(blamed.is_empty(), format!("others are blamed: {blamed:?}"))?;
        self.take_over().await
    }

    /// The next client knows nothing of the sick peer. With two copies it must wait for it, to learn where the log ends.
    async fn take_over(&self) -> Checked {
        if self.cluster.context.swarm.replication < 3 {
            return Ok(());
        }
        self.client.kill();
        let are_unlocked = async || {
            let volumes = self.cluster.metadata.service.volumes().await.map_err(line)?;
            require(volumes.volumes.values().all(|it| it.lock.is_none()), "a volume is locked")
        };
        persist("the expiry", are_unlocked).await?;
        let (next, began) = (self.cluster.client(0), Instant::now());
        let opened = try_join_all(self.guests.iter().map(|it| next.open(&it.name))).await;
        next.kill();
        opened.map_err(line)?;
        require(
            began.elapsed() <= LONGEST_TAKEOVER,
            format!("a takeover took {:?}", began.elapsed()),
        )
    }

    /// Disks hang one after the other, so that the client has something against all peers.
    async fn stall(&self) -> Checked {
        let Context { hardware, trace, .. } = &*self.cluster.context;
        let mut well = Instant::now();
        let stalling = async {
            for node in &self.cluster.nodes {
                let end = Instant::now() + self.chance.millis(500..9000);
                hardware
                    .set(node.host(), Slowness { hangs_until: Some(end), ..Slowness::default() });
                well = well.max(end);
                sleep(self.chance.millis(0..4000)).await;
            }
        };
        let working = self.guests.iter().map(|it| it.work(2 * HALF_A_MINUTE, 1));
        let ((), requests) = tokio::join!(stalling, try_join_all(working));
        let requests = requests?.concat();
        let longest = requests.iter().map(|it| it.end - it.start.max(well)).max();
        trace.sometimes("a stall ended");
        require(
            longest <= Some(LONGEST_WAIT),
            format!("a request has waited {longest:?} after a stall"),
        )
    }

    fn infect(
        &self,
        node: &Node,
        sickness: Sickness,
        size: Duration,
    ) -> Option<AbortOnDropHandle<()>> {
        let (network, mut slowness) = (Arc::clone(&self.cluster.network), Slowness::default());
        let (from, to) = (self.client.process.host.set(), node.host().set());
        match sickness {
            Sickness::Syncs => slowness.sync = size,
            Sickness::Reads => slowness.read = size,
            Sickness::Distance => slowness.distance = size / 2,
            Sickness::Bandwidth => slowness.per_kibibyte = size / 4,
            Sickness::Cut => _ = network.cut(from, to),
            Sickness::Flapping => {
                return Some(AbortOnDropHandle::new(tokio::spawn(async move {
                    loop {
                        let cut = network.cut(from, to);
                        sleep(size).await;
                        network.heal(cut);
                        sleep(size).await;
                    }
                })));
            }
        }
        self.cluster.context.hardware.set(node.host(), slowness);
        None
    }

    /// Fills the link of the client, and slows down all disks alike.
    async fn overload(&self) -> Checked {
        let Context { hardware, trace, .. } = &*self.cluster.context;
        let per_kibibyte = Duration::from_micros(self.chance.within(1000..4000));
        hardware.set(self.client.process.host, Slowness { per_kibibyte, ..Slowness::default() });
        let sync = self.chance.millis(0..1500) * u32::from(self.chance.percent(50));
        for node in &self.cluster.nodes {
            hardware.set(node.host(), Slowness { sync, ..Slowness::default() });
        }
        let pages = *self.chance.pick(&[1, 16, PAGES]);
        let complained = async {
            while self.client.services.pool.complaints(self.guests[0].volume.id()).is_empty() {
                sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            biased;
            () = complained => return Err(format!("load ({per_kibibyte:?}, {sync:?}, {pages}) is blamed on a peer")),
            worked = self.work(2 * HALF_A_MINUTE, pages) => drop(worked?),
        }
        trace.sometimes("load blamed nobody");
        let blamed = self.blamed().await?;
        require(blamed.is_empty(), format!("load is blamed on {blamed:?}"))
    }

    /// What `torusctl status` would say.
    async fn blamed(&self) -> Checked<BTreeMap<PeerId, DiskFault>> {
        let service = &self.cluster.metadata.service;
        let peers = service.peers().await.map_err(line)?;
        let disks = peers.iter().map(|peer| {
            let status = status_of(&self.cluster.nodes[node_of(peer.id)]).unwrap_or_default();
            DiskStats {
                peer,
                recent_sync_micros: status.sync_micros,
                sync_micros: status.sustained_sync_micros.unwrap_or_default(),
                read_micros: status.sustained_read_micros,
            }
        });
        Ok(diagnose(&Vec::from_iter(disks), &service.symptoms()).peers)
    }

    async fn cut_power(&self) -> Checked {
        let Cluster { nodes, network, context, .. } = &*self.cluster;
        self.client.kill();
        network.heal_all();
        for node in nodes {
            node.stop(End::Power);
            context.hardware.set(node.host(), Slowness::default());
            node.start(nodes);
        }
        let next = self.cluster.client(1);
        for guest in &self.guests {
            let volume =
                persist("opening", async || next.open(&guest.name).await.map_err(line)).await?;
            try_join_all((0..PAGES).map(|page| guest.verify(&volume, page))).await?;
        }
        Ok(())
    }
}

fn status_of(node: &Node) -> Option<Status> {
    match node.incarnation()?.service().execute(Request::FullStatus) {
        Ok((Response::FullStatus(status), _)) => Some(status),
        _ => None,
    }
}

fn mean(times: &[Duration]) -> Duration {
    times.iter().sum::<Duration>().div_f64(times.len().max(1) as f64)
}
