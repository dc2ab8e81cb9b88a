//! One member of a Raft group.
//!
//! [`recovery`] creates a new group from an old state, [`membership`] changes the group, [`reads`]
//! batches linearizable reads, [`monitor`] detects a change of leader and a failed disk, and
//! [`readmission`] takes back members that have lost a part of their log. [`forks`] and [`comparison`]
//! find members that differ from the majority. [`upkeep`] writes deleted files again, and [`damage`] clears a
//! folder that has lost some for good.

mod comparison;
mod damage;
mod forks;
mod membership;
mod monitor;
mod readmission;
mod reads;
mod recovery;
mod upkeep;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::BasicNode;
use openraft::errors::{ClientWriteError, ForwardToLeader, RaftError};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinHandle;

use crate::apply::{Machine, Raft};
use crate::config::{COMMAND_SIZE_MAX, Command, Metrics, TypeConfig};
use crate::digest::Digests;
use crate::divergence;
use crate::error::{Error, Failure, Leader, ReadError, WriteError};
use crate::identity::Identity;
use crate::log::{Database, LogStore, Origin, Peeked};
use crate::machine::{Response, StateMachine};
use crate::metrics::Watcher;
use crate::options::{Options, engine};
use crate::roster::Roster;
use crate::snapshot::SnapshotStore;
use crate::space::Space;
use crate::status;
use crate::status::{Leadership, Status};
use crate::storage::{Blocking, Cause, Storage};
use crate::transport::{Handler, Network, Transport, VoteDelay};
use comparison::Comparer;
use monitor::DiskLimits;
use reads::Reads;
pub use recovery::{Position, RecoveredState};
use upkeep::Upkeep;

/// The ID of a group's first node.
const FIRST_NODE: u64 = 1;
/// Bytes of commands that may be pending at a time; further writes wait.
const PENDING_SIZE_MAX: usize = 64 << 20;
/// Approximate memory that a pending command takes besides its bytes.
const COMMAND_OVERHEAD: u32 = 256;
/// How long a group of one may take to become ready. It elects itself at once, but the disk may be
/// slow.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// The capacity of the queue of diverged members that the leader has yet to notify.
const FORKS_MAX: usize = 8;

/// One running member of a Raft group, within the caller's tokio runtime.
///
/// Dropping it does not stop it: call [`shutdown`](Self::shutdown).
pub struct RaftNode {
    identity: Identity,
    options: Options,
    raft: Raft,
    log: LogStore,
    snapshots: Arc<SnapshotStore>,
    reads: Reads,
    pending_size: Semaphore,
    network: Network,
    vote_delay: Arc<VoteDelay>,
    digests: Digests,
    undecided: watch::Receiver<Vec<u64>>,
    file_error: watch::Receiver<Option<String>>,
    space: Arc<Space>,
    leadership: watch::Receiver<Leadership>,
    failure: watch::Receiver<Option<Failure>>,
    is_closing: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

/// The opened log of a data folder and the identity in it.
struct Stores {
    database: Arc<Database>,
    found: Option<(Identity, Origin)>,
}

impl RaftNode {
    /// Reads the identity from a data folder, even while a node is running on it. `None` if the
    /// folder is missing or pristine.
    pub fn identity_of(
        storage: &dyn Storage,
        dir: impl AsRef<Path>,
    ) -> Result<Option<Identity>, Error> {
        Ok(Self::peek(storage, dir.as_ref())?.map(|found| found.identity))
    }

    /// Like [`identity_of`](Self::identity_of), but also says whether the node has diverged.
    pub fn peek(storage: &dyn Storage, dir: &Path) -> Result<Option<Peeked>, Error> {
        let found = Database::peek(storage, &log_dir(dir))?;
        let was_member =
            || Roster::path(dir).exists() || !SnapshotStore::is_pristine(&snapshot_dir(dir));
        if found.is_none() && was_member() {
            return Err(Error::LogMissing { dir: log_dir(dir) });
        }
        Ok(found)
    }

