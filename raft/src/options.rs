//! The options with which a node is started.

use std::path::PathBuf;
use std::sync::Arc;

use torus_dial::Dial;

use crate::error::Error;
use crate::storage::Storage;

/// What one node needs besides its identity.
#[derive(Clone, Debug)]
pub struct Options {
    /// Folder of the log and the snapshots; created if it is missing.
    pub dir: PathBuf,
    /// HOST:PORT at which the other members reach [`transport`](crate::RaftNode::transport).
    pub address: String,
    /// Heartbeat and election times; the same on all members.
    pub timing: Timing,
    /// A new snapshot is written after this many entries.
    pub snapshot_after: u64,
    /// Entries that stay in the log although the snapshot contains them, so that a member that was
    /// briefly offline catches up without a snapshot.
    pub keep_entries: u64,
    /// Largest snapshot, in bytes, that is accepted from a leader.
    pub snapshot_size_max: u64,
    /// Where the log is stored.
    pub storage: Arc<dyn Storage>,
    /// How connections to the other members are made.
    pub dial: Dial,
}

impl Options {
    /// Options with the defaults of a production group.
    #[cfg(feature = "rocksdb")]
    pub fn new(dir: impl Into<PathBuf>, address: impl Into<String>) -> Self {
        Self::on(Arc::new(crate::RocksStorage), dir, address)
    }

    /// As `new`, but with another storage than RocksDB.
    pub fn on(
        storage: Arc<dyn Storage>,
        dir: impl Into<PathBuf>,
        address: impl Into<String>,
    ) -> Self {
        Self {
            dir: dir.into(),
            address: address.into(),
            timing: Timing::default(),
            snapshot_after: 50_000,
            keep_entries: 20_000,
            snapshot_size_max: 4 << 30,
            storage,
            dial: Dial::default(),
        }
    }
}

/// Heartbeat and election times, in milliseconds.
///
/// A follower starts an election when the leader's lease (`election_max_ms`) and then a random time
/// between the two election times have passed. Both must be well above a network round trip plus a
/// disk sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
}

impl Timing {
    /// The longest sync that is safe for elections. The candidate stores its vote before it asks the others to store
    /// theirs, and its election timeout runs meanwhile (openraft's `Engine::do_elect`).
    pub(crate) fn vote_sync_max_ms(self) -> u64 {
        self.election_min_ms / 2
    }
}

impl Default for Timing {
    /// A failed leader is replaced after 1.0 to 1.3 s. A disk sync may take nearly 0.4 s, many times
    /// what a healthy disk needs, without causing an election. A heartbeat may take one interval
    /// (openraft's `HeartbeatSend::send`), so that is the longest round trip to a voter. Two must fit into the lease.
    fn default() -> Self {
        Self { heartbeat_ms: 256, election_min_ms: 400, election_max_ms: 650 }
    }
}

/// The openraft configuration for these options.
pub(crate) fn engine(options: &Options) -> Result<openraft::Config, Error> {
    let timing = options.timing;
    openraft::Config {
        cluster_name: "torus".to_owned(),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        install_snapshot_timeout: 60_000,
        max_payload_entries: 256,
        purge_batch_size: options.keep_entries.clamp(1, 1024),
        snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(options.snapshot_after),
        max_in_snapshot_log_to_keep: options.keep_entries,
        replication_lag_threshold: options.snapshot_after.saturating_mul(2),
        enable_pre_vote: Some(true),
        // A restarted leader would stand for election at once, without a pre-vote, and even if it
        // has lost entries.
        enable_leader_restore: Some(false),
        // A member whose log has gone back may have forgotten more than entries: see
        // `node::readmission`.
        allow_log_reversion: None,
        // A leader that no quorum has answered within the lease sends nothing for this long, not even entries,
        // so that the others can elect. openraft requires at least the lease plus the longest election time.
        quorum_loss_probe_interval: Some(timing.election_max_ms.saturating_mul(3)),
        ..openraft::Config::default()
    }
    .validate()
    .map_err(|source| Error::Timing { source: Box::new(source) })
}
