//! A daemon's member of the metadata group. It waits to be initialised or joins a cluster, and then
//! stays a member for the rest of its life.
//!
//! [`lifecycle`] creates or joins a cluster; [`backend`] answers calls, and [`admission`] guards the risky ones;
//! [`sessions`] expires sessions
//! while this member is the leader; [`joining`], [`group`], [`leadership`] and [`level`] change the group;
//! [`connectivity`] checks whether the group can be reached.

mod admin;
mod admission;
mod audit;
mod backend;
mod backup;
mod change;
mod checks;
mod connectivity;
mod core;
mod damage;
mod divergence;
mod domains;
mod fork;
mod group;
mod healing;
mod incident;
mod joining;
mod leadership;
mod level;
mod lifecycle;
mod machine;
mod moving;
mod observer;
mod operator;
mod probes;
#[cfg(feature = "raft")]
mod recovery;
mod repeats;
mod sessions;
mod status;
#[cfg(test)]
#[cfg(feature = "raft")]
mod tests;
mod transport;
mod voters;

use std::error::Error as StdError;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use connectivity::Readmitted;
pub use divergence::Diverged;
use futures::Stream;
use futures::future::BoxFuture;
pub use observer::Observer;
#[cfg(feature = "raft")]
pub use recovery::{OfflineMember, RecoverError};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use torus_base::poll_while;
use torus_blockstore::PeerId;
use torus_dial::{Dial, Socket};
use torus_raft::RaftNode;
pub use torus_raft::{Change, DiskLatency, Entries, PeekedStream, Records, Storage, Timing};
use uuid::Uuid;

use self::core::Core;
use self::damage::Damage;
use crate::Users;
use crate::client::Client;
use crate::machine::image::Image;
use crate::model::{FeatureLevel, Incident, NodeId};
use crate::rpc::admin::AdminServer;
use crate::server;
use crate::server::admission::Application;
use crate::service::MetadataService;

/// How long a node may take after its start until its status contains the stored membership.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a stopping leader waits for a successor. There is none when all daemons stop.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping member waits for calls that still use its node.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The options of a member.
#[derive(Clone, Debug)]
pub struct MemberOptions {
    /// Folder of the log and the snapshots; created if it is missing.
    pub dir: PathBuf,
    /// The address of this daemon for others, `HOST:PORT`.
    pub address: String,
    /// Whether the cluster may know this daemon at another address, which is then replaced.
    pub has_moved: bool,
    pub peer: PeerId,
    /// Addresses of members of the cluster to join. Empty: wait for `init`. A member needs them only
    /// when it has moved.
    pub join: Vec<String>,
    /// The cluster of the blocks that the daemon stores, if it has any.
    pub blocks_of: Option<Uuid>,
}

/// Settings that should be the same on all members of a group, although that is not required.
#[derive(Clone, Debug)]
pub struct Tuning {
    pub timing: Timing,
    /// Entries after which a new snapshot is written, and entries that stay in the log although the
    /// snapshot contains them.
    pub snapshot_after: u64,
    pub keep_entries: u64,
    /// Where the log is stored.
    pub storage: Arc<dyn Storage>,
    /// How connections to other daemons are made.
    pub dial: Dial,
    /// The feature level that the member reports.
    pub level: FeatureLevel,
}

#[cfg(feature = "raft")]
impl Default for Tuning {
    fn default() -> Self {
        Self::on(Arc::new(torus_raft::RocksStorage))
    }
}

impl Tuning {
    /// The default settings with this storage.
    pub fn on(storage: Arc<dyn Storage>) -> Self {
        let options = torus_raft::Options::on(storage, "", "");
        Self {
            timing: options.timing,
            snapshot_after: options.snapshot_after,
            keep_entries: options.keep_entries,
            storage: options.storage,
            dial: Dial::default(),
            level: FeatureLevel::OWN,
        }
    }
}

