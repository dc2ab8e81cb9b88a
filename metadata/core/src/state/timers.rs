//! The time that the leader has not yet recorded in the state, and the commands that record it.

use std::time::Duration;

use super::State;
use crate::model::{Command, FeatureLevel, Revision};

/// A new leader starts from zero.
#[derive(Default)]
pub struct LeaderTimers {
    /// Not yet added to the absences of peers.
    pub absence: Duration,
    /// Not yet subtracted from the time that volumes stay in the trash.
    pub trash: Duration,
    /// Not yet added to the age of data.
    pub cooling: Duration,
    /// Not yet added to the age of histories.
    pub history: Duration,
    /// Not yet subtracted from the time that credentials, tokens and logins are valid.
    pub ledger: Duration,
    healing_rests: Rest,
    cooling_rests: Rest,
    history_rests: Rest,
}

/// The state in which a step had nothing to count. Looking again would cost a walk over all volumes.
#[derive(Default)]
struct Rest(Option<(Revision, FeatureLevel)>);

impl Rest {
    /// `next` returns no command and resets the time if there is nothing to count.
    fn unless_resting(
        &mut self,
        state: &State,
        uncounted: &mut Duration,
        next: impl FnOnce(&State, &mut Duration) -> Option<Command>,
    ) -> Option<Command> {
        let now = Some((state.revision, state.level));
        if self.0 == now {
            *uncounted = Duration::ZERO;
            return None;
        }
        let has_time = !uncounted.is_zero();
        let command = next(state, uncounted);
        self.0 = now.filter(|_| command.is_none() && has_time && uncounted.is_zero());
        command
    }
}

impl LeaderTimers {
    /// The command that is due, if any. Healing comes first.
    pub fn next_command(&mut self, state: &State, now_ms: u64) -> Option<Command> {
        self.healing_rests
            .unless_resting(state, &mut self.absence, State::next_healing_command)
            .or_else(|| state.next_trash_command(&mut self.trash))
            .or_else(|| {
                self.cooling_rests.unless_resting(
                    state,
                    &mut self.cooling,
                    State::next_cooling_command,
                )
            })
            .or_else(|| state.next_ledger_command(&mut self.ledger, now_ms))
            .or_else(|| state.next_maintenance_command(now_ms))
            .or_else(|| state.next_reserve_command(now_ms))
            .or_else(|| {
                self.history_rests.unless_resting(state, &mut self.history, |state, uncounted| {
                    state.next_history_command(uncounted, now_ms)
                })
            })
    }
}
