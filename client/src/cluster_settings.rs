//! Changes the settings of the whole cluster.

use std::time::Duration;

use torus_metadata::{ClusterSetting, Command, FeatureLevel, SlowPeers, VolumeSetting};

use crate::Failure;
use crate::clock::now_ms;
use crate::cluster::Cluster;
use crate::metadata::Metadata;

/// How long the reserve is lent unless the user says so, and at most.
pub const DEFAULT_LOAN: Duration = Duration::from_secs(15 * 60);
const LOAN_MAX: Duration = Duration::from_secs(24 * 3600);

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
    /// Makes all changes or none. Until all daemons are upgraded, it takes several commands, and if one is refused, the
    /// earlier ones stay in effect.
    pub async fn apply(self, cluster: &Cluster, before: &Metadata) -> Result<(), Failure> {
        let settings = self.settings();
        if before.level >= FeatureLevel::ADMISSION {
            return cluster.execute(Command::ChangeCluster(settings)).await.map(drop);
        }
        let Metadata { healing, defaults, maintenance, .. } = before;
        let commands = ClusterSetting::commands(&settings, *healing, defaults, maintenance);
        for (done, command) in commands.into_iter().enumerate() {
            cluster.execute(command).await.map_err(|failure| match done {
                0 => failure,
                _ => failure.context("only a part of the change was made"),
            })?;
        }
        Ok(())
    }

    fn settings(self) -> Vec<ClusterSetting> {
        let given = [
            self.name.map(ClusterSetting::Name),
            self.heal_after_ms.map(ClusterSetting::HealAfterMs),
            self.rebuild_rate.map(ClusterSetting::RebuildRate),
            self.min_rebuild_rate.map(ClusterSetting::MinRebuildRate),
            self.balance.map(ClusterSetting::Balance),
            self.slow_peers.map(ClusterSetting::SlowPeers),
            self.maintenance.map(ClusterSetting::Maintenance),
            self.voters_max.map(ClusterSetting::VotersMax),
        ];
        let defaults = self.defaults.into_iter().map(ClusterSetting::Default);
        given.into_iter().flatten().chain(defaults).collect()
    }
}

/// Lets writers use half of each store's reserve for this long. Zero ends the loan.
pub async fn lend_reserve(cluster: &Cluster, time: Duration) -> Result<(), Failure> {
    if time > LOAN_MAX {
        return Err(Failure::usage("the reserve can be lent for up to a day"));
    }
    let until_ms = (!time.is_zero()).then(|| now_ms() + time.as_secs() * 1000);
    cluster.execute(Command::LendReserve(until_ms)).await.map(drop)
}
