//! The cluster of one run and the programs that use it. Only this module, `node` and `metadata`
//! know how the product is assembled.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use torus_blockstore::{
    BlockPool, BlockRef, BlockSpec, BlockStore, DiskClass, Epoch, SimDisk, Split, VolumeId,
};
use torus_distributor::Distributor;
use torus_metadata::{
    Answer, Classes, Command, Error, GlobalMetadata, Healing, HomePolicy, MetadataService, Outcome,
    Peer, ProtectedKey, Query, Ring, RingKind, RingMember, RingVersion, Scope, View,
    VolumeDefaults,
};
use torus_simulation::Chance;
use torus_volume::{
    Groups, JournalDirectory, OpenError, Options, PageCache, Services, Volume, VolumeKey, open,
    open_snapshot, restore,
};

use super::buggy_pool::BuggyPool;
use super::classes;
use super::groups::GroupSnapshot;
use super::hosts::node_of;
use super::metadata::{Hub, Opening};
use super::mutation::Mutation;
use super::network::{FIRST_CLIENT, Host, Network, Process};
use super::node::{Node, lock};
use super::oracle::{Clock, History};
use super::peers::SimPeers;
use super::{BLOCK_SIZE, Context, wall};

/// Process numbers of clients start here, above those of nodes.
const FIRST_PROCESS: u64 = 1 << 32;

/// Capacity in blocks that no run fills.
pub(crate) const LARGE_CAPACITY: u64 = 1 << 12;

/// All parts of the simulated cluster.
pub(crate) struct Cluster {
    pub(crate) context: Arc<Context>,
    pub(crate) network: Arc<Network>,
    pub(crate) metadata: Arc<Hub>,
    pub(crate) nodes: Vec<Arc<Node>>,
    next_process: AtomicU64,
    clients: Mutex<Vec<Arc<Process>>>,
    volumes: Mutex<Vec<Tracked>>,
    /// Shared by all clients, as if one program had all volumes open.
    groups: Groups,
    clock: Clock,
    /// The memory of each client host that survives processes, with its last process.
    memories: Mutex<BTreeMap<u32, (Arc<Process>, SimDisk)>>,
    /// Where each process keeps its writes for the next one.
    places: Mutex<BTreeMap<u64, JournalHome>>,
    pub(crate) group_snapshots: Mutex<Vec<GroupSnapshot>>,
}

/// Where a process keeps acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JournalHome {
    /// In the memory of this host.
    Host(u32),
    /// Where the next process does not find them.
    Own,
    /// It has none, as it only maintains volumes.
    Nowhere,
}

/// A volume with its recorded history.
#[derive(Clone)]
pub(crate) struct Tracked {
    /// The name under which it is created, also after a deletion.
    pub(crate) name: String,
    /// The ID of the current volume.
    id: Arc<Mutex<VolumeId>>,
    /// The first host of its clients.
    pub(crate) host: u32,
    pub(crate) history: Arc<History>,
}

/// Of encrypted volumes. It is always the same, so that their blocks are too.
pub(crate) const KEY: ProtectedKey = ProtectedKey {
    salt: [1; 16],
    memory_kib: 8,
    passes: 1,
    encrypted: [
        0x1d, 0xdb, 0xf9, 0x71, 0x9c, 0x32, 0x06, 0xb7, 0x9f, 0x46, 0x3c, 0xff, 0x0f, 0x16, 0xdd,
        0x42, 0xc5, 0xd6, 0xda, 0x46, 0x34, 0x3b, 0x18, 0x14, 0xb9, 0x12, 0x7c, 0xff, 0x97, 0xae,
        0x8b, 0x38, 0xb2, 0x5c, 0x00, 0xca, 0x62, 0x2f, 0x5d, 0x71, 0x74, 0xad, 0x31, 0xa6, 0x32,
        0x21, 0xd2, 0x22,
    ],
};

impl Cluster {
    /// Starts a cluster with all nodes in the ring and empty volumes.
    pub(crate) async fn start(context: &Arc<Context>) -> Result<Arc<Self>, Error> {
        Self::start_as(context, uuid::Uuid::from_u128(0xc105)).await
    }

