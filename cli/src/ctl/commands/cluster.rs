//! `torusctl cluster`: settings of the whole cluster.

use torus_client::Failure;
use torus_client::advice::refused;
use torus_client::clock::span;
use torus_client::cluster::Cluster;
use torus_client::records;
use torus_client::size::Bytes;
use torus_client::volumes::settings::{NewDefault, describe_defaults};
use torus_metadata::{Command, Healing, Queries, Refusal, VolumeDefaults};

use crate::ctl::arguments::{ClusterCommand, HealAfter, RebuildRate, Setting, Switch};
use crate::report::Report;

pub(super) async fn run(cluster: &Cluster, command: &ClusterCommand) -> Result<Report, Failure> {
    let settings = cluster.query(Queries::all_settings).await?;
    let (_, healing, defaults) = settings.ok_or_else(|| refused(&Refusal::NotInitialised))?;
    let (mut new, mut new_defaults) = (healing, defaults.clone());
    match command {
        ClusterCommand::Get => {}
        ClusterCommand::Maintenance { state } => new.is_in_maintenance = *state == Switch::On,
        ClusterCommand::Set(setting) => match setting {
            Setting::HealAfter { time: HealAfter(ms) } => new.after_ms = *ms,
            Setting::RebuildRate { rate: RebuildRate(rate) } => new.rebuild_rate = *rate,
            Setting::MinRebuildRate { rate: RebuildRate(rate) } => new.rebuild_rate_min = *rate,
            Setting::OfNewVolumes(NewDefault(setting)) => new_defaults.apply(setting.clone()),
        },
    }
    match command {
        ClusterCommand::Get => return Ok(report(healing, &defaults)),
        ClusterCommand::Set(Setting::OfNewVolumes(_)) => {
            cluster.execute(Command::SetVolumeDefaults(new_defaults.clone())).await?;
        }
        ClusterCommand::Set(_) | ClusterCommand::Maintenance { .. } => {
            let rebuild_rate_min = new.rebuild_rate_min.or(healing.rebuild_rate_min.and(Some(0)));
            cluster.execute(Command::SetHealing(Healing { rebuild_rate_min, ..new })).await?;
        }
    }
    let mut after = report(new, &new_defaults);
    let has_changed = after.json != report(healing, &defaults).json;
    if !has_changed {
        after.text += "Nothing was changed.\n";
    }
    Ok(after.with_changed(has_changed))
}

fn report(healing: Healing, defaults: &VolumeDefaults) -> Report {
    let rate =
        |rate: Option<u64>| rate.map_or("auto".to_owned(), |rate| format!("{}/s", Bytes(rate)));
    let lines = [
        ("heal-after", healing.after_ms.map_or("off".to_owned(), span)),
        ("rebuild-rate", rate(healing.rebuild_rate)),
        ("min-rebuild-rate", rate(healing.rebuild_rate_min)),
        ("maintenance", if healing.is_in_maintenance { "on" } else { "off" }.to_owned()),
    ];
    let meaning = match healing {
        Healing { is_in_maintenance: true, .. } => {
            "Blocks of absent peers stay where they are until 'torusctl cluster maintenance off'."
        }
        Healing { after_ms: None, .. } => {
            "Blocks of absent peers are copied to others only by 'torusctl peer remove --force'."
        }
        _ => "Blocks of peers that are absent for longer than heal-after are copied to others.",
    };
    let lines = lines.map(|(name, value)| (name.to_owned(), value)).into_iter();
    let lines = lines.chain(describe_defaults(defaults));
    let lines: String = lines.map(|(name, value)| format!("{name:18}{value}\n")).collect();
    Report::new(format!("{lines}\n{meaning}\n"), records::cluster_settings(&healing, defaults))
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
            class             any
            cold-class        off
            cold-code         off
            cold-after        7days

            Blocks of peers that are absent for longer than heal-after are copied to others.
        "#]]
        .assert_eq(&report(Healing::default(), &VolumeDefaults::default()).text);
        let off = Healing {
            after_ms: None,
            is_in_maintenance: true,
            rebuild_rate: Some(50 << 20),
            rebuild_rate_min: None,
        };
        let defaults = VolumeDefaults { is_compressed: true, ..VolumeDefaults::default() };
        expect![[r#"{"class":null,"cold_after_ms":604800000,"cold_class":null,"cold_code":null,"compress":true,"heal_after_ms":null,"maintenance":true,"min_rebuild_rate":null,"rebuild_rate":52428800}"#]]
            .assert_eq(&report(off, &defaults).json.to_string());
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
