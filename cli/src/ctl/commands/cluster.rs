//! `torusctl cluster`: settings of the whole cluster.

use std::time::Duration;

use torus_client::Failure;
use torus_client::clock::{span, utc};
use torus_client::cluster::Cluster;
use torus_client::cluster_settings::{Change, DEFAULT_LOAN, lend_reserve};
use torus_client::metadata::Metadata;
use torus_client::peers::maintenance::{self, Waiting};
use torus_client::records;
use torus_client::size::Bytes;
use torus_client::volumes::settings::{NewDefault, describe_defaults};
use torus_metadata::{Force, Healing};

use super::ring::change_copies;
use crate::ctl::arguments::{
    ClusterCommand, HealAfter, MaintenanceArguments, NewSetting, RebuildRate, Setting, Switch,
};
use crate::ctl::progress::Progress;
use crate::report::{Report, cell};

pub(super) async fn run(cluster: &Cluster, command: &ClusterCommand) -> Result<Report, Failure> {
    match command {
        ClusterCommand::Get => Ok(report(&Metadata::without_volumes(cluster).await?)),
        ClusterCommand::Set(NewSetting::Copies { copies, dry_run }) => {
            dry_run.run(cluster, async |cluster| change_copies(cluster, *copies).await).await
        }
        ClusterCommand::Set(NewSetting::Other(setting)) => {
            let before = Metadata::without_volumes(cluster).await?;
            change(setting).apply(cluster, &before).await?;
            report_change(cluster, Some(&before), None).await
        }
        ClusterCommand::Maintenance(arguments) => {
            arguments.dry_run.run(cluster, async |cluster| maintain(cluster, arguments).await).await
        }
        ClusterCommand::LendReserve { time } => {
            let before = Metadata::without_volumes(cluster).await?;
            lend_reserve(cluster, time.unwrap_or(DEFAULT_LOAN)).await?;
            report_change(cluster, Some(&before), Some(loan_text)).await
        }
    }
}

async fn maintain(cluster: &Cluster, arguments: &MaintenanceArguments) -> Result<Report, Failure> {
    let MaintenanceArguments { state, host, time, wait, timeout, force, .. } = arguments;
    let for_on = [("--for", time.is_some()), ("--wait", *wait), ("--force", *force)];
    if let Some((option, _)) =
        for_on.iter().find(|(_, is_given)| *is_given && *state == Switch::Off)
    {
        return Err(Failure::usage(format!("{option} applies only to 'maintenance on'")));
    }
    let time = time.unwrap_or(maintenance::DEFAULT_TIME);
    let before = Metadata::without_volumes(cluster).await;
    let (before, warnings) = match (state, host) {
        // It also waits for a cluster that does not answer.
        (Switch::On, Some(host)) if *wait => {
            let waiting =
                Waiting { limit: timeout.unwrap_or(Duration::MAX), accepts_outage: *force };
            let progress = Progress::idle();
            (
                before.ok(),
                maintenance::begin_when_safe(cluster, host, time, waiting, &progress).await?,
            )
        }
        (Switch::On, Some(host)) => {
            let before = before?;
            let force = Force::of(*force, false);
            let warnings = maintenance::begin_with(cluster, &before, host, time, force).await?;
            (Some(before), warnings)
        }
        (Switch::Off, Some(host)) => {
            let before = before?;
            maintenance::end(cluster, &before, Some(host)).await?;
            (Some(before), Vec::new())
        }
        (_, None) => {
            let before = before?;
            let maintenance = Some(*state == Switch::On);
            Change { maintenance, ..Change::default() }.apply(cluster, &before).await?;
            (Some(before), Vec::new())
        }
    };
    let report = report_change(cluster, before.as_ref(), Some(maintenance_text)).await?;
    let report = report.with_warnings_in_text(warnings);
    Ok(match host.as_ref().filter(|_| *state == Switch::On) {
        Some(host) => report.with_undo(format!("cluster maintenance off --host {host}")),
        None => report,
    })
}

/// The settings after a change. `text` replaces their table.
async fn report_change(
    cluster: &Cluster,
    before: Option<&Metadata>,
    text: Option<fn(&Metadata) -> String>,
) -> Result<Report, Failure> {
    let now = Metadata::without_volumes(cluster).await?;
    let mut after = report(&now);
    if let Some(text) = text {
        after.text = text(&now);
    }
    let has_changed = before.is_none_or(|before| after.json != report(before).json);
    if !has_changed {
        after.text += "Nothing was changed.\n";
    }
    Ok(after.with_changed(has_changed))
}

fn loan_text(metadata: &Metadata) -> String {
    match metadata.healing.reserve_lent_until_ms {
        None => "The reserve is not lent.\n".to_owned(),
        Some(ms) => format!(
            "Writers may use half of the reserve until {}. Stop what fills the volumes, delete files, \
             and run fstrim.\n",
            utc(ms)
        ),
    }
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
            "Blocks of absent disks stay where they are until 'torusctl cluster maintenance off'."
        }
        Healing { after_ms: None, .. } => {
            "Blocks of absent disks are copied to others only by 'torusctl peer remove --force'."
        }
        _ if !maintenance.is_empty() => {
            "Hosts in maintenance keep their blocks, and their warnings are not sent."
        }
        _ => "Blocks of disks that are absent for longer than heal-after are copied to others.",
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
        ("copies", metadata.ring.replication.to_string()),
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
    let loan = healing.reserve_lent_until_ms.map(|_| loan_text(metadata)).unwrap_or_default();
    Report::new(format!("{lines}\n{meaning}\n{loan}"), records::cluster::settings(metadata))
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
            copies            2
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

            Blocks of disks that are absent for longer than heal-after are copied to others.
        "#]]
        .assert_eq(&report(&metadata(&[])).text);
        let off = Healing {
            after_ms: None,
            is_in_maintenance: true,
            rebuild_rate: Some(50 << 20),
            ..Healing::default()
        };
        let defaults = VolumeDefaults { is_compressed: true, ..VolumeDefaults::default() };
        expect![[r#"{"balance":true,"class":null,"cluster_name":null,"cold_after_ms":604800000,"cold_class":null,"cold_code":null,"compress":true,"heal_after_ms":null,"history_ms":null,"home":"none","maintenance":true,"maintenance_until_ms":{},"min_rebuild_rate":null,"rebuild_rate":52428800,"reserve_lent_until_ms":null,"slow_peers":"skip"}"#]]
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
