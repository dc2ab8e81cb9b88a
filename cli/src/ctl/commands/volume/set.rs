//! `torusctl volume set`: settings and schedules.

use torus_backup::Schedule;
use torus_client::Failure;
use torus_client::backups::schedules::{Groups, NewSchedule};
use torus_client::cluster::Cluster;
use torus_client::records::volumes::{Schedules, VolumeResult};
use torus_client::volumes::changes::change_settings;
use torus_client::volumes::{selection, settings};
use torus_metadata::Volume;

use crate::ctl::arguments::VolumeSettings;
use crate::ctl::batch::each;
use crate::report::{Report, cell};

pub(super) async fn run(cluster: &Cluster, settings: &VolumeSettings) -> Result<Report, Failure> {
    let VolumeSettings { names, schedules: given, target, .. } = settings;
    let (snapshots, backups) = (&given.snapshots, &given.backups);
    given.check()?;
    if backups.is_none() && (target.store.is_some() || (target.together && snapshots.is_none())) {
        return Err(Failure::usage(
            "--store needs --backups, and --together needs that or --snapshots",
        ));
    }
    let volumes = selection::volumes(cluster, names).await?;
    let (start, mut schedules) = (given.time.start(cluster).await?, Vec::new());
    if let Some(new) = backups {
        let store = Some(cluster.store_name(target.store.as_ref()).await?);
        schedules.push((
            "Backups",
            Groups::plan(cluster, &volumes, store, target.together).await?,
            new,
        ));
    }
    if let Some(new) = snapshots {
        schedules.push((
            "Snapshots",
            Groups::plan(cluster, &volumes, None, target.together).await?,
            new,
        ));
    }
    let job = async |volume: &Volume| {
        let changes = settings.settings.all();
        let has_changes = !changes.is_empty();
        let volume = change_settings(cluster, volume, changes).await?;
        let mut text = format!("Changed volume {}.", volume.name);
        if has_changes {
            for (name, value) in settings::describe(&volume) {
                text += &format!(" {name}: {}.", cell(value, "none"));
            }
        }
        for (what, groups, new) in &schedules {
            let start = groups.set(cluster, volume.id, new, start.as_ref()).await?;
            text += &match new {
                NewSchedule::Own(schedule) => {
                    format!(" {what}: {}", schedule.text_from(start.as_ref()))
                }
                NewSchedule::Off => format!(" {what}: off; those that exist stay"),
                NewSchedule::Default => format!(" {what}: the default, if one applies"),
            };
            let (with, without) = groups.others(volume.id);
            for (how, others) in [("together", with), ("no longer together", without)] {
                if new.own().is_some() && !others.is_empty() {
                    text += &format!(", {how} with {}", others.join(", "));
                }
            }
            text += ".";
        }
        let recorded = |new: &NewSchedule| match new {
            NewSchedule::Default => Some("default".to_owned()),
            new => new.own().map(Schedule::to_string),
        };
        let [backups, snapshots] = [backups, snapshots].map(|new| new.as_ref().map(recorded));
        let (settings, schedules) = (settings::record(&volume), Schedules { backups, snapshots });
        Ok(Report::new(
            text + "\n",
            VolumeResult::Changed { name: &volume.name, settings, schedules },
        ))
    };
    each(names, &volumes, job).await
}
