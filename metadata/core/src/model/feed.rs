//! Volumes whose data is stored by peers, not by a writer.

use minicbor::{Decode, Encode};

use super::SnapshotId;
use super::history::Replay;

/// How peers bring data into a volume.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Feed {
    /// The map is being built. The volume cannot be opened.
    #[n(0)]
    Preparing,
    /// The volume can be used, but some blocks of this snapshot are not stored yet.
    #[n(1)]
    Filling {
        #[n(0)]
        snapshot: SnapshotId,
        /// The last pages that readers have waited for.
        #[n(1)]
        wanted: Vec<u64>,
    },
    /// The volume mirrors one in another cluster. Only its snapshots can be opened.
    #[n(2)]
    Standby,
    /// The volume is being built from a history, and cannot be opened.
    #[n(3)]
    Replaying(#[n(0)] Replay),
}
