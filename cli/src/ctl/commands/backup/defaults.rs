//! `torusctl backup default`.

use torus_backup::Plan;
use torus_client::Failure;
use torus_client::backups::schedules::{self, NewSchedule};
use torus_client::cluster::Cluster;
use torus_client::records::backups::BackupResult;
use torus_client::records::status::default;

use crate::ctl::arguments::Schedules;
use crate::ctl::tables;
use crate::report::Report;

pub(super) async fn run(
    cluster: &Cluster,
    label: Option<&String>,
    new: &Schedules,
    store: Option<&String>,
) -> Result<Report, Failure> {
    new.check()?;
    if new.given().any(|it| *it == NewSchedule::Default)
        || (label.is_some() && new.given().next().is_none())
    {
        return Err(Failure::usage(
            "give --backups or --snapshots a schedule like \"daily:7\", or 'off' to remove that \
             default",
        ));
    }
    let start = new.time.start(cluster).await?;
    let set = async |store, new: &NewSchedule| {
        schedules::set_default(cluster, label.cloned(), store, new.own().cloned(), start.clone())
            .await
    };
    if let Some(backups) = &new.backups {
        set(Some(cluster.store_name(store).await?), backups).await?;
    }
    if let Some(snapshots) = &new.snapshots {
        set(None, snapshots).await?;
    }
    let all = schedules::defaults(
        cluster.tables().await?.all::<Plan>().await?.into_iter().map(|row| row.value),
    );
    let mut text = match all.is_empty() {
        true => "There are no default schedules.\n".to_owned(),
        false => tables::backups::defaults(&all),
    };
    if new.given().any(|it| it.own().is_some()) {
        text += "A default first runs when its next period begins. 'torusctl backup status' shows \
                 which volumes have it.\n";
    }
    if let Some(label) = label
        && !cluster.volumes().await?.iter().any(|it| it.has_label(label))
    {
        text += &format!("No volume has the label {label} at present.\n");
    }
    Ok(Report::new(text, BackupResult::Defaults { defaults: all.iter().map(default).collect() }))
}