/// The state of a member.
#[derive(Clone, Debug)]
pub enum MemberState {
    /// It belongs to no cluster, and waits for `torusctl init` or an invitation.
    WaitingForInit,
    /// It asks these members to let it join their cluster.
    Joining {
        members: Vec<String>,
    },
    Running {
        cluster: Uuid,
        node: NodeId,
    },
    /// It has failed. The process should exit and be restarted.
    Failed(Arc<dyn StdError + Send + Sync>),
}

/// Why a member could not be started. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    #[error("cannot start the metadata service in {}", .dir.display())]
    Raft { dir: PathBuf, source: torus_raft::Error },
    /// The other members keep using the address under which it joined.
    #[error(
        "the cluster knows this daemon at {known}, not at {given}; if the host has moved, start the \
         daemon with --moved-from {known}, and name the other hosts with --join"
    )]
    Address { known: String, given: String },
}

/// Another group has continued with the cluster's metadata, so this member is obsolete.
#[derive(Debug, thiserror::Error)]
#[error(
    "the metadata of this daemon is from generation {own}, but the cluster at {address} is in \
     generation {present}; move {} away and restart the daemon with --join {address}: it becomes \
     a new member and keeps its blocks",
    .dir.display()
)]
pub struct FormerGeneration {
    pub own: u64,
    pub present: u64,
    pub address: String,
    pub dir: PathBuf,
}

/// A daemon's member of the metadata group.
pub struct Member {
    core: Arc<Core>,
}

impl Member {
    /// Starts the member from its folder. Without an identity in the folder, it joins a cluster or
    /// waits. If the folder is damaged, it joins its cluster again.
    #[cfg(feature = "raft")]
    pub async fn start(options: MemberOptions) -> Result<Self, StartError> {
        let mut tuning = Tuning::default();
        // A system test cannot wait for so many entries.
        if let Ok(Ok(entries)) = std::env::var("TORUS_TEST_SNAPSHOT_AFTER").map(|it| it.parse()) {
            tuning.snapshot_after = entries;
        }
        Self::start_with(options, tuning).await
    }

    /// As [`start`](Self::start), with other settings.
    pub fn start_with(
        options: MemberOptions,
        tuning: Tuning,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        // An `async fn` would be compiled in the crate of each caller, and all of Raft with it.
        Box::pin(Self::open(options, tuning))
    }

    async fn open(options: MemberOptions, tuning: Tuning) -> Result<Self, StartError> {
        let (requests, receiver) = mpsc::channel(16);
        let core = Arc::new(Core::new(options.clone(), tuning, requests));
        let mut damage = None;
        match open_node(&core).await {
            Ok(Some((node, incident))) => {
                if let Some(known) = changed_address(&node, &options.address).await
                    && !options.has_moved
                {
                    node.shutdown().await;
                    return Err(StartError::Address { known, given: options.address });
                }
                lifecycle::install(&core, node, incident);
                core.set_running();
            }
            Ok(None) => {}
            Err(error) => damage = Some(Damage::of(&core, error)?),
        }
        let targets = core.targets();
        if core.node().is_none() && !targets.is_empty() {
            core.set_state(MemberState::Joining { members: targets });
        }
        core.spawn(lifecycle::run(Arc::clone(&core), receiver, damage));
        Ok(Self { core })
    }

    /// Separates the connections to the daemon's address. Those of the Raft group are served here as
    /// long as the stream lives; the others are returned.
    pub fn demux<S, I>(
        &self,
        incoming: I,
    ) -> impl Stream<Item = io::Result<PeekedStream<S>>> + use<S, I>
    where
        S: Socket + 'static,
        I: Stream<Item = io::Result<S>> + Send,
    {
        let transport = self.core.transport();
        torus_raft::demux(incoming, move || transport.get())
    }

    /// The gRPC services, for a server of the [returned connections](Self::demux).
    pub fn routes(&self) -> tonic::service::Routes {
        let backend = self.core.backend();
        let admin = AdminServer::new(admin::Admin(Arc::clone(&self.core)));
        let replica = Arc::clone(&self.core.replica);
        let members = self.core.members().into();
        let dial = self.core.tuning.dial.clone();
        let service = server::service(backend, replica, members, dial);
        tonic::service::Routes::new(service).add_service(admin)
    }

