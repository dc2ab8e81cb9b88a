//! What the state answers to a command.

use minicbor::{Decode, Encode};
use torus_blockstore::{Epoch, INodeIndex};

use super::{
    LaterChanges, NodeId, Refusal, Revision, SessionId, SnapshotId, Volume, WriterRequestId,
};

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Applied {
    /// The revision after the command.
    #[n(0)]
    pub revision: Revision,
    #[n(1)]
    pub outcome: Outcome,
}

/// What a command returns.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(clippy::large_enum_variant, reason = "moved once a command")]
pub enum Outcome {
    #[n(0)]
    Done,
    #[n(1)]
    Volume(#[n(0)] Volume),
    #[n(2)]
    Session(#[n(0)] SessionId),
    #[n(3)]
    Epoch(#[n(0)] Epoch),
    #[n(4)]
    INode(#[n(0)] INodeIndex),
    #[n(5)]
    Node(#[n(0)] NodeId),
    #[n(6)]
    Snapshot(#[n(0)] SnapshotId),
    #[n(7)]
    Requested(#[n(0)] WriterRequestId),
    #[n(8)]
    Stamp(#[n(0)] u64),
    #[n(9)]
    LaterChanges(#[n(0)] LaterChanges),
}

/// The state machine's response to a command: the same on every member.
pub type Response = Result<Applied, Refusal>;
