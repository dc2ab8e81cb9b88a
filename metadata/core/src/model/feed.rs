//! Volumes whose data is stored by peers, not by a writer.

use minicbor::{Decode, Encode};

use super::SnapshotId;
use super::history::Replay;

/// How peers bring data into a volume.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Feed {
    /// Its map is being made. Nobody can open it.
    #[n(0)]
    Preparing,
    /// It can be used, but some blocks of this snapshot are not stored yet.
    #[n(1)]
    Filling {
        #[n(0)]
        snapshot: SnapshotId,
        /// The last pages that readers have waited for.
        #[n(1)]
        wanted: Vec<u64>,
    },
    /// It follows a volume of another cluster. Only its snapshots can be opened.
    #[n(2)]
    Standby,
    /// It is being made from a history. Nobody can open it.
    #[n(3)]
    Replaying(#[n(0)] Replay),
}
