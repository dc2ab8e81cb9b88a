//! The gRPC service for the administration of the Raft group, which `torusctl` and other daemons
//! call: its messages. `build.rs` lists the methods.

mod error;

use std::collections::BTreeMap;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use torus_blockstore::BlockSpec;
use torus_dial::expiry::Lifetime;
use uuid::Uuid;

use super::files::FileReport;
use super::workers::TroubledWorkers;
use crate::model::{FeatureLevel, GlobalMetadata, GroupMember, NodeId, Revision, RingKind};

pub(crate) use super::generated::admin_client::AdminClient as AdminStub;
pub(crate) use super::generated::admin_server::{Admin, AdminServer};
pub use error::AdminError;
pub(crate) use error::{Applicant, Denied};

/// The options of `init`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct InitOptions {
    /// Bytes in a block: a power of two from 64 KiB to 32 MiB.
    #[n(0)]
    pub block_size: u32,
    /// The block spec of new volumes.
    #[n(1)]
    pub block_spec: BlockSpec,
    /// How many peers hold each block, 1 to 16.
    #[n(2)]
    pub replication: u32,
    /// The kind of the first ring, which has no members yet; not [`RingKind::Single`].
    #[n(3)]
    pub ring: RingKind,
    /// Maximum number of voters; odd. `None`: 5.
    #[n(4)]
    pub voters_max: Option<u32>,
}

/// The result of `init`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Initialised {
    #[cbor(n(0), with = "torus_blockstore::uuid_bytes")]
    pub cluster: Uuid,
    /// Daemons that are registered in it: the first one and those that were waiting to join.
    #[n(1)]
    pub peers: u32,
}

/// A new group with the state of a former one: of a backup, or of a single member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Restored {
    #[cbor(n(0), with = "torus_blockstore::uuid_bytes")]
    pub cluster: Uuid,
    /// Counts the Raft groups that have continued with its state.
    #[n(1)]
    pub generation: u64,
    /// The first member.
    #[n(2)]
    pub node: NodeId,
}

/// A member of the Raft group of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Membership {
    #[cbor(n(0), with = "torus_blockstore::uuid_bytes")]
    pub cluster: Uuid,
    /// The Raft group.
    #[cbor(n(1), with = "torus_blockstore::uuid_bytes")]
    pub group: Uuid,
    #[n(2)]
    pub node: NodeId,
}

/// The group as one member sees it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GroupStatus {
    #[cbor(n(0), with = "torus_blockstore::uuid_bytes")]
    pub cluster: Uuid,
    /// Counts the Raft groups that have continued with the cluster's state; 0 if it is not known
    /// yet.
    #[n(1)]
    pub generation: u64,
    /// The feature levels of the cluster and of the member that answered.
    #[n(2)]
    pub level: FeatureLevel,
    #[n(3)]
    pub known_level: FeatureLevel,
    /// Version of the answering program.
    #[n(4)]
    pub version: String,
    /// The member that answered.
    #[n(5)]
    pub node: NodeId,
    #[n(6)]
    pub term: u64,
    /// Indexes of its last log entry and of the last one that it has applied.
    #[n(7)]
    pub last_log: u64,
    #[n(8)]
    pub applied: u64,
    /// Index up to which it knows the log to be committed.
    #[n(9)]
    pub committed: u64,
    /// On the leader: milliseconds since a majority last answered it.
    #[n(10)]
    pub quorum_acked_ms: Option<u64>,
    /// Index of the last entry in its snapshot; 0 when it has none.
    #[n(11)]
    pub snapshot: u64,
    /// Milliseconds since that was written.
    #[n(12)]
    pub snapshot_age_ms: Option<u64>,
    /// Its disk is too full for commands.
    #[n(13)]
    pub is_full: bool,
    #[n(14)]
    pub revision: Revision,
    #[n(15)]
    pub sessions: u64,
    /// Sorted by node.
    #[n(16)]
    pub members: Vec<GroupMember>,
    /// The leader, as far as the answering member knows.
    #[n(17)]
    pub leader: Option<NodeId>,
    /// The newest log entry that each member is known to have. Only the leader knows.
    #[n(18)]
    pub matched: BTreeMap<NodeId, u64>,
    /// A change of the voters is in progress.
    #[n(19)]
    pub joint: bool,
    /// Maximum number of voters.
    #[n(20)]
    pub voters_max: u32,
    /// The clock of its host, in milliseconds since 1970. 0: an old version does not say it.
    #[n(21)]
    #[cbor(default)]
    pub clock_ms: u64,
    /// On the leader: members whose states differ from each other, while no majority says which is right.
    #[n(22)]
    #[cbor(default)]
    pub undecided: Vec<NodeId>,
    /// The certificates that it shows to browsers and NBD clients, by their names.
    #[n(24)]
    #[cbor(default)]
    pub certificates: BTreeMap<String, Lifetime>,
    #[n(25)]
    #[cbor(default)]
    pub workers: TroubledWorkers,
    /// Milliseconds since this process first reached a majority; 0 until then. Older versions do not say it.
    #[n(26)]
    pub first_contact_age_ms: Option<u64>,
    /// On the leader: the voters that do not answer its heartbeats in time.
    #[n(27)]
    #[cbor(default)]
    pub late: Vec<NodeId>,
    /// It saves a new client a query. Older versions do not say it.
    #[n(28)]
    pub global: Option<GlobalMetadata>,
    /// Milliseconds that its disk needs to store a vote, if that can make an election fail.
    #[n(29)]
    pub slow_vote_ms: Option<u64>,
    /// Its disk has no room even for the entries of a leader.
    #[n(30)]
    #[cbor(default)]
    pub is_exhausted: bool,
    #[n(31)]
    #[cbor(default)]
    pub files: FileReport,
    /// For how many milliseconds it has reached a majority without a break.
    #[n(32)]
    pub majority_age_ms: Option<u64>,
    /// Milliseconds since `recover` has begun its generation.
    #[n(33)]
    pub recovery_age_ms: Option<u64>,
    /// The others have told it that it is no longer a member.
    #[n(34)]
    #[cbor(default)]
    pub is_removed: bool,
    /// The number of log entries after which it writes a snapshot. Older versions do not say it.
    #[n(35)]
    pub snapshot_after: Option<u64>,
    /// On the leader: the members that have lost a part of their log, and get it again when all other voters answer.
    #[n(36)]
    #[cbor(default)]
    pub rolled_back: Vec<NodeId>,
}

