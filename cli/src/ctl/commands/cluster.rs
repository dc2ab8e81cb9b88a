//! `torusctl cluster`: settings of the whole cluster.

use torus_client::Failure;
use torus_client::clock::{span, utc};
use torus_client::cluster::Cluster;
use torus_client::cluster_settings::Change;
use torus_client::metadata::Metadata;
use torus_client::peers::maintenance;
use torus_client::records;
use torus_client::size::Bytes;
use torus_client::volumes::settings::{NewDefault, describe_defaults};
use torus_metadata::Healing;

use crate::ctl::arguments::{ClusterCommand, HealAfter, RebuildRate, Setting, Switch};
use crate::report::{Report, cell};

pub(super) async fn run(cluster: &Cluster, command: &ClusterCommand) -> Result<Report, Failure> {
    let before = Metadata::without_volumes(cluster).await?;
    match command {
        ClusterCommand::Get => return Ok(report(&before)),
        ClusterCommand::Set(setting) => change(setting).apply(cluster, &before).await?,
        ClusterCommand::Maintenance { state: Switch::Off, time: Some(_), .. } => {
            return Err(Failure::usage("--for applies only to 'maintenance on'"));
        }
        ClusterCommand::Maintenance { state: Switch::On, host: Some(host), time } => {
            maintenance::begin(cluster, &before, host, time.unwrap_or(maintenance::DEFAULT_TIME))
                .await?;
        }
        ClusterCommand::Maintenance { state: Switch::Off, host: Some(host), .. } => {
            maintenance::end(cluster, &before, Some(host)).await?;
        }
        ClusterCommand::Maintenance { state, host: None, .. } => {
            let maintenance = Some(*state == Switch::On);
            Change { maintenance, ..Change::default() }.apply(cluster, &before).await?;
        }
    }
    let now = Metadata::without_volumes(cluster).await?;
    let mut after = report(&now);
    if matches!(command, ClusterCommand::Maintenance { .. }) {
        after.text = maintenance_text(&now);
    }
    let has_changed = after.json != report(&before).json;
    if !has_changed {
        after.text += "Nothing was changed.\n";
    }
    Ok(after.with_changed(has_changed))
}

fn change(setting: &Setting) -> Change {
    let mut change = Change::default();
    match setting {
        Setting::Name { name } => change.name = Some((!name.is_empty()).then(|| name.clone())),
        Setting::HealAfter { time: HealAfter(ms) } => change.heal_after_ms = Some(*ms),
        Setting::RebuildRate { rate: RebuildRate(rate) } => change.rebuild_rate = Some(*rate),
        Setting::MinRebuildRate { rate: RebuildRate(rate) } => {
            change.min_rebuild_rate = Some(*rate)
        }
        Setting::Balance { state } => change.balance = Some(*state == Switch::On),
        Setting::SlowPeers { policy } => change.slow_peers = Some((*policy).into()),
        Setting::OfNewVolumes(NewDefault(setting)) => change.defaults.push(setting.clone()),
    }
    change
}

fn in_maintenance(Metadata { healing, maintenance, .. }: &Metadata) -> String {
    let hosts: Vec<_> = maintenance
        .iter()
        .map(|(host, until_ms)| format!("{host} until {}", utc(*until_ms)))
        .collect();
    match healing.is_in_maintenance {
        true => "on".to_owned(),
        false if hosts.is_empty() => "off".to_owned(),
        false => hosts.join(", "),
    }
}

fn meaning(Metadata { healing, maintenance, .. }: &Metadata) -> &'static str {
    match healing {
        Healing { is_in_maintenance: true, .. } => {
            "Blocks of absent peers stay where they are until 'torusctl cluster maintenance off'."
        }
        Healing { after_ms: None, .. } => {
            "Blocks of absent peers are copied to others only by 'torusctl peer remove --force'."
        }
        _ if !maintenance.is_empty() => {
            "Hosts in maintenance keep their blocks, and their warnings are not sent."
        }
        _ => "Blocks of peers that are absent for longer than heal-after are copied to others.",
    }
}

fn maintenance_text(metadata: &Metadata) -> String {
    format!("Maintenance: {}. {}\n", in_maintenance(metadata), meaning(metadata))
}

fn report(metadata: &Metadata) -> Report {
    let Metadata { name, healing, defaults, .. } = metadata;
    let rate =
        |rate: Option<u64>| rate.map_or("auto".to_owned(), |rate| format!("{}/s", Bytes(rate)));
    let lines = [
        ("name", cell(name.as_ref(), "-")),
        ("heal-after", healing.after_ms.map_or("off".to_owned(), span)),
        ("rebuild-rate", rate(healing.rebuild_rate)),
        ("min-rebuild-rate", rate(healing.rebuild_rate_min)),
        ("slow-peers", healing.slow_peers.unwrap_or_default().name().to_owned()),
        ("balance", if healing.balances() { "on" } else { "off" }.to_owned()),
        ("maintenance", in_maintenance(metadata)),
    ];
    let meaning = meaning(metadata);
    let lines = lines.map(|(name, value)| (name.to_owned(), value)).into_iter();
    let lines = lines.chain(describe_defaults(defaults));
    let lines: String = lines.map(|(name, value)| format!("{name:18}{value}\n")).collect();
    Report::new(format!("{lines}\n{meaning}\n"), records::cluster::settings(metadata))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use torus_client::fixtures::metadata;
    use torus_metadata::VolumeDefaults;

    use super::*;

    #[test]
    fn settings_are_shown_with_their_effect() {
        expect![[r#"
            name              -
            heal-after        10m
            rebuild-rate      auto
            min-rebuild-rate  auto
            slow-peers        skip
            balance           on
            maintenance       off
            compress          off
            class             any
            cold-class        off
            cold-code         off
            cold-after        7days
            home              none
            history           off

            Blocks of peers that are absent for longer than heal-after are copied to others.
        "#]]
        .assert_eq(&report(&metadata(&[])).text);
        let off = Healing {
            after_ms: None,
            is_in_maintenance: true,
            rebuild_rate: Some(50 << 20),
            rebuild_rate_min: None,
            slow_peers: None,
            balance: None,
        };
        let defaults = VolumeDefaults { is_compressed: true, ..VolumeDefaults::default() };
        expect![[r#"{"balance":true,"class":null,"cluster_name":null,"cold_after_ms":604800000,"cold_class":null,"cold_code":null,"compress":true,"heal_after_ms":null,"history_ms":null,"home":"none","maintenance":true,"maintenance_until_ms":{},"min_rebuild_rate":null,"rebuild_rate":52428800,"slow_peers":"skip"}"#]]
            .assert_eq(&report(&Metadata { healing: off, defaults, ..metadata(&[]) }).json.to_string());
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
