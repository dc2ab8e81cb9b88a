//! `torusctl cluster`: settings of the whole cluster.

use torus_client::Failure;
use torus_client::advice::refused;
use torus_client::clock::span;
use torus_client::cluster::Cluster;
use torus_client::records;
use torus_client::size::Bytes;
use torus_metadata::{Command, Healing, Queries, Refusal, VolumeDefaults};

use crate::ctl::arguments::{ClusterCommand, HealAfter, RebuildRate, Setting, Switch};
use crate::report::Report;

pub(super) async fn run(cluster: &Cluster, command: &ClusterCommand) -> Result<Report, Failure> {
    let Some((_, healing)) = cluster.query(Queries::settings).await? else {
        return Err(refused(&Refusal::NotInitialised));
    };
    let defaults = cluster.query(Queries::volume_defaults).await?;
    let new = match command {
        ClusterCommand::Get => return Ok(report(healing, defaults)),
        ClusterCommand::Set(Setting::Compress { state }) => {
            let new = VolumeDefaults { is_compressed: *state == Switch::On };
            cluster.execute(Command::SetVolumeDefaults(new)).await?;
            return Ok(report(healing, new));
        }
        ClusterCommand::Set(Setting::HealAfter { time: HealAfter(after_ms) }) => {
            Healing { after_ms: *after_ms, ..healing }
        }
        ClusterCommand::Set(Setting::RebuildRate { rate: RebuildRate(rebuild_rate) }) => {
            Healing { rebuild_rate: *rebuild_rate, ..healing }
        }
        ClusterCommand::Set(Setting::MinRebuildRate { rate: RebuildRate(rebuild_rate_min) }) => {
            Healing { rebuild_rate_min: *rebuild_rate_min, ..healing }
        }
        ClusterCommand::Maintenance { state } => {
            Healing { is_in_maintenance: *state == Switch::On, ..healing }
        }
    };
    let rebuild_rate_min = new.rebuild_rate_min.or(healing.rebuild_rate_min.and(Some(0)));
    cluster.execute(Command::SetHealing(Healing { rebuild_rate_min, ..new })).await?;
    Ok(report(new, defaults))
}

fn report(healing: Healing, defaults: VolumeDefaults) -> Report {
    let after = healing.after_ms.map_or("off".to_owned(), span);
    let [rate, least] = [healing.rebuild_rate, healing.rebuild_rate_min]
        .map(|rate| rate.map_or("auto".to_owned(), |rate| format!("{}/s", Bytes(rate))));
    let [maintenance, compress] = [healing.is_in_maintenance, defaults.is_compressed]
        .map(|is_on| if is_on { "on" } else { "off" });
    let meaning = match healing {
        Healing { is_in_maintenance: true, .. } => {
            "Blocks of absent peers stay where they are until 'torusctl cluster maintenance off'."
        }
        Healing { after_ms: None, .. } => {
            "Blocks of absent peers are copied to others only by 'torusctl peer remove --force'."
        }
        _ => "Blocks of peers that are absent for longer than heal-after are copied to others.",
    };
    Report::new(
        format!(
            "heal-after        {after}\nrebuild-rate      {rate}\nmin-rebuild-rate  {least}\nmaintenance       {maintenance}\ncompress          {compress}\n\n{meaning}\n"
        ),
        records::cluster_settings(&healing, defaults),
    )
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn settings_are_shown_with_their_effect() {
        expect![[r#"
            heal-after        10m
            rebuild-rate      auto
            min-rebuild-rate  auto
            maintenance       off
            compress          off

            Blocks of peers that are absent for longer than heal-after are copied to others.
        "#]]
        .assert_eq(&report(Healing::default(), VolumeDefaults::default()).text);
        let off = Healing {
            after_ms: None,
            is_in_maintenance: true,
            rebuild_rate: Some(50 << 20),
            rebuild_rate_min: None,
        };
        expect![[r#"{"compress":true,"heal_after_ms":null,"maintenance":true,"min_rebuild_rate":null,"rebuild_rate":52428800}"#]]
            .assert_eq(&report(off, VolumeDefaults { is_compressed: true }).json.to_string());
    }

    #[test]
    fn times_have_a_unit_or_are_seconds() {
        let parse = |text: &str| text.parse::<HealAfter>().map(|HealAfter(after)| after).ok();
        assert_eq!(
            ["10m", "1h 30m", "off", "10", ""].map(parse),
            [Some(Some(600_000)), Some(Some(5_400_000)), Some(None), Some(Some(10_000)), None]
        );
    }
}
