//! The state of each volume, from evidence.
//!
//! An [`Examiner`] takes the *census* of a volume: it compares the blocks that the volume needs with those that the peers
//! have. Each peer does that for its share of the volumes, and records the findings in the metadata. [`judge`] derives
//! the state from them and from the [`Situation`] of the cluster, which may be an imagined one.
//!
//! A missing answer is never taken for missing data, and an outdated census never makes a volume healthy.

mod diagnosis;
mod exposure;
mod machines;
mod situation;
mod verdict;

mod count;
mod error;
mod examiner;
mod log_end;
mod roll;
mod survey;
mod tally;

mod worker;

pub use count::Count;
pub use diagnosis::{
    Ailment, BadPaths, Diagnosis, Patient, SlowDisk, bad_paths, diagnose, miscounting,
};
pub use error::Error;
pub use examiner::{Examiner, Family};
pub use roll::Roll;
pub use situation::{Shortage, Situation};
pub use verdict::{Cause, Verdict, judge};
pub use worker::tend_states;
