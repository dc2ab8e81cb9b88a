//! A replicated state machine on openraft, behind a small interface.
//!
//! The application implements [`StateMachine`] and starts a [`RaftNode`] on a folder. Commands
//! and snapshots are opaque bytes here. A write that has returned is durable on a
//! majority of the voters. After [`RaftNode::linearize`], the local state contains every write that
//! had returned before the call.
//!
//! RocksDB stores the log. Without the feature `rocksdb`, or in a simulation, a node uses another
//! [`Storage`]. A simulation also replaces the network by its own [`Dial`](torus_dial::Dial).
//!
//! No openraft type appears in the interface, on disk or on the wire. Both formats are defined in
//! `proto/raft.proto`, so an upgrade of openraft affects only this crate.

mod apply;
mod config;
mod digest;
mod divergence;
mod error;
mod identity;
mod log;
mod machine;
mod metrics;
mod node;
mod options;
mod planted;
mod roster;
mod small_file;
mod snapshot;
mod space;
mod status;
mod storage;
mod transport;
mod wire;

pub use error::{
    DecodeError, Divergence, Error, Failure, Leader, MemberError, ReadError, SnapshotError,
    WriteError,
};
pub use identity::Identity;
pub use log::Peeked;
#[cfg(feature = "rocksdb")]
pub use log::RocksStorage;
pub use machine::{Response, SnapshotWriter, StateMachine, Unsupported};
pub use node::{Position, RaftNode, RecoveredState};
pub use options::{Options, Timing};
#[cfg(feature = "planted")]
pub use planted::IGNORES_FORKS;
pub use roster::Roster;
pub use status::{Leadership, Status};
pub use storage::{Change, DiskLatency, Entries, Records, Storage};
pub use torus_base::{Member, Role};
pub use torus_dial::{MEMBER, PeekedStream};
pub use transport::{Transport, demux};
