//! What the user of a device takes along to the next process.

use torus_blockstore::{Epoch, VolumeId};

/// What the user of a device knows of its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub volume: VolumeId,
    pub tenure: ResumeState,
}

/// How a process has had a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResumeState {
    /// It was the writer of this epoch.
    Writer(Epoch),
    /// It has closed the shared volume for another host, in this epoch.
    HandedOver(Epoch),
    /// It has read the snapshot that was taken at this time.
    Snapshot { taken_ms: u64 },
}
