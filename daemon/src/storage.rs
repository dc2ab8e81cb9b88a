//! The daemon's block store. It is opened when the cluster's block size is known. Then it is served to
//! peers, and rebalanced when the ring changes.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio_util::task::AbortOnDropHandle;
use torus_base::{Workers, chain, until_ok};
use torus_blockstore::{
    BlockStore, Custodian, Error as StoreError, FenceTable, Geometry, Mfile, MfileOptions,
};
use torus_client::Failure;
use torus_dial::Halves;
use torus_distributor::{
    Identity, PeerServer, PeerSession, Peers, Purpose, Rebalancer, Request, Response, Stall,
    Status, StoreWork, TcpPeers, refuse,
};
use torus_metadata::{
    ConnectedUser, GlobalMetadata, MetadataService, Queries, Refusal, Scope, View, now_ms,
};
use uuid::Uuid;

use crate::registration::{PeerOptions, RETRY, join_ring};
use crate::reservation;

/// Options for opening the store.
pub(crate) struct StorageOptions {
    pub(crate) custodian: Arc<Custodian>,
    /// Bytes for blocks. `None`: the daemon only votes.
    pub(crate) size: Option<u64>,
    pub(crate) peer_options: PeerOptions,
    /// Whether to try [direct reads](PeerServer::read_directly).
    pub(crate) reads_directly: bool,
}

/// An open store.
pub(crate) struct Blocks {
    pub(crate) identity: Identity,
    pub(crate) store: Arc<dyn BlockStore>,
    pub(crate) fences: Arc<FenceTable>,
    /// Whether to try [direct reads](PeerServer::read_directly).
    pub(crate) reads_directly: bool,
}

/// The store, which may not be open yet.
pub(crate) struct Storage {
    open: SetOnce<Result<Open, Unopened>>,
    /// `false`: the daemon only votes.
    is_used: bool,
    /// The view of this process. It watches the member of this process.
    pub(crate) view: View,
    /// Those of the whole daemon.
    pub(crate) workers: Workers,
}

/// The state of the store.
pub(crate) enum StoreState {
    Unused,
    Opening,
    Open(Box<Status>),
    /// Why it failed, and what to do.
    Failed(String),
    /// It is used again when the disk works.
    Stalled(Stall),
}

/// A store that cannot be used. The member of the metadata group goes on without it.
struct Unopened {
    identity: Identity,
    error: StoreError,
}

struct Open {
    server: PeerServer,
    store: Arc<dyn BlockStore>,
    peers: Arc<dyn Peers>,
    _rebalancer: Rebalancer,
    _upkeep: AbortOnDropHandle<()>,
    /// Set when the peer is registered.
    session: OnceLock<PeerSession>,
}

impl Storage {
    pub(crate) fn new(
        is_used: bool,
        metadata: Arc<dyn MetadataService>,
        workers: &Workers,
    ) -> Self {
        let view = View::new(metadata, if is_used { Scope::All } else { Scope::InUse });
        Self { open: SetOnce::new(), is_used, view, workers: workers.clone() }
    }