    /// Creates a group of which this node, node 1, is the only member, in a pristine folder.
    /// Returns once it is the leader and its membership is committed.
    ///
    /// After an interruption, [`open`](Self::open) completes it.
    pub async fn bootstrap(
        options: Options,
        cluster: [u8; 16],
        app: impl StateMachine,
    ) -> Result<Self, Error> {
        let engine = engine(&options)?;
        let stores = stores(&options).await?;
        if let Some((found, _)) = stores.found {
            return Err(Error::NotPristine { dir: options.dir, found });
        }
        let identity = Identity::first(cluster, FIRST_NODE);
        stores.database.set_identity(identity, Origin::Bootstrap)?;
        let node = Self::start(options, engine, identity, stores.database, app).await?;
        node.initialize().await?;
        Ok(node)
    }

    /// Starts a node that is not a member yet, in a pristine folder. Its identity is durable on
    /// return, and the leader may then [add it](Self::add_learner).
    ///
    /// The folder may also contain the same identity from an interrupted attempt.
    pub async fn join(
        options: Options,
        identity: Identity,
        app: impl StateMachine,
    ) -> Result<Self, Error> {
        if identity.node == 0 {
            return Err(Error::ZeroNode);
        }
        let engine = engine(&options)?;
        let stores = stores(&options).await?;
        match stores.found {
            None => stores.database.set_identity(identity, Origin::Join)?,
            Some((found, Origin::Join)) if found == identity => {}
            Some((found, _)) => return Err(Error::NotPristine { dir: options.dir, found }),
        }
        Self::start(options, engine, identity, stores.database, app).await
    }

    /// Restarts a node from its folder.
    pub async fn open(options: Options, app: impl StateMachine) -> Result<Self, Error> {
        let engine = engine(&options)?;
        if !options.storage.exists(&log_dir(&options.dir)) {
            return Err(Error::NotInitialized { dir: options.dir });
        }
        let stores = stores(&options).await?;
        let Some((identity, origin)) = stores.found else {
            return Err(Error::NotInitialized { dir: options.dir });
        };
        let node = Self::start(options, engine, identity, stores.database, app).await?;
        node.warn_if_address_changed();
        // The log is empty, so the group was never initialized and has no other members.
        if origin == Origin::Bootstrap && node.log.is_empty() {
            node.initialize().await?;
        } else if node.is_sole_voter() && !node.log.lacks_lost() {
            // There is no other voter, so the node need not wait for the election timeout.
            node.raft.trigger().elect(false).await.map_err(|err| start_error(err.into()))?;
        }
        Ok(node)
    }

    /// The identity of this node.
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Serves the requests of other members.
    pub fn transport(&self) -> Transport {
        Transport::new(Handler {
            vote_delay: Arc::clone(&self.vote_delay),
            identity: self.identity,
            raft: self.raft.clone(),
            log: self.log.clone(),
            network: self.network.clone(),
            digests: self.digests.clone(),
            snapshots: self.snapshots.clone(),
            space: self.space.clone(),
            snapshot_size_max: self.options.snapshot_size_max,
            receiving: Semaphore::new(1),
        })
    }

    /// On the leader: the members whose states differ from each other, while no majority says which is right.
    pub fn undecided(&self) -> Vec<u64> {
        self.undecided.borrow().clone()
    }

    /// The error that keeps the node from restoring lost files of its folder, if any.
    pub fn file_error(&self) -> Option<String> {
        self.file_error.borrow().clone()
    }

