//! A storage node: a store on a simulated disk, served as a daemon serves it. Appends are applied
//! on arrival. Most other requests are executed a little later, in any order. One task syncs for
//! all waiting requests.
//!
//! A crash ends the process and loses any part of the unsynced data.

mod delegation;
mod trace;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, pending};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use torus_blockstore::{
    DataFile, Disk, Error, FenceTable, Mfile, MfileOptions, PeerId, PeerIdentity, SimDisk,
};
use torus_distributor::{
    Attempt, Due, PeerSession, Peers, Rebalancer, Refusal, Request, Response, Stall, StoreService,
    StoreWork, Usage,
};
use torus_metadata::{MetadataService, Scope, View};
use torus_simulation::Chance;

use super::connection::{Answer, Connection};
use super::metadata::Hub;
use super::mutation::{FormerCopies, Mutation, RetryingDisk};
use super::network::{Host, Network, Process};
use super::peers::SimPeers;
use super::{BLOCK_SIZE, Context};

const DATA_DIR: &str = "/data";

/// How a node's process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The machine loses power; unsynced data may be lost.
    Power,
    /// The process is killed; the system keeps all written data.
    Kill,
}

pub(crate) struct Node {
    context: Arc<Context>,
    network: Arc<Network>,
    pub(crate) metadata: Arc<Hub>,
    chance: Chance,
    index: u32,
    peer: PeerId,
    state: Mutex<State>,
    former_copies: FormerCopies,
}

struct State {
    disk: SimDisk,
    incarnation: Option<Arc<Incarnation>>,
    starts: u64,
    capacity_blocks: u64,
    /// Disk operations wait until then.
    hung_until: Instant,
    /// Factor by which disk operations take longer.
    slowness: u32,
    /// Decides which unsynced data a crash leaves; random if `None`.
    crash_seed: Option<u64>,
    /// It was removed from the cluster for good.
    is_gone: bool,
    /// The last stamp that its store has tried to save.
    stamp: u64,
}

/// One run of the node's process.
pub(crate) struct Incarnation {
    alive: AtomicBool,
    process: Arc<Process>,
    store_service: Arc<StoreService>,
    fences: Arc<FenceTable>,
    store: Arc<Mfile>,
    disk: SimDisk,
    waiting: mpsc::UnboundedSender<(Response, Requester)>,
    connections: Mutex<Vec<Weak<Connection>>>,
    background: Mutex<Option<BackgroundTasks>>,
}

/// Tasks that run beside the server and end with it.
struct BackgroundTasks {
    /// Only the tasks own them. They refer to this node, which would otherwise outlive its run.
    peers: Weak<dyn Peers>,
    _rebalancer: Rebalancer,
    _session: PeerSession,
    _tasks: Vec<AbortOnDropHandle<()>>,
}

/// Who gets an answer.
pub(crate) enum Requester {
    Remote { connection: Weak<Connection>, id: u64 },
    Local(oneshot::Sender<Answer>),
    Nobody,
}

impl Requester {
    fn answer(self, answer: Result<Response, Refusal>) {
        match self {
            Self::Remote { connection, id } => {
                if let Some(connection) = connection.upgrade() {
                    connection.answer(id, answer);
                }
            }
            Self::Local(reply) => drop(reply.send(answer.map_err(Into::into))),
            Self::Nobody => {}
        }
    }
}

impl Incarnation {
    pub(crate) fn is_alive(&self) -> bool {
        self.alive.load(Ordering::Relaxed)
    }

    pub(crate) fn connected(&self, connection: &Arc<Connection>) {
        lock(&self.connections).push(Arc::downgrade(connection));
    }

    /// Whether it accepts connections.
    pub(crate) fn is_usable(&self) -> bool {
        self.is_alive() && self.store_service.is_usable()
    }

    pub(crate) fn usage(&self) -> Usage {
        self.store_service.usage()
    }

    pub(crate) fn service(&self) -> &Arc<StoreService> {
        &self.store_service
    }

    pub(crate) fn store(&self) -> &Arc<Mfile> {
        &self.store
    }

    fn end(&self, end: End) {
        self.alive.store(false, Ordering::Relaxed);
        self.process.kill();
        lock(&self.background).take();
        for connection in lock(&self.connections).drain(..).filter_map(|it| it.upgrade()) {
            match end {
                End::Kill => connection.close(),
                // After a power failure, nobody closes the connection.
                End::Power => {
                    tokio::spawn(async move {
                        sleep(super::connection::SILENCE_LIMIT).await;
                        connection.close();
                    });
                }
            }
        }
    }
}