    /// The same with the ID of the cluster.
    pub(crate) async fn start_as(
        context: &Arc<Context>,
        id: uuid::Uuid,
    ) -> Result<Arc<Self>, Error> {
        let network = Network::new(Arc::clone(context));
        let metadata = Hub::start(context, &network);
        let chance = Chance::new(context.seed, "cluster");
        let swarm = &context.swarm;
        let numbers = 0..u32::try_from(swarm.nodes).unwrap_or(0);
        let small = if swarm.full { Some(chance.within(0..swarm.nodes)) } else { None };
        let usual = if swarm.is_crammed { chance.within(100..400) } else { LARGE_CAPACITY };
        let nodes: Vec<_> = numbers
            .map(|index| {
                let is_small = small == Some(index.into());
                let usual = swarm.capacities.get(index as usize).copied().unwrap_or(usual);
                let capacity = if is_small { chance.within(6..24) } else { usual };
                Node::new(context, &network, &metadata, index, capacity)
            })
            .collect();
        let cluster = Arc::new(Self {
            context: Arc::clone(context),
            network,
            metadata,
            nodes,
            next_process: AtomicU64::new(FIRST_PROCESS),
            clients: Mutex::default(),
            volumes: Mutex::default(),
            groups: Groups::default(),
            clock: Clock::default(),
            memories: Mutex::default(),
            places: Mutex::default(),
            group_snapshots: Mutex::default(),
        });
        cluster
            .initialise(
                id,
                *chance.pick(&[RingKind::Mod, RingKind::Mod, RingKind::Mod, RingKind::Ketama]),
            )
            .await?;
        for node in &cluster.nodes {
            node.start(&cluster.nodes);
        }
        Ok(cluster)
    }

    async fn initialise(&self, cluster: uuid::Uuid, kind: RingKind) -> Result<(), Error> {
        let global =
            GlobalMetadata { cluster, block_size: BLOCK_SIZE, block_spec: BlockSpec::default() };
        let ring = self.ring(RingVersion(1), RingKind::Empty, &[]);
        self.execute(Command::Init { global, ring }).await?;
        for node in &self.nodes {
            self.execute(Command::RegisterPeer(self.peer(node_of(node.peer())))).await?;
        }
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        self.execute(Command::SetRing(self.ring(RingVersion(2), kind, &all))).await?;
        // Nodes are often down for longer.
        let healing = Healing { after_ms: Some(10_000), ..Healing::default() };
        self.execute(Command::SetHealing(healing)).await?;
        classes::describe_all(self).await;
        let mut defaults = VolumeDefaults {
            is_compressed: self.context.swarm.compressed,
            home: self.context.swarm.homes.then_some(HomePolicy::Follow),
            history_ms: self.context.swarm.histories.map(|it| it.period_ms),
            ..VolumeDefaults::default()
        };
        if self.context.swarm.layout.has_classes() {
            let has_classes = Chance::new(self.context.seed, "default classes").percent(70);
            let [class, cold_class] =
                [false, true].map(|it| has_classes.then(|| DiskClass::of_disk(it)));
            defaults.classes = Classes {
                class,
                cold_class,
                cold_code: None,
                cold_after_ms: Some(classes::COLD_AFTER_MS),
            };
        }
        self.execute(Command::SetVolumeDefaults(defaults)).await?;
        for volume in 0..self.context.swarm.volumes {
            let (name, size) = (volume_name(volume), self.context.swarm.pages * 4096);
            let key = self.context.swarm.encrypted.then_some(KEY);
            self.execute(Command::CreateVolume { name, size, spec: None, key }).await?;
        }
        Ok(())
    }

    pub(crate) fn peer(&self, node: usize) -> Peer {
        let layout = &self.context.swarm.layout;
        let zone = layout.zone(node).map(|zone| format!("zone-{zone}")).unwrap_or_default();
        Peer::new(
            self.nodes[node].peer(),
            format!("host-{}:{}", layout.host(node), node + 1),
            zone,
            self.context.swarm.capacities.get(node).copied().unwrap_or(100),
        )
    }

    fn ring(&self, version: RingVersion, kind: RingKind, members: &[usize]) -> Ring {
        // No other kind knows hosts.
        let has_hosts = self.context.swarm.layout.nodes().is_some() && !members.is_empty();
        let kind = if has_hosts { RingKind::Ketama } else { kind };
        let peers = members.iter().map(|&node| self.peer(node));
        let members = peers
            .map(|peer| RingMember::new(peer.id, peer.size_blocks, peer.failure_domain()))
            .collect();
        let split = (self.context.swarm.homes && has_hosts).then_some(Split::Even);
        Ring { version, kind, replication: self.context.swarm.replication, members, split }
    }

