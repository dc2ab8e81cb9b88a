//! The state of each volume, from evidence.
//!
//! An [`VolumeChecker`] takes the *census* of a volume: it compares the blocks that the volume needs with those that the peers
//! have. Each peer does that for its share of the volumes, and records the findings in the metadata. [`judge`] derives
//! the state from them and from the [`ClusterState`] of the cluster, which may be an imagined one.
//!
//! A missing answer is never taken for missing data, and an outdated census never makes a volume healthy.

mod cluster_state;
mod diagnosis;
mod exposure;
mod machines;
mod outlook;
mod verdict;

mod checker;
mod count;
mod error;
mod log_end;
mod poll;
mod survey;
mod tally;

mod worker;

pub use checker::{Family, VolumeChecker};
pub use cluster_state::{ClusterState, Shortage};
pub use count::Count;
pub use diagnosis::{
    BadPaths, Diagnosis, DiskFault, DiskStats, SlowDisk, bad_paths, diagnose, miscounting,
};
pub use error::Error;
pub use exposure::last_windows;
pub use outlook::{Outage, Outlook, outages};
pub use poll::PeerPoll;
pub use verdict::{Cause, VolumeHealth, judge};
pub use worker::tend_states;

// The names of earlier releases.
#[doc(hidden)]
pub use self::{
    ClusterState as Situation, DiskFault as Ailment, DiskStats as Patient, PeerPoll as Roll,
    VolumeChecker as Examiner, VolumeHealth as Verdict,
};
