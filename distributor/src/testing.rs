//! A test cluster in one process. The peers listen on loopback and have stores in memory that fail
//! on demand. The metadata service is in memory too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use md5::{Digest, Md5};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use torus_blockstore::{
    BlockIndex, BlockKind, BlockRef, BlockSpec, BlockState, BlockStore, Error, FenceTable,
    Geometry, INodeIndex, Mfile, MfileOptions, PeerId, PeerIdentity, Seal, SimDisk, Temp, VolumeId,
};
use torus_metadata::TempService;
use torus_metadata_core::{
    Answer, Command, GlobalMetadata, MetadataService, Outcome, Peer, Query, Ring, RingKind,
    RingMember, RingVersion, Scope, View,
};
use uuid::Uuid;

use crate::{Distributor, Identity, PeerServer, Placer, TcpPeers};

pub(crate) const BLOCK_SIZE: u32 = 64 * 1024;
pub(crate) const CLUSTER: Uuid = Uuid::from_u128(0xc105);

pub(crate) fn peer(number: u128) -> PeerId {
    PeerId::decode(number.to_be_bytes())
}

pub(crate) fn volume(number: u64) -> VolumeId {
    VolumeId::new(number).unwrap()
}

/// Data block `index` of volume 1.
pub(crate) fn block(index: u64) -> BlockRef {
    BlockRef {
        volume: volume(1),
        kind: BlockKind::Data,
        inode: INodeIndex(1),
        index: BlockIndex(index),
    }
}

/// Bytes without a pattern, which are always the same.
pub(crate) fn noise(length: usize) -> Vec<u8> {
    (0_u32..).flat_map(|word| Md5::digest(word.to_le_bytes())).take(length).collect()
}

/// Opens the store of peer 1, with room for four blocks, and its fences.
pub(crate) fn store_on(disk: &SimDisk, block_size: u32) -> (Mfile, Arc<FenceTable>) {
    let identity = Arc::new(PeerIdentity::open(disk.shared(), "/data".as_ref(), peer(1)).unwrap());
    let options = MfileOptions { block_size, capacity_bytes: 4 * u64::from(block_size) };
    let store = Mfile::open(Arc::clone(&identity), options).unwrap();
    (store, Arc::new(FenceTable::open(&identity).unwrap()))
}

/// A store in memory with simulated disk faults.
pub(crate) struct FaultyStore {
    temp: Temp,
    /// Blocks that are reported as unsettled.
    pub(crate) unsettled: Mutex<BTreeSet<BlockRef>>,
    /// Blocks whose content is corrupt.
    pub(crate) corrupt: Mutex<BTreeSet<BlockRef>>,
    pub(crate) sync_fails: AtomicBool,
    /// Syncs wait while a test holds this lock.
    pub(crate) sync_lock: Mutex<()>,
    /// Puts of volume 1 wait while a test holds this lock.
    pub(crate) put_lock: Mutex<()>,
}

impl FaultyStore {
    pub(crate) fn new(capacity_blocks: u64) -> Arc<Self> {
        Arc::new(Self {
            temp: Temp::new(Geometry { block_size: BLOCK_SIZE, capacity_blocks }),
            unsettled: Mutex::default(),
            corrupt: Mutex::default(),
            sync_fails: AtomicBool::new(false),
            sync_lock: Mutex::default(),
            put_lock: Mutex::default(),
        })
    }

    fn is_unsettled(&self, block: BlockRef) -> bool {
        self.unsettled.lock().contains(&block)
    }
}

impl BlockStore for FaultyStore {
    fn geometry(&self) -> Geometry {
        self.temp.geometry()
    }

    fn used_blocks(&self) -> u64 {
        self.temp.used_blocks()
    }

    fn append_checked(
        &self,
        block: BlockRef,
        offset: u32,
        data: &[u8],
        crc: u32,
        past_cache: bool,
    ) -> Result<(), Error> {
        if self.is_unsettled(block) {
            return Err(Error::Unsettled { block });
        }
        self.temp.append_checked(block, offset, data, crc, past_cache)
    }

