//! Bugs that the simulation plants, to check that it finds them. Only with the feature `planted`,
//! which no released program has.

#[cfg(feature = "planted")]
use std::sync::atomic::{AtomicU8, Ordering};

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// Queries return the local state without asking the leader.
    StaleRead = 1,
    /// The epoch of a lock is the term of the leader.
    TermAsEpoch = 2,
    /// A duplicate command is applied again.
    AppliedTwice = 3,
    /// A leader with a full disk refuses commands and keeps leading.
    FullLeader = 4,
    /// Members do not pass calls on to the leader.
    NoRelay = 5,
    /// One of two voters becomes a learner, because the number must be odd.
    OddVoters = 6,
    /// Votes are given without regard to hosts and zones.
    VotesByPeer = 7,
    /// The mark of cold data passes the head.
    MarkAhead = 8,
    /// The layout of a volume changes without a new version of the ring.
    LayoutWithoutRing = 9,
    /// A peer drops the copy of a block that looks young, although it is a cold place of it.
    ColdPlaceDrops = 10,
    /// Pieces are placed without regard to hosts.
    PiecesIgnoreHosts = 11,
    /// The pieces of a block that looks young are turned into copies.
    YoungPiecesDropped = 12,
    /// A volume follows its client without a new version of the ring.
    HomeWithoutRing = 13,
    /// A window does not record the home.
    WindowWithoutHome = 14,
    /// Only a member that knows that it leads checks the feature level of a command.
    LevelUnchecked = 20,
    /// A leader does not compare its log with those of its followers.
    ForksIgnored = 21,
}

#[cfg(feature = "planted")]
static ACTIVE: AtomicU8 = AtomicU8::new(0);

/// Activates a bug in all members of this process.
#[cfg(feature = "planted")]
pub fn plant(bug: InjectedBug) {
    ACTIVE.store(bug as u8, Ordering::Relaxed);
}

/// Removes the bug again.
#[cfg(feature = "planted")]
pub fn unplant() {
    ACTIVE.store(0, Ordering::Relaxed);
}

/// Whether the bug is active.
#[cfg(feature = "planted")]
pub fn is_planted(bug: InjectedBug) -> bool {
    ACTIVE.load(Ordering::Relaxed) == bug as u8
}

/// Whether the bug is active: never without the feature.
#[cfg(not(feature = "planted"))]
pub const fn is_planted(_: InjectedBug) -> bool {
    false
}