    /// Proposes a command on the leader; returns the application's response once it is applied
    /// here.
    pub async fn write(
        &self,
        command: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Response, WriteError> {
        let command = command.into();
        let size = command.len();
        if size > COMMAND_SIZE_MAX {
            return Err(WriteError::TooLarge { size, limit: COMMAND_SIZE_MAX });
        }
        let deadline = tokio::time::Instant::now() + timeout;
        let size = u32::try_from(size).unwrap_or(u32::MAX).saturating_add(COMMAND_OVERHEAD);
        let permit = tokio::time::timeout_at(deadline, self.pending_size.acquire_many(size)).await;
        let Ok(Ok(_permit)) = permit else { return Err(WriteError::Unknown) };
        let write = self.raft.client_write(Command(command));
        match tokio::time::timeout_at(deadline, write).await {
            Ok(Ok(reply)) => reply.data.ok_or(WriteError::Unknown),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => {
                Err(WriteError::NotLeader { leader: leader_in(to) })
            }
            Ok(Err(_)) | Err(_) => Err(WriteError::Unknown),
        }
    }

    /// Returns once everything that was committed before the call is applied on this node. Works on
    /// every member that can reach the leader.
    pub async fn linearize(&self, timeout: Duration) -> Result<(), ReadError> {
        self.reads.linearize(timeout).await
    }

    /// The current status, as this node sees it.
    pub fn status(&self) -> Status {
        let status = Status::of(&self.metrics(), &self.options.address);
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let vote_ms = millis(self.log.vote_sync());
        Status {
            snapshot_age_ms: self.snapshots.age().map(millis),
            is_full: self.space.is_low(),
            is_exhausted: self.space.is_exhausted(),
            slow_vote_ms: (vote_ms > self.options.timing.vote_sync_max_ms()).then_some(vote_ms),
            ..status
        }
    }

    /// On the leader: the voters that answer its heartbeats too late, or not at all. They add nothing to its majority.
    pub fn late_voters(&self) -> Vec<u64> {
        let metrics = self.metrics();
        let voters = metrics.membership_config.voter_ids();
        voters.filter(|voter| metrics.state.is_leader() && self.network.is_late(*voter)).collect()
    }

    /// On the leader: the members that have lost a part of their log, and wait to be taken back.
    pub fn rolled_back(&self) -> Vec<u64> {
        let metrics = self.metrics();
        let mut lost = self.network.confirmed().lost_now();
        lost.retain(|(_, leader)| metrics.state.is_leader() && *leader == metrics.vote.leader_id);
        lost.into_iter().map(|(node, _)| node).collect()
    }

    /// Whether the file system of the log is too full for commands. None should be proposed then
    /// until space is freed. Existing data is not affected.
    pub fn is_full(&self) -> bool {
        self.space.is_low()
    }

    /// Whether, since the last call, a message was rejected because its receiver has another ID or
    /// belongs to another group than this node expects.
    pub fn was_rejected(&self) -> bool {
        self.network.take_rejected()
    }

    /// Watches the current leader.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Resolves when the node has failed because of its log, its disk or its state machine. Never
    /// resolves after a regular [`shutdown`](Self::shutdown).
    pub fn failed(&self) -> impl Future<Output = Failure> + Send + 'static {
        let mut failure = self.failure.clone();
        async move {
            if let Ok(found) = failure.wait_for(Option::is_some).await
                && let Some(found) = found.clone()
            {
                return found;
            }
            std::future::pending().await
        }
    }

    /// Starts a snapshot, whatever the log's length, so that the log can be purged.
    pub async fn compact(&self) -> Result<(), WriteError> {
        self.raft.trigger().snapshot().await.map_err(|_| WriteError::Unknown)
    }

    /// Stops the node and releases the folder. Later calls fail.
    pub async fn shutdown(&self) {
        self.is_closing.store(true, Ordering::SeqCst);
        for task in &self.tasks {
            task.abort();
        }
        self.reads.stop();
        if let Err(err) = self.raft.try_shutdown().await {
            tracing::warn!(error = %err, "Raft did not shut down cleanly");
        }
        let log = self.log.clone();
        if self.snapshots.blocking().run(move || log.close()).await.is_err() {
            tracing::error!("closing the log panicked");
        }
    }

