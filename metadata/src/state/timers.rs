//! The time that the leader has not yet recorded in the state, and the commands that record it.

use std::time::Duration;

use super::State;
use crate::model::Command;

/// A new leader starts from zero.
#[derive(Default)]
pub(crate) struct LeaderTimers {
    /// Not yet added to the absences of peers.
    pub(crate) absence: Duration,
    /// Not yet subtracted from the time that volumes stay in the trash.
    pub(crate) trash: Duration,
}

impl LeaderTimers {
    /// The command that is due, if any. Healing comes before the trash.
    pub(crate) fn next_command(&mut self, state: &State) -> Option<Command> {
        let healing = state.next_healing_command(&mut self.absence);
        healing.or_else(|| state.next_trash_command(&mut self.trash))
    }
}