    /// Whether these nodes have a host for each copy.
    pub(crate) fn are_enough(&self, nodes: &[usize]) -> bool {
        let swarm = &self.context.swarm;
        swarm.layout.count_in_each_class(nodes) >= swarm.replication as usize
    }

    /// Replaces the ring by one of these nodes.
    pub(crate) async fn change_ring(&self, kind: RingKind, members: &[usize]) {
        let Ok(Answer::Ring { ring: Some(now), .. }) =
            self.metadata.service.query(Query::Ring(None)).await
        else {
            return;
        };
        let ring = self.ring(RingVersion(now.version.0 + 1), kind, members);
        if self.execute(Command::SetRing(ring)).await.is_ok() {
            self.context.trace.note("ring", &[now.version.0 + 1, members.len() as u64]);
            if !self.context.are_faults_over() {
                self.context.trace.sometimes("the ring changed");
            }
        }
    }

    /// The nodes that were not removed.
    pub(crate) fn left(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&index| !self.nodes[index].is_gone()).collect()
    }

    /// Drains a node and removes it for good, as an operator does. Gives up if that takes too long, or if
    /// too few nodes would be left.
    pub(crate) async fn remove(&self, node: &Arc<Node>) {
        let others: Vec<usize> = self
            .left()
            .into_iter()
            .filter(|&index| self.nodes[index].peer() != node.peer())
            .collect();
        if !self.are_enough(&others) || node.is_gone() {
            return;
        }
        self.change_ring(RingKind::Mod, &others).await;
        let Some(ring) = self.present_ring().await else { return };
        for _ in 0..120 {
            sleep(Duration::from_millis(500)).await;
            if self.context.are_faults_over() {
                return;
            }
            // First, as writers may still use it until they know the ring.
            let is_settled = |volume: &torus_metadata::Volume| {
                volume.windows.iter().all(|window| window.ring >= ring.version)
            };
            let is_settled = self.volumes().await.values().all(is_settled);
            let store = node.incarnation();
            let is_empty = store.is_some_and(|it| it.store().used_blocks() == 0);
            let is_drained = is_settled && is_empty || self.context.planted(Mutation::EarlyRemoval);
            if is_drained && self.execute(Command::RemovePeer(node.peer())).await.is_ok() {
                self.context.trace.sometimes("a node was drained and removed for good");
                return node.remove();
            }
        }
    }

    /// The current ring.
    pub(crate) async fn present_ring(&self) -> Option<Ring> {
        match self.metadata.service.query(Query::Ring(None)).await {
            Ok(Answer::Ring { ring, .. }) => ring,
            _ => None,
        }
    }

    /// The volumes according to the metadata, by name.
    pub(crate) async fn volumes(&self) -> BTreeMap<String, torus_metadata::Volume> {
        match self.metadata.service.query(Query::Volumes).await {
            Ok(Answer::Volumes { volumes, .. }) => {
                volumes.into_iter().map(|volume| (volume.name.clone(), volume)).collect()
            }
            _ => BTreeMap::new(),
        }
    }

    pub(crate) async fn execute(&self, command: Command) -> Result<Outcome, Error> {
        self.metadata.service.execute(command).await.map(|applied| applied.outcome)
    }

    /// The volumes with a recorded history.
    pub(crate) fn tracked(&self) -> Vec<Tracked> {
        lock(&self.volumes).clone()
    }

    /// Starts to record the history of a volume; `None` if it does not exist.
    pub(crate) async fn track(&self, name: String, history: History) -> Option<Tracked> {
        let id = Arc::new(Mutex::new(self.volumes().await.get(&name)?.id));
        let mut volumes = lock(&self.volumes);
        let host = 2 * u32::try_from(volumes.len()).unwrap_or(0);
        let history = Arc::new(history.timed_by(&self.clock));
        let tracked = Tracked { name, id, host, history };
        volumes.push(tracked.clone());
        Some(tracked)
    }

    /// A volume according to the metadata, unless it was deleted.
    pub(crate) async fn present(&self, volume: &Tracked) -> Option<torus_metadata::Volume> {
        let id = *lock(&volume.id);
        self.volumes().await.into_values().find(|present| present.id == id)
    }

    /// Opens a volume under its current name.
    pub(crate) async fn open(
        &self,
        client: &Client,
        volume: &Tracked,
    ) -> Result<Volume, OpenError> {
        match self.present(volume).await {
            Some(present) => client.open(&present.name).await,
            None => Err(OpenError::NoSuchVolume { name: volume.name.clone() }),
        }
    }

    /// Uses the volume that was created after a deletion in place of the old one. Returns whether
    /// it exists.
    pub(crate) async fn adopt(&self, volume: &Tracked) -> bool {
        let volumes = self.volumes().await;
        let Some(new) = volumes.get(&volume.name) else { return false };
        *lock(&volume.id) = new.id;
        volume.history.start_over();
        self.context.trace.sometimes("a deleted volume was created again");
        true
    }

    /// Kills all clients.
    pub(crate) fn kill_clients(&self) {
        lock(&self.clients).drain(..).for_each(|client| client.kill());
    }

    /// Starts a client on this host.
    pub(crate) fn client(&self, host: u32) -> Client {
        let mut client = self.client_without_journal(host);
        client.options.attracts_home = self.context.swarm.homes;
        let has_journal = self.context.swarm.journals;
        client.options.journal = has_journal.then(|| self.journal(host, &client.process));
        client
    }

    fn client_without_journal(&self, host: u32) -> Client {
        self.program_on(Host(FIRST_CLIENT + host))
    }

    /// Starts a program without a journal, also on the host of a node.
    pub(crate) fn program_on(&self, host: Host) -> Client {
        let number = self.next_process.fetch_add(1, Ordering::Relaxed);
        let process = Process::new(host, number);
        let mut clients = lock(&self.clients);
        clients.retain(|client| !client.is_dead());
        clients.push(Arc::clone(&process));
        drop(clients);
        let (peers, connectors) =
            SimPeers::start(&self.context, &self.network, &process, &self.nodes, None);
        let metadata = self.metadata.endpoint(&process) as Arc<dyn MetadataService>;
        let view = View::new(Arc::clone(&metadata), Scope::InUse);
        let pool = Distributor::new(BLOCK_SIZE, Arc::new(peers.clone()), view.clone());
        let pool: Arc<dyn BlockPool> = match self.context.mutation {
            Some(mutation) => Arc::new(BuggyPool {
                inner: Arc::new(pool),
                mutation,
                has_recovered: AtomicBool::new(false),
            }),
            None => Arc::new(pool),
        };
        let swarm = &self.context.swarm;
        let options = Options {
            session_ttl: Duration::from_millis(swarm.ttl_ms),
            attach_timeout: Duration::from_secs(20),
            window_blocks: swarm.window_blocks,
            checkpoint_bytes: swarm.checkpoint_bytes,
            cache: PageCache::new(swarm.cache_bytes).unwrap_or_default(),
            buffer_bytes: swarm.buffer_bytes,
            map_bytes: swarm.map_bytes,
            aging: swarm.aging,
            unlock: |_, key| {
                ready(VolumeKey::new(&key, b"secret").map_err(io::Error::other)).boxed()
            },
            ..Options::new(
                "clients".to_owned(),
                if swarm.histories.is_some() { wall::now_ms } else { || 1 },
            )
        };
        let services = Services { pool, meta: metadata, groups: self.groups.clone(), view };
        Client { process, services, options, peers, _connectors: connectors }
    }
}