    fn metrics(&self) -> Metrics {
        Watcher::of(&self.raft).now()
    }

    /// Warns if the configured address differs from the one in the membership, which the other members keep using.
    fn warn_if_address_changed(&self) {
        let metrics = self.metrics();
        let known = metrics.membership_config.get_node(&self.identity.node);
        if let Some(known) = known.filter(|known| known.addr != self.options.address) {
            let now = &self.options.address;
            tracing::warn!(known = %known.addr, %now, "the group has another address of this node");
        }
    }

    fn is_sole_voter(&self) -> bool {
        let metrics = self.metrics();
        metrics.membership_config.voter_ids().eq([self.identity.node])
    }

    async fn start(
        options: Options,
        engine: openraft::Config,
        identity: Identity,
        database: Arc<Database>,
        app: impl StateMachine,
    ) -> Result<Self, Error> {
        let blocking = Blocking::of(&*options.storage);
        let (log, snapshots) = log_and_snapshots(&options, identity, database).await?;
        let engine = openraft::Config { enable_elect: !log.lacks_lost(), ..engine };
        let space = Space::of(Arc::clone(&options.storage), options.dir.clone());
        let machine = Machine::new(Box::new(app), snapshots.clone(), space.clone());
        let unsupported = Arc::clone(&machine.unsupported);
        let digests = machine.digests();
        let (found, forks) = mpsc::channel(FORKS_MAX);
        let network =
            Network::new(identity, options.dial.clone(), blocking).for_voter(log.clone(), found);
        let raft =
            Raft::new(identity.node, Arc::new(engine), network.clone(), log.clone(), machine)
                .await
                .map_err(|err| {
                    let unsupported = unsupported.get().cloned();
                    unsupported.map_or_else(|| start_error(err.into()), Error::Unsupported)
                })?;
        let (leadership, leadership_task) = monitor::leadership(&raft, network.clone());
        let is_closing = Arc::<AtomicBool>::default();
        let stops =
            monitor::Stops { log: log.clone(), unsupported, is_closing: is_closing.clone() };
        let (failure, failure_task) =
            monitor::failure(&raft, log.health(), stops, DiskLimits::default());
        let reads = Reads::start(raft.clone(), network.clone());
        let comparer = Comparer {
            raft: raft.clone(),
            log: log.clone(),
            network: network.clone(),
            digests: digests.clone(),
            undecided: watch::Sender::default(),
        };
        let undecided = comparer.undecided.subscribe();
        let upkeep = Upkeep::new(options.dir.clone(), log.clone(), snapshots.clone());
        let (trouble, file_error) = watch::channel(None);
        let tasks = vec![
            leadership_task,
            failure_task,
            tokio::spawn(readmission::run(raft.clone(), network.clone(), log.clone())),
            tokio::spawn(forks::run(raft.clone(), log.clone(), forks)),
            tokio::spawn(comparer.run(leadership.clone())),
            tokio::spawn(upkeep.run(raft.clone(), identity.cluster, trouble)),
            log.write_committed_periodically(),
        ];
        Ok(Self {
            vote_delay: Arc::new(VoteDelay::new(options.timing)),
            identity,
            options,
            raft,
            log,
            snapshots,
            reads,
            pending_size: Semaphore::new(PENDING_SIZE_MAX),
            digests,
            undecided,
            file_error,
            network,
            space,
            leadership,
            failure,
            is_closing,
            tasks,
        })
    }