impl Node {
    pub(crate) fn new(
        context: &Arc<Context>,
        network: &Arc<Network>,
        metadata: &Arc<Hub>,
        index: u32,
        capacity_blocks: u64,
    ) -> Arc<Self> {
        let chance = Chance::new(context.seed, &format!("node {index}"));
        let disk = SimDisk::new(chance.draw(), 1 << 40);
        let state = State {
            disk,
            incarnation: None,
            starts: 0,
            capacity_blocks,
            hung_until: Instant::now(),
            slowness: 1,
            crash_seed: None,
            is_gone: false,
            stamp: 0,
        };
        Arc::new(Self {
            context: Arc::clone(context),
            network: Arc::clone(network),
            metadata: Arc::clone(metadata),
            chance,
            index,
            peer: PeerId::decode((u128::from(index) + 1).to_be_bytes()),
            state: Mutex::new(state),
            former_copies: FormerCopies::default(),
        })
    }

    pub(crate) fn host(&self) -> Host {
        Host::of_node(self.index)
    }

    pub(crate) fn peer(&self) -> PeerId {
        self.peer
    }

    pub(crate) fn incarnation(&self) -> Option<Arc<Incarnation>> {
        lock(&self.state).incarnation.clone()
    }

    /// Whether the process was started more than once.
    pub(crate) fn has_restarted(&self) -> bool {
        lock(&self.state).starts > 1
    }

    pub(crate) fn disk(&self) -> SimDisk {
        lock(&self.state).disk.clone()
    }

    /// Cuts the power, and replaces the disk.
    pub(crate) fn set_disk(&self, disk: SimDisk) {
        self.stop(End::Power);
        lock(&self.state).disk = disk;
    }

    pub(crate) fn stamp(&self) -> u64 {
        lock(&self.state).stamp
    }

    pub(crate) fn set_capacity(&self, blocks: u64) {
        lock(&self.state).capacity_blocks = blocks;
    }

    pub(crate) fn capacity(&self) -> u64 {
        lock(&self.state).capacity_blocks
    }

    pub(crate) fn hang(&self, time: Duration) {
        lock(&self.state).hung_until = Instant::now() + time;
    }

    /// Sets what all later crashes leave of the unsynced data: 0 for nothing, 1 for everything.
    pub(crate) fn set_crash_seed(&self, crash_seed: u64) {
        lock(&self.state).crash_seed = Some(crash_seed);
    }

    pub(crate) fn slow_down(&self, slowness: u32) {
        lock(&self.state).slowness = slowness;
    }

    /// Deletes the file of fences of a stopped node. Returns whether that has worked.
    pub(crate) fn lose_fences(&self) -> bool {
        let (disk, path) = (self.disk(), DataFile::FormerFences.path(Path::new(DATA_DIR)));
        disk.remove(&path).is_ok() && path.parent().is_some_and(|dir| disk.sync_dir(dir).is_ok())
    }

    /// Ends the node for ever.
    pub(crate) fn remove(&self) {
        lock(&self.state).is_gone = true;
        self.stop(End::Kill);
    }

    pub(crate) fn is_gone(&self) -> bool {
        lock(&self.state).is_gone
    }

    /// Starts the process if it is not running. Returns whether it is running now, or will never run again.
    pub(crate) fn start(self: &Arc<Self>, nodes: &[Arc<Self>]) -> bool {
        let mut state = lock(&self.state);
        if state.incarnation.is_some() || state.is_gone {
            return true;
        }
        state.starts += 1;
        let number = u64::from(self.index) * 1_000_000 + state.starts;
        let (store, fences) = match self.open(&state.disk, state.capacity_blocks) {
            Ok(opened) => opened,
            Err(error) => {
                self.context.trace.note("node does not start", &[self.index.into(), number]);
                if self.context.trace.is_verbose() {
                    println!("{}", super::chain(&error));
                }
                drop(state);
                self.stop(End::Power);
                return false;
            }
        };
        let fences = Arc::new(fences);
        let store_service =
            Arc::new(StoreService::new(Arc::clone(&store) as _, Arc::clone(&fences)));
        store_service.hold_until_checked();
        let process = Process::new(self.host(), number);
        let (waiting, queue) = mpsc::unbounded_channel();
        let incarnation = Arc::new(Incarnation {
            alive: AtomicBool::new(true),
            process: Arc::clone(&process),
            store_service: Arc::clone(&store_service),
            fences,
            store,
            disk: state.disk.clone(),
            waiting,
            connections: Mutex::default(),
            background: Mutex::new(None),
        });
        state.incarnation = Some(Arc::clone(&incarnation));
        drop(state);
        let local = (self.peer, Arc::clone(self), Arc::downgrade(&incarnation));
        let (peers, mut tasks) =
            SimPeers::start(&self.context, &self.network, &process, nodes, Some(local));
        let metadata = self.metadata.endpoint(&process) as Arc<dyn MetadataService>;
        let view = View::new(self.metadata.endpoint(&process), Scope::All);
        let session = PeerSession::start_over(
            self.peer,
            Arc::clone(&store_service),
            Arc::clone(&metadata),
            Arc::clone(self).attempts(&incarnation),
        );
        let closing = Arc::clone(self).close_while_stalled(Arc::clone(&incarnation));
        tasks.push(AbortOnDropHandle::new(tokio::spawn(closing)));
        let peers: Arc<dyn Peers> = Arc::new(peers);
        let rebalancer = Rebalancer::start_over(
            self.peer,
            store_service,
            Arc::clone(&peers),
            metadata,
            view,
            StoreWork::InPlace,
            number,
        );
        let syncing = Arc::clone(self).sync_loop(Arc::clone(&incarnation), queue);
        tasks.push(AbortOnDropHandle::new(tokio::spawn(syncing)));
        *lock(&incarnation.background) = Some(BackgroundTasks {
            peers: Arc::downgrade(&peers),
            _rebalancer: rebalancer,
            _session: session,
            _tasks: tasks,
        });
        self.context.trace.note("node starts", &[self.index.into(), number]);
        true
    }