impl Cluster {
    /// Starts a program on this host that maintains volumes for others.
    pub(crate) fn maintainer(&self, host: u32) -> Client {
        let mut client = self.client_without_journal(host);
        lock(&self.places).insert(client.process.number, JournalHome::Nowhere);
        client.options.keeps_writer = true;
        client
    }

    /// Where a new process of a host finds the journals of the former one. If that still runs, they are
    /// in different containers.
    pub(crate) fn journal(&self, host: u32, process: &Arc<Process>) -> JournalDirectory {
        let new = SimDisk::new(0, 1 << 30);
        let mut memories = lock(&self.memories);
        let (user, disk) =
            memories.entry(host).or_insert_with(|| (Arc::clone(process), new.clone()));
        let (place, disk) = match user.number == process.number {
            true => (JournalHome::Host(host), new),
            false if user.is_dead() => {
                (*user, *disk) = (Arc::clone(process), disk.after_kill());
                (JournalHome::Host(host), disk.clone())
            }
            false => (JournalHome::Own, new),
        };
        lock(&self.places).insert(process.number, place);
        JournalDirectory {
            disk: disk.shared(),
            path: "/journal".into(),
            reserved: 0,
            protect: |_| Ok(()),
        }
    }

    /// Whether the client of a volume has all acknowledged writes of `last`, which opened it with `epoch`: since then,
    /// only programs that share their memory have opened it, and others that maintained it.
    pub(crate) async fn has_continued(
        &self,
        volume: &Tracked,
        (last, epoch): (&Process, Epoch),
    ) -> bool {
        let Some(now) = self.present(volume).await else { return false };
        let places = lock(&self.places);
        let Some(place) = places.get(&last.number) else { return false };
        let keeps = |opening: &Opening| match places.get(&opening.process) {
            Some(JournalHome::Nowhere) => true,
            Some(JournalHome::Own) => opening.has_writer && opening.process == last.number,
            other => opening.has_writer && other == Some(place),
        };
        self.metadata.openings_after(now.id, epoch).iter().all(keeps)
    }

