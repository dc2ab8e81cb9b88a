//! Changes the settings of the whole cluster.

use torus_metadata::{Command, Healing, SlowPeers, VolumeSetting};

use crate::Failure;
use crate::cluster::Cluster;
use crate::metadata::Metadata;
use crate::peers::maintenance;

/// What is `None` stays as it is. `Some(None)` removes a setting.
#[derive(Debug, Default)]
pub struct Change {
    pub name: Option<Option<String>>,
    pub heal_after_ms: Option<Option<u64>>,
    pub rebuild_rate: Option<Option<u64>>,
    pub min_rebuild_rate: Option<Option<u64>>,
    pub balance: Option<bool>,
    pub slow_peers: Option<SlowPeers>,
    /// `false` also ends the maintenance of each host.
    pub maintenance: Option<bool>,
    /// For new volumes.
    pub defaults: Vec<VolumeSetting>,
    pub voters_max: Option<u32>,
}

impl Change {
    /// If one command is refused, the earlier ones stay in effect.
    pub async fn apply(self, cluster: &Cluster, before: &Metadata) -> Result<(), Failure> {
        for (done, command) in self.commands(before).into_iter().enumerate() {
            cluster.execute(command).await.map_err(|failure| match done {
                0 => failure,
                _ => failure.context("only a part of the change was made"),
            })?;
        }
        if self.maintenance == Some(false) {
            maintenance::end(cluster, before, None).await?;
        }
        Ok(())
    }

    /// Those that can be refused come first.
    fn commands(&self, before: &Metadata) -> Vec<Command> {
        let mut defaults = before.defaults.clone();
        self.defaults.iter().for_each(|setting| defaults.apply(setting.clone()));
        let commands = [
            (!self.defaults.is_empty()).then_some(Command::SetVolumeDefaults(defaults)),
            self.name.clone().map(Command::SetClusterName),
            self.voters_max.map(Command::SetVotersMax),
            self.healing(before.healing).map(Command::SetHealing),
        ];
        commands.into_iter().flatten().collect()
    }

    fn healing(&self, before: Healing) -> Option<Healing> {
        let is_given = self.heal_after_ms.or(self.rebuild_rate).or(self.min_rebuild_rate).is_some()
            || self.balance.or(self.maintenance).is_some()
            || self.slow_peers.is_some();
        // In a command, only 0 removes it.
        let least = |rate: Option<u64>| rate.or(before.rebuild_rate_min.and(Some(0)));
        is_given.then(|| Healing {
            after_ms: self.heal_after_ms.unwrap_or(before.after_ms),
            is_in_maintenance: self.maintenance.unwrap_or(before.is_in_maintenance),
            rebuild_rate: self.rebuild_rate.unwrap_or(before.rebuild_rate),
            rebuild_rate_min: self.min_rebuild_rate.map_or(before.rebuild_rate_min, least),
            slow_peers: self.slow_peers.or(before.slow_peers),
            balance: self.balance.or(before.balance),
        })
    }
}