    /// Opens the store of the data directory and [serves](Self::start) it.
    pub(crate) async fn open(
        &self,
        options: StorageOptions,
        cluster: Uuid,
        own_metadata: Arc<dyn MetadataService>,
        data: &Handle,
    ) -> Result<(), Failure> {
        let StorageOptions { custodian, size, peer_options, reads_directly } = options;
        let identity = custodian.identity();
        let metadata = self.view.service();
        let Some(size) = size else {
            peer_options.register(metadata, cluster, identity.peer(), 0).await?;
            return Ok(());
        };
        identity.check_cluster(cluster)?;
        let store_identity = Identity { cluster, peer: identity.peer() };
        match open_blocks(custodian, size, store_identity, reads_directly, metadata).await? {
            Ok(blocks) => self.start(blocks, peer_options, own_metadata, data).await,
            Err(error) if error.is_of_disk() => {
                tracing::error!(
                    error = &error as &(dyn std::error::Error + 'static),
                    "cannot open the block store, so this peer counts as down and only votes: {}",
                    error.remedy()
                );
                // A store is opened once.
                let _ = self.open.set(Err(Unopened { identity: store_identity, error }));
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn get(&self) -> Option<&Open> {
        self.open.get()?.as_ref().ok()
    }

    /// Registers the peer, serves its blocks and follows the ring. Blocks are only deleted according to
    /// `own_metadata`, the metadata member of this process.
    pub(crate) async fn start(
        &self,
        blocks: Blocks,
        peer_options: PeerOptions,
        own_metadata: Arc<dyn MetadataService>,
        data: &Handle,
    ) -> Result<(), Failure> {
        let Blocks { identity, store, fences, reads_directly } = blocks;
        let metadata = self.view.service();
        // Not on a data thread, which may wait for the disk.
        self.view.start();
        let Identity { cluster, peer } = identity;
        let Geometry { block_size, capacity_blocks } = store.geometry();

        // The tasks of the data path run on a data thread.
        let entered = data.enter();
        let server = PeerServer::start(identity, Arc::clone(&store), fences)?;
        server.service().hold_until_checked();
        match reads_directly.then(|| server.read_directly()) {
            Some(Ok(())) => tracing::info!("uncached reads use io_uring and direct I/O"),
            Some(Err(why)) => tracing::info!(%why, "uncached reads use threads and the page cache"),
            None => {}
        }
        server.forward_within(self.view.clone());
        let peers: Arc<dyn Peers> = Arc::new(TcpPeers::start_for(
            Purpose::Repair,
            cluster,
            block_size,
            Some(server.clone()),
            self.view.peers(),
        ));
        server.delegate_among(&peers);
        let Self { workers, view, .. } = self;
        let rebalancer = Rebalancer::start_among(
            workers,
            &server,
            Arc::clone(&peers),
            own_metadata,
            view.clone(),
        );
        let (store_service, address) = (Arc::clone(server.service()), peer_options.address.clone());
        let upkeep = torus_upkeep::tend_store(
            workers,
            &store_service,
            StoreWork::OnThreads,
            view,
            address,
            now_ms,
        );
        let layouts =
            torus_upkeep::tend_layouts(workers, peer, &store_service, Arc::clone(&peers), view);
        let upkeep = tokio::spawn(async { _ = tokio::join!(upkeep, layouts) });
        drop(entered);
        let open = Open {
            server,
            store,
            peers,
            _rebalancer: rebalancer,
            _upkeep: AbortOnDropHandle::new(upkeep),
            session: OnceLock::new(),
        };
        let _ = self.open.set(Ok(open));

        let registration = peer_options.register(metadata, cluster, peer, capacity_blocks).await?;
        let session = PeerSession::start(peer, store_service, Arc::clone(metadata));
        let _ = self.get().map(|open| open.session.set(session));
        tracing::info!(%peer, capacity_blocks, block_size, "the store is open");
        if peer_options.auto_join {
            join_ring(metadata, registration).await?;
        }
        Ok(())
    }

    /// Serves a connection of the data protocol until it closes. `user`: `None` for a daemon.
    pub(crate) async fn serve(&self, halves: Halves, user: Option<ConnectedUser>) {
        let served = match self.open.get() {
            Some(Ok(open)) => open.server.serve_halves(halves, user).await,
            Some(Err(unopened)) => refuse(unopened.identity, halves.0, halves.1).await,
            None => {
                return tracing::debug!("rejected a data connection: the store is not open yet");
            }
        };
        if let Err(error) = served {
            tracing::debug!(%error, "a data connection failed");
        }
    }

    /// Whether requests for blocks are refused. They must not wait for a thread that waits for the disk.
    pub(crate) fn is_stalled(&self) -> bool {
        self.get().is_some_and(|open| !open.server.service().is_usable())
    }

    /// The block server; `None` until the store is open.
    pub(crate) fn server(&self) -> Option<PeerServer> {
        self.get().map(|open| open.server.clone())
    }

    /// Its connections to all peers; `None` until the store is open.
    pub(crate) fn peers(&self) -> Option<Arc<dyn Peers>> {
        self.get().map(|open| Arc::clone(&open.peers))
    }

    /// Waits until the store is open, unless the daemon only votes.
    pub(crate) async fn opened(&self) {
        if self.is_used {
            self.open.wait().await;
        }
    }

    /// The file for lack of which the store has failed. Blocks the thread.
    pub(crate) fn lost_file(&self) -> Option<&Path> {
        match self.open.get()? {
            Ok(open) => {
                let store_service = open.server.service();
                // This checks the files.
                drop(store_service.execute(Request::Status));
                store_service.failure()?.lost_file()
            }
            Err(unopened) => unopened.error.lost_file(),
        }
    }

    pub(crate) fn state(&self) -> StoreState {
        let failed = |error: &StoreError| {
            StoreState::Failed(format!("{}; {}", chain(error), error.remedy()))
        };
        let open = match self.open.get() {
            Some(Ok(open)) => open,
            Some(Err(unopened)) => return failed(&unopened.error),
            None if self.is_used => return StoreState::Opening,
            None => return StoreState::Unused,
        };
        let store_service = open.server.service();
        if let Some(stall) = store_service.stall() {
            return StoreState::Stalled(stall);
        }
        let answer = store_service.execute(Request::Status);
        match (store_service.failure(), answer) {
            (Some(failure), _) => failed(failure),
            (None, Ok((Response::Status(status), _))) => StoreState::Open(Box::new(status)),
            (None, other) => unreachable!("Status answered {other:?}"),
        }
    }

    /// Rejects new requests. Syncs the store unless the daemon has failed: then the disk may hang.
    pub(crate) fn close(&self, has_failed: bool) {
        let Some(open) = self.get() else { return };
        open.server.shut_down();
        if !has_failed && let Err(error) = open.store.write_back() {
            tracing::error!(%error, "cannot sync the store at shutdown");
        }
    }
}

/// Opens the store of a data directory. Creates it if it does not exist. The second error is about the store.
async fn open_blocks(
    custodian: Arc<Custodian>,
    size: u64,
    identity: Identity,
    reads_directly: bool,
    metadata: &Arc<dyn MetadataService>,
) -> Result<Result<Blocks, StoreError>, Failure> {
    let directory = Arc::clone(custodian.identity());
    // An existing store knows its block size, so it can be opened without a quorum.
    let block_size = match Mfile::block_size_of(&directory) {
        Ok(Some(block_size)) => block_size,
        Ok(None) => settings(metadata).await.block_size,
        Err(error) => return Ok(Err(error)),
    };
    // Reserving or reading a large store takes a while.
    let opened = tokio::task::spawn_blocking(move || {
        let capacity_bytes = size - size % u64::from(block_size);
        let options = MfileOptions { block_size, capacity_bytes };
        let store = Arc::new(Mfile::open(Arc::clone(&directory), options)?);
        // `Mfile::open` creates the directory that the fence table needs.
        let fences = Arc::new(FenceTable::open(&directory)?);
        directory.bind_cluster(identity.cluster)?;
        custodian.add_store(Arc::clone(&fences));
        reservation::warn(&directory);
        Ok(Blocks { identity, store, fences, reads_directly })
    });
    Ok(opened.await?)
}

/// The settings that `torusctl init` has fixed. Waits until the metadata service answers.
pub(crate) async fn settings(metadata: &Arc<dyn MetadataService>) -> GlobalMetadata {
    let read = || async { Ok(metadata.settings().await?.ok_or(Refusal::NotInitialised)?.0) };
    let report =
        |error: torus_metadata::Error| tracing::info!(%error, "waiting for the metadata service");
    until_ok(RETRY, read, report).await
}
