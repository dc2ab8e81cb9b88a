//! The history of a volume, as the metadata stores it. `docs/decisions/history.md` has the design.
//!
//! Seconds count from 1970, by the [time of the cluster](crate::cluster_time). The volume *as of* a second has the writes of all
//! earlier ones.

use std::ops::RangeInclusive;

use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;

use super::{Refusal, SnapshotId, WriterRequestId};

/// The setting and the state of a volume's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct History {
    /// How far back it reaches.
    #[n(0)]
    pub period_ms: u64,
    /// Changes whenever the log may have a new gap. Only a head of the same series can become a point.
    #[n(1)]
    pub series: u64,
    /// The first point whose log is kept. Each earlier point covers only its own second.
    #[n(2)]
    pub log_from: Option<SnapshotId>,
    /// The time that leaders have counted since it was turned on. Watches do not report changes of this and the next field.
    #[n(3)]
    pub age_ms: u64,
    /// The second of the last count, by the leader's clock.
    #[n(4)]
    pub counted_at: Option<u64>,
    /// The age at which the history was last shortened for lack of space. Cleared after one period.
    #[n(5)]
    pub shortened_at_ms: Option<u64>,
    /// Whether the history has dropped its whole log. It resumes after a while.
    #[n(6)]
    pub is_paused: bool,
    /// This much of it never gives way.
    #[n(7)]
    pub min_ms: Option<u64>,
    /// The bytes of one copy that it keeps when other volumes need space. `None`: as many as the volume has data.
    #[n(8)]
    pub budget: Option<u64>,
}

/// The fields that only the points of a history have. A point is a hidden snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Point {
    /// The [age](History::age_ms) of the history when it was taken.
    #[n(0)]
    pub age_ms: u64,
    /// The second in which the volume was rewound, if it had this content until then.
    #[n(1)]
    pub until: Option<u64>,
}

/// A volume as of a second: a point, and the writes before that second in the log up to a later point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Moment {
    #[n(0)]
    pub base: SnapshotId,
    /// The same as `base` if no log is needed.
    #[n(1)]
    pub end: SnapshotId,
    /// The first second whose writes are left out.
    #[n(2)]
    pub second: u64,
}

/// A request to apply the log between two points to a volume that starts as the first of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Replay {
    /// The ID under which the result is added to the answers of the source volume.
    #[n(0)]
    pub request: WriterRequestId,
    /// The parent of a clone, or else the volume itself.
    #[n(1)]
    pub source: VolumeId,
    #[n(2)]
    pub base: SnapshotId,
    #[n(3)]
    pub end: SnapshotId,
    /// The first second whose writes are left out.
    #[n(4)]
    pub second: u64,
    /// The minimum size in bytes, as the result can be larger than its source was.
    #[n(5)]
    pub least_size: u64,
}

impl Replay {
    pub fn moment(&self) -> Moment {
        Moment { base: self.base, end: self.end, second: self.second }
    }
}

/// The target of a rewind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Past {
    #[n(0)]
    Second(#[n(0)] u64),
    #[n(1)]
    Snapshot(#[n(0)] SnapshotId),
}

/// What a history drops when space is short. Each variant includes the previous ones. None drops the [minimum](History::min_ms),
/// a [hold](super::Hold), or from level 11 on a point that undoes a rewind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Shortening {
    /// The log before this point.
    #[n(0)]
    LogBefore(#[n(0)] SnapshotId),
    #[n(1)]
    WholeLog,
    /// This point and the later ones.
    #[n(2)]
    PointsFrom(#[n(0)] SnapshotId),
}

impl History {
    /// From ten seconds to a year.
    const PERIOD_MS: RangeInclusive<u64> = 10_000..=366 * 24 * 3_600_000;

    /// Checks a period, or 0 for none.
    pub(crate) fn check(period_ms: u64) -> Result<(), Refusal> {
        let is_valid = period_ms == 0 || Self::PERIOD_MS.contains(&period_ms);
        if is_valid { Ok(()) } else { Err(Refusal::HISTORY_PERIOD) }
    }

    /// The leader counts twice between two points, and at least every ten minutes.
    pub(crate) fn step_ms(&self) -> u64 {
        (self.spacing_ms() / 2).min(600_000)
    }

    pub(crate) fn has_passed(&self, time_ms: u64, since_ms: u64) -> bool {
        self.age_ms.saturating_sub(since_ms) >= time_ms
    }

    /// The longest time between two points of a volume that is written. The log expires from point to point.
    pub fn spacing_ms(&self) -> u64 {
        self.period_ms / 24
    }
}