    fn open(
        &self,
        disk: &SimDisk,
        capacity_blocks: u64,
    ) -> Result<(Arc<Mfile>, FenceTable), Error> {
        let shared: Arc<dyn Disk> = match self.context.planted(Mutation::FailedSyncRetried) {
            true => Arc::new(RetryingDisk(disk.shared())),
            false => disk.shared(),
        };
        let identity = Arc::new(PeerIdentity::open(shared, Path::new(DATA_DIR), self.peer)?);
        let capacity_bytes = capacity_blocks * u64::from(BLOCK_SIZE);
        let options = MfileOptions { block_size: BLOCK_SIZE, capacity_bytes };
        let store = Mfile::open(Arc::clone(&identity), options)?;
        let fences = FenceTable::open(&identity)?;
        Ok((Arc::new(store), fences))
    }

    /// Lets the daemon watch its disk.
    fn attempts(
        self: Arc<Self>,
        incarnation: &Arc<Incarnation>,
    ) -> impl Fn(Attempt) -> BoxFuture<'static, Result<(), Refusal>> + Send + Sync + 'static {
        let incarnation = Arc::downgrade(incarnation);
        move |attempt| {
            let (node, incarnation) = (Arc::clone(&self), Weak::clone(&incarnation));
            async move {
                node.context.hardware.use_disk(node.host(), attempt == Attempt::Read).await;
                node.while_hung().await;
                let Some(incarnation) = incarnation.upgrade() else { return pending().await };
                let done = incarnation.store_service.attempt(attempt);
                if let Attempt::Stamp(stamp) = attempt {
                    lock(&node.state).stamp = stamp;
                }
                if incarnation.disk.is_off() {
                    node.stop(End::Power);
                } else {
                    node.stop_if_failed(&incarnation);
                }
                done
            }
            .boxed()
        }
    }