    /// The workers that operators see and control through this member. The daemon adds its own.
    pub fn workers(&self) -> &torus_base::Workers {
        &self.core.workers
    }

    /// The changes that the daemon has to judge while this member leads. Until this is called, all are admitted.
    pub fn applications(&self) -> mpsc::Receiver<Application> {
        self.core.assessor.subscribe()
    }

    /// Knows which users may still use this daemon.
    pub fn users(&self) -> Users {
        Users::new(Arc::clone(&self.core.replica))
    }

    /// Watches the state of the member.
    pub fn state(&self) -> watch::Receiver<MemberState> {
        self.core.state()
    }

    /// For the monitoring of the daemon.
    pub fn observer(&self) -> Observer {
        Observer(Arc::clone(&self.core))
    }

    /// The metadata service, through this member. Commands that it cannot execute itself go to the
    /// leader.
    pub fn service(&self) -> Arc<dyn MetadataService> {
        Arc::new(self.core.client())
    }

    /// The metadata service, answered only by this member. For queries that decide about deletions:
    /// another daemon might belong to another cluster by now.
    pub fn own_service(&self) -> Arc<dyn MetadataService> {
        Arc::new(self.core.client().local_only())
    }

    /// As [`service`](Self::service), for calls that need another deadline.
    pub fn client(&self) -> Client {
        self.core.client()
    }

    /// The whole replicated state, encoded as a snapshot. The bytes are the same on all members
    /// that have applied the same log.
    pub fn image(&self) -> Vec<u8> {
        let image = Image::of(&self.core.replica.read());
        crate::codec::encode(&image)
    }

    /// Transfers the leadership to another voter, if this member leads and there is one. A daemon
    /// does this before it closes its port: a leader that clients cannot reach would end their
    /// sessions.
    pub async fn hand_over(&self) {
        let Some(node) = self.core.node() else { return };
        if node.leadership().borrow().is_self {
            // Any successor is better than none: without heartbeats, the others elect one.
            let transfer = async {
                leadership::hand_over(&self.core, &node).await
                    || node.transfer_leader(None).await.is_ok()
            };
            if !matches!(tokio::time::timeout(TRANSFER_TIMEOUT, transfer).await, Ok(true)) {
                tracing::debug!("no other member took over the leadership");
            }
        }
    }

    /// Stops the member and releases the folder. A leader [hands over](Self::hand_over) first.
    pub async fn shutdown(self) {
        self.hand_over().await;
        self.stop().await;
    }

    async fn stop(self) {
        self.core.stop().await;
        let Some(mut node) = self.core.take_node() else { return };
        let end = Instant::now() + DRAIN_TIMEOUT;
        loop {
            match Arc::try_unwrap(node) {
                Ok(node) => return node.shutdown().await,
                // A call in progress still uses it, but will end soon.
                Err(shared) if Instant::now() < end => node = shared,
                Err(_) => {
                    tracing::warn!("the metadata member is still in use, so it is not closed");
                    return;
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Starts the node of the member's folder, if there is one. Also returns what the operators have to be told.
async fn open_node(core: &Core) -> Result<Option<(RaftNode, Option<Incident>)>, torus_raft::Error> {
    let Some(found) = RaftNode::peek(&*core.tuning.storage, &core.options.dir)? else {
        return Ok(None);
    };
    let incident = match found.divergence {
        Some(why) => Some(divergence::prepare(core, why).await?),
        None => None,
    };
    Ok(Some((RaftNode::open(core.raft_options(), core.machine()).await?, incident)))
}

/// The address of `node` in the group's membership, if it differs from `address`. A node that never
/// became a member, because its start was interrupted, has none.
async fn changed_address(node: &RaftNode, address: &str) -> Option<String> {
    let own = || {
        let status = node.status();
        status.members.into_iter().find(|member| member.node == status.node)
    };
    let known = poll_while(Duration::from_millis(5), || own().is_none());
    tokio::time::timeout(MEMBERSHIP_TIMEOUT, known).await.ok()?;
    own().map(|known| known.address).filter(|known| known != address)
}
