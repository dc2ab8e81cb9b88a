//! The life cycle of a writer, and the table that says when it may do which work. Pure.
//!
//! ```text
//!  Open ──── close ────▶ Closing ── all is stored ──▶ the lock is released
//!    │                      │
//!    └───── error ────▶  Failed ◀──── error ──── ReadOnly
//! ```
//!
//! A volume that is read-only or has failed ends as soon as it is closed.

use crate::Error;

#[derive(Debug)]
pub(crate) enum Phase {
    Open,
    /// It stores what it has accepted, and begins no work of its own.
    Closing,
    /// It serves a snapshot.
    ReadOnly,
    /// It takes no changes, but serves reads from the parts of the map that are loaded.
    Failed(Error),
}

impl Phase {
    pub(super) fn takes_changes(&self) -> bool {
        matches!(self, Self::Open | Self::Closing)
    }

    pub(super) fn is_closing(&self) -> bool {
        matches!(self, Self::Closing)
    }

    /// Why it takes no changes.
    pub(super) fn error(&self) -> Option<Error> {
        match self {
            Self::Open | Self::Closing => None,
            Self::ReadOnly => Some(Error::ReadOnly),
            Self::Failed(error) => Some(error.clone()),
        }
    }

    /// Why it serves no reads: another writer may have changed the pages.
    pub(super) fn read_error(&self) -> Option<Error> {
        match self {
            Self::Failed(error @ (Error::TakenOver { .. } | Error::WentBack)) => {
                Some(error.clone())
            }
            _ => None,
        }
    }
}

/// Work that depends on the state of several parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(strum::VariantArray))]
pub(super) enum Work {
    /// Put buffered writes or copied pages into records.
    Append,
    /// Leave the window because a peer has failed.
    MoveAfterFailure,
    /// Leave the window for a better one.
    Move,
    /// Begin a checkpoint, or store it. It appends the writes that it must include.
    Checkpoint,
    /// Choose and read victims of garbage collection.
    Collect,
    /// Change the map although no client has asked for it: adopt a forwarding, or put pages in order.
    Tidy,
    /// Rely on the head to have the whole map: finish a flattening, or sweep for good.
    TrustHead,
    /// Report that a group snapshot can begin. Writes are then paused until the next checkpoint begins.
    JoinGroup,
    /// Take a point of the history, raise the format, and other periodic work.
    Maintain,
}

/// A state that rules out some work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blocker {
    /// The phase is `ReadOnly` or `Failed`.
    Stopped,
    Closing,
    /// The log is moving to a new window. That window says where the log ends, so the head must not pass that place first.
    Moving,
    /// A checkpoint is in progress.
    Checkpointing,
    /// The map has data that neither the head nor the log after it has, as after a recovery.
    MapAhead,
    /// The same, and the log is still empty. The former log counts until the next checkpoint is the head.
    Recovering,
    /// The next checkpoint waits for parts of the map, or the running one holds too many in memory.
    MapBusy,
    /// Too many blocks are unsealed, and no flush waits. A flush would have to wait for one sync after another.
    SealsBehind,
}

impl Work {
    #[rustfmt::skip]
    pub(super) const fn blockers(self) -> &'static [Blocker] {
        use Blocker::{
            Checkpointing, Closing, MapAhead, MapBusy, Moving, Recovering, SealsBehind, Stopped,
        };

        match self {
            Self::Append =>           &[Stopped,          Moving,                          MapBusy, SealsBehind],
            Self::MoveAfterFailure => &[Stopped,          Moving],
            Self::Move =>             &[Stopped, Closing, Moving, Checkpointing, Recovering],
            Self::Checkpoint =>       &[Stopped,          Moving],
            Self::Collect =>          &[Stopped,          Moving,                MapAhead],
            Self::Tidy =>             &[Stopped, Closing, Moving,                MapAhead, MapBusy, SealsBehind],
            Self::TrustHead =>        &[Stopped,                  Checkpointing, MapAhead],
            Self::JoinGroup =>        &[Stopped,          Moving, Checkpointing],
            Self::Maintain =>         &[Stopped, Closing],
        }
    }
}

#[cfg(test)]
mod tests {
    use strum::VariantArray;

    use super::Blocker::{
        Checkpointing, Closing, MapAhead, MapBusy, Moving, Recovering, SealsBehind, Stopped,
    };
    use super::*;

    const ALL: [Blocker; 8] =
        [Stopped, Closing, Moving, Checkpointing, MapAhead, Recovering, MapBusy, SealsBehind];

    #[test]
    fn every_combination_of_states_is_safe_and_can_end() {
        for bits in 0..1 << ALL.len() {
            let state =
                Vec::from_iter((0..ALL.len()).filter(|i| bits >> i & 1 == 1).map(|i| ALL[i]));
            let is = |blocker| state.contains(&blocker);
            let may = |work: Work| !work.blockers().iter().copied().any(is);
            let check = |holds: bool, rule| assert!(holds, "{rule}, in {state:?}");
            let uses_log = [Work::Append, Work::Checkpoint, Work::Tidy, Work::Move, Work::Collect];

            check(
                !is(Stopped) || !Work::VARIANTS.iter().copied().any(may),
                "a stopped writer rests",
            );
            check(!is(Moving) || !uses_log.into_iter().any(may), "a moving log is left alone");
            check(!may(Work::Tidy) || may(Work::Append), "tidying appends");
            check(!may(Work::Move) || may(Work::MoveAfterFailure), "a failure comes first");
            check(!may(Work::JoinGroup) || may(Work::Checkpoint), "a group needs a checkpoint");
            check(
                !is(MapAhead) || !may(Work::Collect) && !may(Work::TrustHead),
                "the head is behind",
            );
            // A checkpoint ends all other states, and a move needs no other work.
            check(is(Stopped) || is(Moving) || may(Work::Checkpoint), "no state lasts for ever");
        }
    }
}