    /// Closes all connections when the disk is stalled, as a daemon does.
    async fn close_while_stalled(self: Arc<Self>, incarnation: Arc<Incarnation>) {
        loop {
            incarnation.store_service.stalled().await;
            self.context.trace.sometimes(match incarnation.store_service.stall() {
                Some(Stall::Unreadable) => "a node could read nothing",
                _ => "a node gave up a hung disk",
            });
            for connection in lock(&incarnation.connections).drain(..) {
                connection.upgrade().iter().for_each(|connection| connection.close());
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Ends the process if it is running. A disk that was powered off is on again afterwards.
    pub(crate) fn stop(&self, end: End) {
        let mut state = lock(&self.state);
        let incarnation = state.incarnation.take();
        if incarnation.is_some() {
            let number = u64::from(end == End::Kill);
            self.context.trace.note("node stops", &[self.index.into(), number]);
        }
        state.disk = match end {
            End::Kill if incarnation.is_none() => return,
            End::Kill => state.disk.after_kill(),
            End::Power => {
                if state.disk.unsynced_sectors() > 0 {
                    self.context.trace.sometimes("a crash found unsynced sectors");
                }
                // All or nothing of it is left more often than a random part.
                let drawn = *self.chance.pick(&[0, 1, 2, 2, 2]);
                let drawn = if drawn == 2 { self.chance.draw() } else { drawn };
                let disk = state.disk.after_crash(state.crash_seed.unwrap_or(drawn));
                state.disk.power_off();
                disk
            }
        };
        drop(state);
        if let Some(incarnation) = incarnation {
            incarnation.end(end);
        }
    }

    /// Executes a request as a daemon would: immediately or in another task.
    pub(crate) fn dispatch(
        self: &Arc<Self>,
        incarnation: &Arc<Incarnation>,
        request: Request,
        requester: Requester,
    ) {
        if !incarnation.is_alive() {
            return;
        }
        if !incarnation.store_service.is_usable() {
            return requester.answer(Err(Refusal::Disk));
        }
        if request.delegated_bytes().is_some() {
            tokio::spawn(Arc::clone(self).take_on(Arc::clone(incarnation), request, requester));
            return;
        }
        let in_place = match &request {
            Request::Append(_)
            | Request::Suspect { .. }
            | Request::Status
            | Request::Probe { .. } => true,
            Request::Read { .. } | Request::ReadMany(_) => self.network.coin(),
            Request::State(query) => !query.verify,
            _ => false,
        };
        if in_place {
            return self.execute(incarnation, request, requester);
        }
        let (node, incarnation) = (Arc::clone(self), Arc::clone(incarnation));
        tokio::spawn(async move {
            if matches!(request, Request::Read { .. } | Request::ReadMany(_) | Request::Outline(_))
            {
                node.context.hardware.use_disk(node.host(), true).await;
            }
            node.disk_time(0..4).await;
            if incarnation.is_alive() {
                node.execute(&incarnation, request, requester);
            }
        });
    }

    /// Waits for the current duration of a disk operation.
    async fn disk_time(&self, usual_ms: std::ops::Range<u64>) {
        let slowness = lock(&self.state).slowness;
        sleep(self.chance.millis(usual_ms) * slowness).await;
        self.while_hung().await;
    }

    /// Waits until the disk does not hang.
    async fn while_hung(&self) {
        let hung_until = lock(&self.state).hung_until;
        sleep_until(hung_until).await;
    }

    fn execute(
        self: &Arc<Self>,
        incarnation: &Arc<Incarnation>,
        request: Request,
        requester: Requester,
    ) {
        let request =
            self.context.apply_mutation(&incarnation.store_service, &incarnation.fences, request);
        let early = self.context.answers_early(&request);
        if self.context.trace.is_verbose() {
            self.print_request(&request);
        }
        let numbers = [self.index.into(), super::op_number(&request)];
        let asked = match &request {
            Request::State(query) if self.context.planted(Mutation::DroppedCopyCounted) => {
                query.blocks.clone()
            }
            _ => Vec::new(),
        };
        let watched =
            matches!(request, Request::State(_) | Request::Release { .. }).then(|| request.clone());
        let mut result = incarnation.store_service.execute(request);
        if let (Some(request), Ok((response, _))) = (watched, &result) {
            self.metadata.releases.executed(&self.context, self.peer, &request, response);
        }
        if result == Err(Refusal::InPieces) && self.context.planted(Mutation::PiecesHidden) {
            result = Err(Refusal::NoSuchBlock);
        }
        if let Ok((Response::States(states), _)) = &mut result {
            self.former_copies.pretend(&asked, states);
        }
        if incarnation.disk.is_off() {
            // The power failed during the operation.
            return self.stop(End::Power);
        }
        self.context.trace.note("executed", &[numbers[0], numbers[1], u64::from(result.is_ok())]);
        match result {
            Ok((response, Due::Now)) => requester.answer(Ok(response)),
            Ok((response, Due::AfterSync)) if early => {
                requester.answer(Ok(response.clone()));
                let _ = incarnation.waiting.send((response, Requester::Nobody));
            }
            Ok((response, Due::AfterSync)) => {
                let _ = incarnation.waiting.send((response, requester));
            }
            Err(refusal) => {
                self.count_refusal(&refusal);
                requester.answer(Err(refusal));
                self.stop_if_failed(incarnation);
            }
        }
    }

    /// A daemon serves nobody after its store has failed.
    fn stop_if_failed(&self, incarnation: &Incarnation) {
        if incarnation.store_service.failure().is_some() {
            self.context.trace.sometimes("a store failed");
            self.stop(End::Kill);
        }
    }

    async fn sync_loop(
        self: Arc<Self>,
        incarnation: Arc<Incarnation>,
        mut queue: mpsc::UnboundedReceiver<(Response, Requester)>,
    ) {
        while let Some(first) = queue.recv().await {
            let began = tokio::time::Instant::now();
            self.disk_time(0..6).await;
            let mut batch = vec![first];
            while let Ok(more) = queue.try_recv() {
                batch.push(more);
            }
            // What arrives during a slow sync must wait for the next one.
            self.context.hardware.use_disk(self.host(), false).await;
            if !incarnation.is_alive() {
                return;
            }
            let synced = incarnation.store_service.sync();
            incarnation.store_service.record_sync(began.elapsed());
            if incarnation.disk.is_off() {
                return self.stop(End::Power);
            }
            let numbers = [self.index.into(), batch.len() as u64, u64::from(synced.is_ok())];
            self.context.trace.note("synced", &numbers);
            if synced.is_err() {
                self.context.trace.sometimes("a sync failed");
            }
            for (response, requester) in batch {
                requester.answer(synced.clone().map(|()| response));
            }
            self.stop_if_failed(&incarnation);
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