impl GroupStatus {
    /// Whether it comes from a leader with a majority. One that is cut off goes on calling itself the leader.
    pub fn leads(&self) -> bool {
        self.leader == Some(self.node) && self.quorum_acked_ms.is_some_and(|ms| ms < 1000)
    }

    /// Whether its group has worked ever since `recover` took it for lost, and began the generation of `recovered`.
    pub(crate) fn has_outlived(&self, recovered: &Self) -> bool {
        let ages = self.majority_age_ms.zip(recovered.recovery_age_ms);
        self.cluster == recovered.cluster
            && (self.generation + 1 == recovered.generation || self.is_rival_of(recovered))
            && ages.is_some_and(|(majority, recovery)| majority > recovery)
    }

    /// Whether both were recovered from the same generation, this one last, and `other` has not worked all the time since.
    pub(crate) fn has_replaced(&self, other: &Self) -> bool {
        let ages = self.recovery_age_ms.zip(other.recovery_age_ms);
        self.is_rival_of(other)
            && ages.is_some_and(|(own, other)| own < other)
            && !other.has_outlived(self)
    }

    fn is_rival_of(&self, other: &Self) -> bool {
        let is_shared =
            |own: &GroupMember| other.members.iter().any(|it| it.address == own.address);
        (self.cluster, self.generation) == (other.cluster, other.generation)
            && !self.members.is_empty()
            && !other.members.is_empty()
            && !self.members.iter().any(is_shared)
    }

    /// The leader, if it is known and a member.
    pub fn leader(&self) -> Option<&GroupMember> {
        self.members.iter().find(|member| Some(member.node) == self.leader)
    }
}

/// A change of the group, or of the daemon that is asked. The answer is a membership.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Change {
    /// A daemon asks the leader to let it join.
    #[n(0)]
    Join(#[n(0)] Applicant),
    /// Makes the daemon at this address join the cluster. It must not belong to one yet.
    #[n(1)]
    Invite(#[n(0)] String),
    /// A member tells a daemon which cluster to join: that of these members.
    #[n(2)]
    JoinCluster(#[n(0)] Vec<String>),
    /// The flag says whether the caller can decode an objection.
    #[n(3)]
    Remove(
        #[n(0)] NodeId,
        #[n(1)]
        #[cbor(default)]
        bool,
    ),
    /// Transfers the leadership, to the voter with the longest log if none is given.
    #[n(4)]
    Transfer(#[n(0)] Option<NodeId>),
    /// Gives a learner a vote, in place of the second member if there is one.
    #[n(5)]
    Promote(#[n(0)] NodeId, #[n(1)] Option<NodeId>, #[n(2)] Option<Mode>),
    /// A member says that it has this address now.
    #[n(6)]
    Move(#[n(0)] NodeId, #[n(1)] String),
    /// Sets the log filter of the daemon. An empty one stands for that of its start.
    #[n(7)]
    Log(#[n(0)] String),
}

/// Programs up to version 0.3.0 send none, and their daemons ignore it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub(crate) enum Mode {
    #[n(0)]
    Apply,
    #[n(1)]
    DryRun,
}

pub(crate) type InitResult = Result<Initialised, Denied>;
/// The daemon whose status is wanted, which the caller may not be able to reach. `None`: the one that
/// is called.
pub(crate) type Target = Option<String>;
pub(crate) type StatusResult = Result<GroupStatus, Denied>;
pub(crate) type ChangeResult = Result<Membership, Denied>;
pub(crate) type Nothing = ();
/// Bytes of a backup.
pub(crate) type Chunk = ByteVec;
pub(crate) type BackupPart = Result<Chunk, Denied>;
pub(crate) type RestoreResult = Result<Restored, Denied>;