    fn read(&self, block: BlockRef, offset: u32, buffer: &mut [u8]) -> Result<(), Error> {
        if let (true, Some(BlockState::Open { length })) =
            (self.is_unsettled(block), self.temp.state(block))
        {
            // Unwritten parts of a slot contain old data.
            let end = (length.saturating_sub(offset) as usize).min(buffer.len());
            buffer[end..].fill(0xee);
            return self.temp.read(block, offset, &mut buffer[..end]);
        }
        self.temp.read(block, offset, buffer)?;
        if self.corrupt.lock().contains(&block)
            && let Some(first) = buffer.first_mut()
        {
            *first ^= 1;
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        drop(self.sync_lock.lock());
        if self.sync_fails.load(Ordering::Relaxed) {
            return Err(Error::Poisoned { path: "rigged".into() });
        }
        self.temp.sync()
    }

    fn seal(&self, block: BlockRef, seal: Seal) -> Result<(), Error> {
        if self.is_unsettled(block) && self.corrupt.lock().contains(&block) {
            return Err(Error::Checksum { block, expected: seal.crc, found: !seal.crc });
        }
        self.temp.seal(block, seal)?;
        self.unsettled.lock().remove(&block);
        Ok(())
    }

    fn put(&self, block: BlockRef, data: &[u8]) -> Result<(), Error> {
        if block.volume == volume(1) {
            drop(self.put_lock.lock());
        }
        self.temp.put(block, data)?;
        self.unsettled.lock().remove(&block);
        self.corrupt.lock().remove(&block);
        Ok(())
    }

    fn put_piece(&self, name: BlockRef, seal: Seal, data: &[u8]) -> Result<(), Error> {
        self.temp.put_piece(name, seal, data)?;
        self.corrupt.lock().remove(&name);
        Ok(())
    }

    fn content_seal(&self, name: BlockRef) -> Option<Seal> {
        self.temp.content_seal(name).filter(|_| !self.is_unsettled(name))
    }

    fn state(&self, block: BlockRef) -> Option<BlockState> {
        let state = self.temp.state(block)?;
        Some(if self.is_unsettled(block) { BlockState::Unsettled } else { state })
    }

    fn delete(&self, block: BlockRef) -> Result<bool, Error> {
        self.unsettled.lock().remove(&block);
        self.corrupt.lock().remove(&block);
        self.temp.delete(block)
    }

    fn list(&self, after: Option<BlockRef>, limit: usize) -> Vec<(BlockRef, BlockState)> {
        let blocks = self.temp.list(after, limit).into_iter();
        let state = |state, block| {
            if self.is_unsettled(block) { BlockState::Unsettled } else { state }
        };
        blocks.map(|(block, found)| (block, state(found, block))).collect()
    }
}

/// A peer with its store and, while it runs, its server.
pub(crate) struct Node {
    pub(crate) peer: PeerId,
    pub(crate) store: Arc<FaultyStore>,
    pub(crate) fences: Arc<FenceTable>,
    pub(crate) server: PeerServer,
    pub(crate) address: String,
    acceptor: Option<AbortOnDropHandle<()>>,
}

impl Node {
    pub(crate) async fn start(number: u128, capacity_blocks: u64) -> Self {
        let store = FaultyStore::new(capacity_blocks);
        let fences = Arc::new(FenceTable::in_memory());
        let identity = Identity { cluster: CLUSTER, peer: peer(number) };
        let server =
            PeerServer::start(identity, Arc::clone(&store) as _, Arc::clone(&fences)).unwrap();
        let mut node = Self {
            peer: identity.peer,
            store,
            fences,
            server,
            address: "127.0.0.1:0".to_owned(),
            acceptor: None,
        };
        node.listen().await;
        node
    }

    async fn listen(&mut self) {
        let listener = TcpListener::bind(&self.address).await.unwrap();
        self.address = listener.local_addr().unwrap().to_string();
        let server = self.server.clone();
        self.acceptor = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = server.clone();
                stream.set_nodelay(true).unwrap();
                let (reader, writer) = stream.into_split();
                // Some tests break connections on purpose.
                tokio::spawn(async move { server.serve(reader, writer, None).await.ok() });
            }
        })));
    }

    /// Closes the node's connections and stops listening.
    pub(crate) async fn kill(&mut self) {
        if let Some(acceptor) = self.acceptor.take() {
            acceptor.abort();
            // The port is released when the task has ended.
            acceptor.await.ok();
        }
        self.server.shut_down();
    }

    /// Starts the node again with its stored blocks. Open blocks become unsettled.
    pub(crate) async fn restart(&mut self) {
        for (block, state) in self.store.list(None, usize::MAX) {
            if matches!(state, BlockState::Open { .. }) {
                self.store.unsettled.lock().insert(block);
            }
        }
        let (store, fences) = (Arc::clone(&self.store), Arc::clone(&self.fences));
        self.server = PeerServer::start(self.server.identity(), store, fences).unwrap();
        self.listen().await;
    }

    pub(crate) fn holds(&self, block: BlockRef) -> bool {
        self.store.state(block).is_some()
    }
}