    /// Writes the first membership, which is only this node, and waits until it is the leader.
    async fn initialize(&self) -> Result<(), Error> {
        let node = BasicNode { addr: self.options.address.clone() };
        let members = std::collections::BTreeMap::from([(self.identity.node, node)]);
        self.raft.initialize(members).await.map_err(|err| start_error(err.into()))?;
        let mut leadership = self.leadership();
        let mut metrics = Watcher::of(&self.raft);
        let ready = async {
            leadership.wait_for(|now| now.is_self).await.map_err(|_| Error::Stopped)?;
            // `initialize` returns once the membership is on disk. Until it is committed, a change
            // would be rejected.
            let is_committed = |now: &Metrics| {
                now.membership_config.log_id() == now.committed_membership_config.log_id()
            };
            metrics.wait_for(is_committed).await.ok_or(Error::Stopped)?;
            Ok(())
        };
        let waited_ms = u64::try_from(BOOTSTRAP_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
        tokio::time::timeout(BOOTSTRAP_TIMEOUT, ready)
            .await
            .map_err(|_| Error::Bootstrap { waited_ms })?
    }
}

fn log_dir(dir: &Path) -> PathBuf {
    dir.join("log")
}

fn snapshot_dir(dir: &Path) -> PathBuf {
    dir.join("snapshot")
}

fn start_error(source: Cause) -> Error {
    Error::Start { source }
}

/// Opens and locks the log of a folder, and reads the identity. Data without an identity is an
/// error, because the identity is always written first.
async fn stores(options: &Options) -> Result<Stores, Error> {
    let storage = options.storage.clone();
    let dir = options.dir.clone();
    let open = move || {
        let database = Arc::new(Database::open(&*storage, &log_dir(&dir))?);
        let found = database.identity()?;
        if found.is_none()
            && !(database.is_pristine()? && SnapshotStore::is_pristine(&snapshot_dir(&dir)))
        {
            return Err(Error::Foreign { dir });
        }
        sync_folders(&dir)?;
        Ok(Stores { database, found })
    };
    run_blocking(Blocking::of(&*options.storage), open).await
}

/// Opens the log and the snapshots, after discarding them if the node has diverged.
async fn log_and_snapshots(
    options: &Options,
    identity: Identity,
    database: Arc<Database>,
) -> Result<(LogStore, Arc<SnapshotStore>), Error> {
    let dir = snapshot_dir(&options.dir);
    let latency = options.storage.latency();
    let blocking = Blocking::of(&*options.storage);
    let open = move || {
        divergence::discard(&database, &dir)?;
        let snapshots = SnapshotStore::open(&dir, identity.group, blocking)?;
        let log = LogStore::open(database, latency)?;
        check_no_gap(&log, &snapshots)?;
        Ok((log, Arc::new(snapshots)))
    };
    run_blocking(blocking, open).await
}

/// Makes the folders themselves durable. If the folder were lost in a power failure, the node would
/// start as a new one and forget its votes.
fn sync_folders(dir: &Path) -> Result<(), Error> {
    let synced = [&log_dir(dir), dir].into_iter().try_for_each(torus_base::sync_parent);
    synced.map_err(|source| Error::Io { path: dir.to_owned(), source })
}

/// Rejects a log whose purged beginning is in no snapshot. openraft would refuse it too, but only with a text.
fn check_no_gap(log: &LogStore, snapshots: &SnapshotStore) -> Result<(), Error> {
    let snapshot = snapshots.last_index();
    match log.purged() {
        Some(purged) if snapshot.is_none_or(|snapshot| snapshot < purged.index) => {
            Err(Error::SnapshotMissing { purged: purged.index, snapshot })
        }
        _ => Ok(()),
    }
}

async fn run_blocking<T: Send + 'static>(
    blocking: Blocking,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    blocking.run(work).await.map_err(|err| start_error(err.into()))?
}

fn leader_in(to: ForwardToLeader<TypeConfig>) -> Option<Leader> {
    let (node, at) = to.leader_id.zip(to.leader_node)?;
    Some(Leader { node, address: at.addr })
}

/// The leader according to the metrics.
fn known_leader(raft: &Raft) -> Option<Leader> {
    status::leader(&Watcher::of(raft).now())
}

#[cfg(test)]
#[cfg(feature = "rocksdb")]
mod tests;
