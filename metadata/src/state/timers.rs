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
    /// Not yet added to the age of data.
    pub(crate) cooling: Duration,
}

impl LeaderTimers {
    /// The command that is due, if any. Healing comes first.
    pub(crate) fn next_command(&mut self, state: &State, now_ms: u64) -> Option<Command> {
        let healing = state.next_healing_command(&mut self.absence);
        healing
            .or_else(|| state.next_trash_command(&mut self.trash))
            .or_else(|| state.next_cooling_command(&mut self.cooling))
            .or_else(|| state.next_maintenance_command(now_ms))
    }
}