/// The metadata of a cluster without peers.
pub(crate) async fn initialised(replication: u32) -> TempService {
    let metadata = TempService::new();
    let global = GlobalMetadata {
        cluster: CLUSTER,
        block_size: BLOCK_SIZE,
        block_spec: BlockSpec::default(),
    };
    let ring = Ring {
        version: RingVersion(1),
        kind: RingKind::Empty,
        replication,
        members: Vec::new(),
        split: None,
    };
    metadata.execute(Command::Init { global, ring }).await.unwrap();
    metadata
}

/// Peers 1, 2 and so on, and a client.
pub(crate) struct Cluster {
    pub(crate) metadata: Arc<TempService>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) pool: Distributor,
    pub(crate) view: View,
}

impl Cluster {
    /// Starts `count` peers. The first `members` of them are in the ring.
    pub(crate) async fn start(count: u128, members: u128, replication: u32) -> Self {
        Self::with_capacity(count, members, replication, 1000).await
    }

    /// Like [`start`](Self::start), with `capacity_blocks` blocks on each peer.
    pub(crate) async fn with_capacity(
        count: u128,
        members: u128,
        replication: u32,
        capacity_blocks: u64,
    ) -> Self {
        let metadata = Arc::new(initialised(replication).await);
        let mut nodes = Vec::new();
        for number in 1..=count {
            nodes.push(Node::start(number, capacity_blocks).await);
        }
        for node in &nodes {
            register(&metadata, node).await;
        }
        set_ring(&metadata, 2, replication, 1..=members).await;
        let service = Arc::clone(&metadata) as Arc<dyn MetadataService>;
        let view = View::new(service, Scope::All);
        let peers = TcpPeers::start(CLUSTER, BLOCK_SIZE, None, view.peers());
        let pool = Distributor::new(BLOCK_SIZE, Arc::new(peers), view.clone());
        Self { metadata, nodes, pool, view }
    }

    /// Creates a volume, and waits until the client knows it. `id` must be the next free ID.
    pub(crate) async fn create_volume(&self, id: u64, spec: Option<&str>) {
        let (name, size) = (format!("disk{id}"), 1 << 20);
        let spec = spec.map(|spec| spec.parse().unwrap());
        let applied = self
            .metadata
            .execute(Command::CreateVolume { name, size, spec, key: None })
            .await
            .unwrap();
        let Outcome::Volume(created) = applied.outcome else { panic!("{applied:?}") };
        assert_eq!(created.id, volume(id));
        self.view.wait_for(|known| known.volume(created.id, |_| ())).await;
    }

    pub(crate) fn node(&self, peer: PeerId) -> &Node {
        self.nodes.iter().find(|node| node.peer == peer).unwrap()
    }

    pub(crate) fn node_mut(&mut self, peer: PeerId) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.peer == peer).unwrap()
    }

    /// Reads the current ring from the metadata service.
    pub(crate) async fn ring(&self) -> Placer {
        let Answer::Ring { ring: Some(ring), .. } =
            self.metadata.query(Query::Ring(None)).await.unwrap()
        else {
            panic!("no ring");
        };
        Placer::new(&ring)
    }
}

pub(crate) async fn register(metadata: &TempService, node: &Node) {
    let peer = Peer::new(node.peer, node.address.clone(), String::new(), 1000);
    metadata.execute(Command::RegisterPeer(peer)).await.unwrap();
}

pub(crate) async fn set_ring(
    metadata: &TempService,
    version: u64,
    replication: u32,
    members: impl IntoIterator<Item = u128>,
) {
    let member = |number| RingMember::new(peer(number), 1000, String::new());
    let ring = Ring {
        version: RingVersion(version),
        kind: RingKind::Ketama,
        replication,
        members: members.into_iter().map(member).collect(),
        split: None,
    };
    metadata.execute(Command::SetRing(ring)).await.unwrap();
}

/// Polls until a condition is true. Fails after 20 seconds.
#[track_caller]
pub(crate) fn eventually(what: &str, mut is_so: impl FnMut() -> bool) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    async move {
        let looking = async {
            let mut look = tokio::time::interval(Duration::from_millis(5));
            while !is_so() {
                look.tick().await;
            }
        };
        assert!(timeout(Duration::from_secs(20), looking).await.is_ok(), "{what}, at {caller}");
    }
}
