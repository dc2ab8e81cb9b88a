//! `torusctl volume set`: settings and schedules.

use torus_backup::{DayStart, Schedule};
use torus_client::Failure;
use torus_client::admission::dry_run;
use torus_client::backups::schedules::{Groups, NewSchedule, NewSchedules};
use torus_client::cluster::Cluster;
use torus_client::records::volumes::{Schedules, VolumeResult};
use torus_client::volumes::operations::{SettingsChange, set_schedule};
use torus_client::volumes::settings;
use torus_client::volumes::warning::Warned;
use torus_metadata::{FeatureLevel, Volume};

use crate::ctl::arguments::VolumeSettings;

use crate::report::{Report, cell};

pub(super) async fn run(cluster: &Cluster, settings: &VolumeSettings) -> Result<Report, Failure> {
    let VolumeSettings { names, schedules: given, target, .. } = settings;
    let (snapshots, backups) = (&given.snapshots, &given.backups);
    given.check()?;
    let store = target.store.clone();
    NewSchedules { backups: backups.clone(), store, ..NewSchedules::default() }.check()?;
    if target.together && given.given().next().is_none() {
        return Err(Failure::usage("--together needs --backups or --snapshots"));
    }
    let batch = settings.batch();
    let volumes = batch.volumes(cluster, names).await?;
    let (start, schedules) =
        (given.time.start(cluster).await?, plan(cluster, settings, &volumes).await?);
    let changes: Vec<_> =
        settings.settings.all().into_iter().chain(settings.replication.0.clone()).collect();
    let change = SettingsChange::prepare(cluster, changes).await?;
    let can_ask = change.ring().is_some() && cluster.require(FeatureLevel::ADMISSION).await.is_ok();
    for volume in volumes.iter().filter(|_| batch.dry_run && can_ask) {
        dry_run(cluster, async |cluster| change.apply(cluster, volume).await).await?;
    }
    let job = async |before: &Volume| {
        let Warned { value: volume, mut warnings } =
            change.apply(cluster, before).await.map_err(|it| {
                if volumes.len() > 1 { it.context(format!("volume {}", before.name)) } else { it }
            })?;
        let has_changed = settings::differ(before, &volume)
            || schedules
                .iter()
                .any(|(_, groups, new)| groups.would_change(volume.id, new, start.as_ref()));
        let mut text = match has_changed {
            true => format!("Changed volume {}.", volume.name),
            false => format!("Volume {} is unchanged.", volume.name),
        };
        for ((name, now), (_, was)) in
            settings::describe(&volume).into_iter().zip(settings::describe(before))
        {
            if now != was {
                text += &format!(" {name}: {}.", cell(now, "none"));
            }
        }
        if let Some(ring) = change.ring().filter(|_| settings.replication.0.is_some()) {
            text += &format!(" Copies: {}.", volume.copies(ring));
        }
        for (what, groups, new) in &schedules {
            let set = set_schedule(cluster, groups, volume.id, new, start.as_ref()).await?;
            let schedule = schedule_text(new, set.value.as_ref(), groups, &volume);
            text += &format!(" {what}: {schedule}.");
            warnings.extend(set.warnings);
        }
        let recorded = |new: &NewSchedule| match new {
            NewSchedule::Default => Some("default".to_owned()),
            new => new.own().map(Schedule::to_string),
        };
        let [backups, snapshots] = [backups, snapshots].map(|new| new.as_ref().map(recorded));
        let (settings, schedules) = (settings::record(&volume), Schedules { backups, snapshots });
        let result = VolumeResult::Changed { name: &volume.name, settings, schedules };
        let report = Report::new(text + "\n", result).with_changed(has_changed);
        Ok(with_undo(report.with_warnings(warnings), before, &volume))
    };
    batch.each("change", names, &volumes, job).await
}

/// Adds the command that brings back the former number of copies, class and home.
fn with_undo(report: Report, before: &Volume, after: &Volume) -> Report {
    let options = |volume: &Volume| {
        let copies = volume.block_spec.copies().map(|copies| copies.to_string());
        let home = if volume.follows_client() { Some("follow") } else { volume.home_host() };
        [
            format!(" --copies {}", copies.as_deref().unwrap_or("default")),
            format!(" --class {}", cell(volume.classes.class.as_ref(), "any")),
            format!(" --home {}", home.unwrap_or("none")),
        ]
    };
    let changed = options(before).into_iter().zip(options(after)).filter(|(was, now)| was != now);
    match changed.map(|(was, _)| was).collect::<String>() {
        former if former.is_empty() => report,
        former => report.with_undo(format!("volume set {}{former}", after.name)),
    }
}

/// The new schedules, each with its name and its groups.
async fn plan<'a>(
    cluster: &Cluster,
    VolumeSettings { schedules: given, target, .. }: &'a VolumeSettings,
    volumes: &[Volume],
) -> Result<Vec<(&'static str, Groups, &'a NewSchedule)>, Failure> {
    let mut schedules = Vec::new();
    if let Some(new) = &given.backups {
        let store = Some(cluster.store_name(target.store.as_ref()).await?);
        schedules.push((
            "Backups",
            Groups::plan(cluster, volumes, store, target.together).await?,
            new,
        ));
    }
    if let Some(new) = &given.snapshots {
        schedules.push((
            "Snapshots",
            Groups::plan(cluster, volumes, None, target.together).await?,
            new,
        ));
    }
    Ok(schedules)
}

fn schedule_text(
    new: &NewSchedule,
    start: Option<&DayStart>,
    groups: &Groups,
    volume: &Volume,
) -> String {
    let mut text = match new {
        NewSchedule::Own(schedule) => schedule.text_from(start),
        NewSchedule::Off => "off; those that exist stay".to_owned(),
        NewSchedule::Default => "the default, if one applies".to_owned(),
    };
    let (with, _) = groups.others(volume.id);
    if new.own().is_some() && !with.is_empty() {
        text += &format!(", together with {}", with.join(", "));
    }
    text
}
