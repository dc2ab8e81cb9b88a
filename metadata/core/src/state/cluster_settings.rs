//! Changes several settings of the cluster in one step, and lends the reserve of the stores.

use super::{Change, State};
use crate::model::{
    ClusterSetting, Command, Event, Healing, Maintenance, Outcome, Refusal, VolumeDefaults,
};

impl ClusterSetting {
    /// The single commands that make these changes in a cluster with the other arguments as its settings. Those that can
    /// be refused come first.
    pub fn commands(
        settings: &[Self],
        former: Healing,
        defaults: &VolumeDefaults,
        maintenance: &Maintenance,
    ) -> Vec<Command> {
        let mut healing = former;
        let mut new_defaults = defaults.clone();
        let mut commands = Vec::new();
        for setting in settings.iter().cloned() {
            match setting {
                Self::Name(name) => commands.push(Command::SetClusterName(name)),
                Self::VotersMax(count) => commands.push(Command::SetVotersMax(count)),
                Self::Default(setting) => new_defaults.apply(setting),
                Self::HealAfterMs(ms) => healing.after_ms = ms,
                Self::RebuildRate(rate) => healing.rebuild_rate = rate,
                // In a command, only 0 removes it.
                Self::MinRebuildRate(rate) => {
                    healing.rebuild_rate_min = rate.or(former.rebuild_rate_min.and(Some(0)));
                }
                Self::Balance(is_on) => healing.balance = Some(is_on),
                Self::SlowPeers(policy) => healing.slow_peers = Some(policy),
                Self::Maintenance(is_on) => healing.is_in_maintenance = is_on,
            }
        }
        if new_defaults != *defaults {
            commands.push(Command::SetVolumeDefaults(new_defaults));
        }
        if healing != former {
            commands.push(Command::SetHealing(healing));
        }
        if settings.contains(&Self::Maintenance(false)) {
            let end =
                |host: &String| Command::SetMaintenance { host: host.clone(), until_ms: None };
            commands.extend(maintenance.keys().map(end));
        }
        commands
    }
}

impl State {
    pub(super) fn commands_for(&self, settings: &[ClusterSetting]) -> Vec<Command> {
        let maintenance = self.maintenance.clone().unwrap_or_default();
        ClusterSetting::commands(settings, self.healing, &self.defaults, &maintenance)
    }

    pub(super) fn change_cluster(
        &mut self,
        settings: &[ClusterSetting],
    ) -> Result<Change, Refusal> {
        // A copy shares the volumes, so it is cheap.
        let mut changed = self.clone();
        let mut all: Option<Vec<Event>> = None;
        for command in self.commands_for(settings) {
            if let Some(events) = changed.change(command)?.events {
                all.get_or_insert_default().extend(events);
            }
        }
        *self = changed;
        Ok(Change { outcome: Outcome::Done, events: all })
    }

    pub(super) fn lend_reserve(&mut self, until_ms: Option<u64>) -> Result<Change, Refusal> {
        if std::mem::replace(&mut self.healing.reserve_lent_until_ms, until_ms) == until_ms {
            return Change::nothing();
        }
        Change::done(vec![Event::HealingChanged(self.healing)])
    }

    pub(super) fn next_reserve_command(&self, now_ms: u64) -> Option<Command> {
        (self.healing.reserve_lent_until_ms? <= now_ms).then_some(Command::LendReserve(None))
    }
}
