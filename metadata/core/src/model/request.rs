//! What other processes ask of a volume's writer, and its answers.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;

use super::WriterRequestId;

/// A request to a volume's writer from another process.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WriterRequest {
    /// A request to several volumes has the same ID in each of them.
    #[n(0)]
    pub id: WriterRequestId,
    #[n(1)]
    pub task: Task,
    /// All volumes of the request: their snapshots are consistent with each other.
    #[n(2)]
    pub group: Vec<VolumeId>,
    /// What the volumes of the group have reported. `None`: one process has them all.
    #[n(3)]
    pub steps: Option<BTreeSet<(VolumeId, Step)>>,
}

/// What a volume does for the snapshot of its group, in this order. It waits for the others after
/// each step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Step {
    /// The volume knows of the request and can fix its content soon. It still accepts writes, as another volume may
    /// learn of the request much later.
    #[n(0)]
    Ready,
    /// The volume accepts no writes.
    #[n(1)]
    Paused,
}

/// What a writer can be requested to do.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Task {
    /// Take a snapshot.
    #[n(0)]
    Snapshot {
        #[n(0)]
        name: String,
        #[n(1)]
        created_ms: u64,
    },
    /// Change the size. Data beyond the new size is deleted only with `discard`.
    #[n(1)]
    Resize {
        #[n(0)]
        size: u64,
        #[n(1)]
        discard: bool,
    },
    /// Copy the data that the head still has in blocks of the parent.
    #[n(2)]
    Flatten,
}

/// The result of a [`WriterRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WriterAnswer {
    #[n(0)]
    pub id: WriterRequestId,
    /// Why it failed; `None` if it was done.
    #[n(1)]
    pub error: Option<String>,
}