    /// Whether a program has opened a volume to maintain it, after this epoch.
    pub(crate) async fn was_maintained(&self, volume: &Tracked, epoch: Epoch) -> bool {
        let Some(now) = self.present(volume).await else { return false };
        let places = lock(&self.places);
        let openings = self.metadata.openings_after(now.id, epoch);
        openings.iter().any(|opening| places.get(&opening.process) == Some(&JournalHome::Nowhere))
    }
}

pub(crate) fn volume_name(number: u64) -> String {
    format!("volume-{number}")
}

/// A program that uses a volume.
pub(crate) struct Client {
    pub(crate) process: Arc<Process>,
    pub(crate) services: Services,
    pub(crate) options: Options,
    pub(crate) peers: SimPeers,
    _connectors: Vec<AbortOnDropHandle<()>>,
}

impl Drop for Client {
    fn drop(&mut self) {
        self.process.kill();
    }
}

impl Client {
    /// Opens a volume when the ring and the peers are known.
    pub(crate) async fn open(&self, name: &str) -> Result<Volume, OpenError> {
        self.wait_for_cluster().await?;
        open(self.services.clone(), name, self.options.clone()).await
    }

    /// Restores a volume to a snapshot when the ring and the peers are known.
    pub(crate) async fn restore(&self, name: &str, snapshot: &str) -> Result<(), OpenError> {
        self.wait_for_cluster().await?;
        restore(self.services.clone(), name, snapshot, self.options.clone()).await
    }

    pub(crate) async fn wait_for_cluster(&self) -> Result<(), OpenError> {
        let known = self.services.view.wait_for(|known| known.ring.clone());
        match timeout(Duration::from_secs(20), known).await {
            Ok(_) => Ok(()),
            Err(_) => Err(OpenError::TimedOut),
        }
    }

    /// Opens a snapshot for reading.
    pub(crate) async fn open_snapshot(
        &self,
        name: &str,
        snapshot: &str,
    ) -> Result<Volume, OpenError> {
        open_snapshot(self.services.clone(), name, snapshot, self.options.clone()).await
    }

    /// Sends a command over this program's connection to the metadata.
    pub(crate) async fn execute(&self, command: Command) -> Result<Outcome, Error> {
        self.services.meta.execute(command).await.map(|applied| applied.outcome)
    }

    /// Sends a command until it is answered.
    pub(crate) async fn execute_until_answered(&self, command: Command) -> Result<Outcome, Error> {
        let answered = self.services.meta.execute_until_answered(command).await;
        answered.map(|applied| applied.outcome)
    }

    /// The volume's own blocks that it needs.
    pub(crate) async fn needed(
        &self,
        volume: &torus_metadata::Volume,
    ) -> Result<BTreeSet<BlockRef>, String> {
        let needed = torus_volume::needed_blocks(&self.services, volume).await;
        needed.map_err(|error| super::chain(&error))
    }

    /// Kills the program. Messages that it has sent may still arrive.
    pub(crate) fn kill(&self) {
        self.process.kill();
    }
}
