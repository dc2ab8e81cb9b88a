//! The types with which openraft is used. None of them is visible outside this crate.

use std::fmt;

use bytes::Bytes;
use openraft::alias::{SnapshotMetaOf, StoredMembershipOf};
use openraft::raft::AppendEntriesRequest;
use openraft::{BasicNode, EntryPayload};

use crate::error::Error;
use crate::machine::Response;
use crate::options::Options;

/// A command of the application; opaque here.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Command(pub(crate) Bytes);

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

openraft::declare_raft_types!(
    /// Node IDs and terms are `u64`, and a term may have several leaders, one after the other.
    pub(crate) TypeConfig:
        D = Command,
        // Entries that are not commands have none.
        R = Option<Response>,
        NodeId = u64,
        Node = BasicNode,
        LeaderId = LeaderId,
        AsyncRuntime = openraft_rt_tokio::TokioRuntime,
);

pub(crate) type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
pub(crate) type LogId = openraft::LogId<LeaderId>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Payload = EntryPayload<Command, u64, BasicNode>;
pub(crate) type Entry = openraft::Entry<LeaderId, Payload>;
pub(crate) type Membership = openraft::Membership<u64, BasicNode>;
pub(crate) type StoredMembership = StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<TypeConfig>;
pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// Largest command, in bytes.
pub(crate) const COMMAND_SIZE_MAX: usize = 1 << 20;
/// Approximate limit for the entries of one append, in bytes. A larger entry is sent alone.
pub(crate) const APPEND_SIZE_MAX: usize = 1 << 20;
/// Largest message of the transport. Far above what an append or a snapshot chunk needs.
pub(crate) const MESSAGE_SIZE_MAX: usize = 16 << 20;

/// An empty append. It makes a node follow the leader with this vote, durably.
pub(crate) fn heartbeat(vote: Vote) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }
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
        // A restarted leader must win an election again. Restoring its leadership from the
        // stored vote would assume a lease that no follower has granted.
        enable_leader_restore: Some(false),
        // A member whose log has gone back may have forgotten more than entries: see
        // `node::readmission`.
        allow_log_reversion: None,
        // openraft requires at least the lease plus the longest election time.
        quorum_loss_probe_interval: Some(timing.election_max_ms.saturating_mul(3)),
        ..openraft::Config::default()
    }
    .validate()
    .map_err(|source| Error::Timing { source: Box::new(source) })
}
