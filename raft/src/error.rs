//! Errors, grouped by what the caller can do about them.

use std::io;
use std::path::PathBuf;

use rustix::io::Errno;

use crate::identity::Identity;
use crate::machine::Unsupported;
use crate::storage::Cause;

/// Why a node could not be started. The folder is unchanged unless the variant says otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The folder holds no identity: bootstrap a group or join one.
    #[error("{dir} belongs to no group yet")]
    NotInitialized { dir: PathBuf },
    /// The folder already belongs to a node; start that one, or use an empty folder.
    #[error("{dir} already belongs to node {} of a Raft group", found.node)]
    NotPristine { dir: PathBuf, found: Identity },
    /// The folder contains data but no identity: another program wrote it, or it is damaged.
    #[error("{dir} contains data but no node identity")]
    Foreign { dir: PathBuf },
    /// The folder was written by a later version of this program.
    #[error("{dir} has format {found}; this version supports {known}")]
    Format { dir: PathBuf, found: u32, known: u32 },
    /// The log or the snapshot needs a later version of the application.
    #[error(transparent)]
    Unsupported(Unsupported),
    /// The node of this folder has never received any state of its group.
    #[error("{dir} contains no state of its group")]
    Empty { dir: PathBuf },
    /// The state in the folder is damaged, or of a later version.
    #[error("the state in {dir} cannot be read")]
    Unreadable { dir: PathBuf, source: Cause },
    /// 0 means "no node" on the wire.
    #[error("0 is not a valid node ID")]
    ZeroNode,
    /// The heartbeat and election times are inconsistent.
    #[error("the heartbeat and election times are inconsistent")]
    Timing { source: Cause },
    /// A file operation failed.
    #[error("cannot access {path}")]
    Io { path: PathBuf, source: io::Error },
    /// RocksDB refused to open or read the log: it is locked by another process or damaged.
    #[error("cannot open the log in {dir}")]
    Log { dir: PathBuf, source: Cause },
    /// The folder has belonged to a member, but its log is gone.
    #[error("the log in {dir} is missing, or has lost its beginning")]
    LogMissing { dir: PathBuf },
    /// The beginning of the log was purged, and no snapshot contains it. Remove this member and let
    /// it join again under a new ID.
    #[error("log entries up to {purged} were purged, but no snapshot contains all of them")]
    SnapshotMissing { purged: u64, snapshot: Option<u64> },
    /// The only full copy of the old state on this node is damaged.
    /// Remove this member and let it join again under a new ID.
    #[error("snapshot {path} is damaged")]
    SnapshotCorrupt { path: PathBuf, source: SnapshotError },
    /// openraft could not be started with the stored state.
    #[error("cannot start Raft")]
    Start { source: Cause },
    /// The only member of a new group was not elected in time. Opening the folder completes the
    /// bootstrap.
    #[error("the new group has no leader after {waited_ms} ms")]
    Bootstrap { waited_ms: u64 },
    /// The node stopped while it was starting.
    #[error("the node stopped while it was starting")]
    Stopped,
}

impl Error {
    /// Whether the folder has lost something that its node had stored. That node must never be started again, as it may
    /// have forgotten votes and entries. After [`set_aside`](crate::RaftNode::set_aside), the folder can join the group as a new one.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Log { source, .. } => source
                .downcast_ref::<io::Error>()
                .is_some_and(|error| error.kind() == io::ErrorKind::InvalidData),
            Self::SnapshotCorrupt { source: SnapshotError::Read { source }, .. } => {
                let is_bad_sector = Errno::from_io_error(source) == Some(Errno::IO);
                is_bad_sector || source.kind() == io::ErrorKind::UnexpectedEof
            }
            Self::SnapshotCorrupt { source, .. } => {
                !matches!(source, SnapshotError::Version { .. })
            }
            Self::Foreign { .. } | Self::LogMissing { .. } | Self::SnapshotMissing { .. } => true,
            _ => false,
        }
    }
}

/// Why a snapshot file was rejected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    #[error("it is not a snapshot file")]
    Magic,
    #[error("the format is {found}; this version supports {known}")]
    Version { found: u32, known: u32 },
    #[error("the checksum is {found:#010x}, expected {expected:#010x}")]
    Checksum { found: u32, expected: u32 },
    #[error("the header cannot be decoded")]
    Header { source: DecodeError },
    #[error("it belongs to another group")]
    Group,
    #[error("it cannot be read")]
    Read { source: io::Error },
}

/// Why bytes from another member or from disk could not be decoded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    #[error("invalid protobuf")]
    Protobuf { source: prost::DecodeError },
    #[error("field {field} is missing")]
    Missing { field: &'static str },
    #[error("field {field} has an invalid value")]
    Invalid { field: &'static str },
}

impl From<DecodeError> for io::Error {
    fn from(err: DecodeError) -> Self {
        Self::new(io::ErrorKind::InvalidData, err)
    }
}

/// The member that leads the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    pub node: u64,
    pub address: String,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// Not proposed: ask the leader, or wait for an election if there is none.
    #[error("this node is not the leader")]
    NotLeader { leader: Option<Leader> },
    /// Not proposed: the command is larger than a log entry may be.
    #[error("a command of {size} bytes exceeds the limit of {limit}")]
    TooLarge { size: usize, limit: usize },
    /// The deadline passed, leadership was lost or the node has stopped: the command may be applied,
    /// now or later.
    #[error("the outcome of the command is unknown")]
    Unknown,
}

/// A linearizable read failed: no leader confirmed it in time, or the node has stopped.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("no leader confirmed the read in time")]
pub struct ReadError;

/// Why a change of the members or of the leader failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MemberError {
    /// Ask the leader, or wait for an election if there is none.
    #[error("this node is not the leader")]
    NotLeader { leader: Option<Leader> },
    /// Another change is not committed yet; try again.
    #[error("another membership change is in progress")]
    InProgress,
    /// The membership has changed since it was read; read it again.
    #[error("the membership has changed in the meantime")]
    Changed,
    /// A voter must be a member first, and only members can lead or be removed.
    #[error("node {node} is not a member")]
    NotMember { node: u64 },
    /// The ID belongs to a member at another address. IDs are never reused: allocate a new one.
    #[error("node {node} is already a member, at {address}")]
    Taken { node: u64, address: String },
    /// A group without voters could never commit anything again.
    #[error("the group would have no voter")]
    NoVoter,
    /// No other voter could take the leadership.
    #[error("no other voter can lead")]
    NoSuccessor,
    /// The deadline passed or leadership was lost: the change may be made, now or later.
    #[error("the outcome of the change is unknown")]
    Unknown,
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}

/// Why a running node has failed. The process should exit and be restarted.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// The log or the state machine failed, or openraft panicked.
    #[error("Raft stopped: {reason}")]
    Fatal { reason: String },
    /// A write to the disk has been pending for too long.
    #[error("a write to the log has not completed after {waited_ms} ms")]
    Stalled { waited_ms: u64 },
    /// The node differs from the majority. Its next start discards its state, and it gets that of the leader.
    #[error(transparent)]
    Diverged(Divergence),
    /// The leader has sent something that needs a later version of the application.
    #[error(transparent)]
    Unsupported(Unsupported),
}

/// How a node differs from the majority of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Divergence {
    /// The node has applied entries that the group has replaced.
    #[error(
        "it has changes that the majority does not know, as if their disks were restored from older copies"
    )]
    History,
    /// The node has the same log as the majority, but a different state.
    #[error("its state differs from that of the majority, although it has the same log")]
    State,
}
