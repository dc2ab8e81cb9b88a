//! `torusctl volume repair`, `cut-log` and `acknowledge-loss`, and the list of lost ranges.

use torus_client::Failure;
use torus_client::advice::readmission;
use torus_client::cluster::Cluster;
use torus_client::metadata::Metadata;
use torus_client::records::volumes::VolumeResult;
use torus_client::size::Bytes;
use torus_client::volumes::losses::{self, LossRecord, LostRangeRecord, Repaired};

use crate::ctl::progress::Progress;
use crate::report::{Report, cell, table};

const ROWS_MAX: usize = 30;

pub(super) async fn repair(cluster: &Cluster, name: &str) -> Result<Report, Failure> {
    let repaired = losses::repair(cluster, &cluster.volume(name).await?, &Progress::idle()).await?;
    let Repaired { name, fetched, left } = &repaired;
    let mut text = match (fetched, left) {
        (0, None) => String::new(),
        (0, Some(_)) => "Nothing could be fetched from a backup. ".to_owned(),
        (bytes, _) => format!("Fetched {} from backups. ", Bytes(*bytes)),
    };
    text += &match left {
        None => format!("Volume {name} has all its data.\n"),
        Some(left) => {
            let offer = readmission(&Metadata::read(cluster).await?.sacrifices);
            let offer = offer.map(|offer| format!("First, {offer}.\n")).unwrap_or_default();
            format!("This is still lost:\n\n{}\n{offer}{}", list(name, left), advice(name, left))
        }
    };
    Ok(Report { exit_code: left.is_some().into(), ..Report::new(text, &repaired) })
}

fn advice(name: &str, left: &LossRecord) -> String {
    let has = |holds: fn(&LostRangeRecord) -> bool| left.ranges.iter().any(holds);
    if has(|it| it.snapshot.is_none() && it.lost.is_none()) {
        return format!(
            "To do: clone a snapshot, or restore a backup that 'torusctl backup list {name}' shows, as the \
             volume cannot be used without its map\n"
        );
    }
    let lines = [
        (
            has(|it| it.backup.is_some()),
            "Data of a standby, of an unfinished restore or of a lost map cannot be repaired in place.\n",
        ),
        (true, "To do: restore a whole backup"),
        (has(|it| it.snapshot.is_none()), "; or overwrite the ranges of the volume"),
        (has(|it| it.snapshot.is_some()), "; delete the snapshots that are listed"),
    ];
    let text: String = lines.iter().filter(|line| line.0).map(|line| line.1).collect();
    format!("{text}; to go on without the data, run 'torusctl volume acknowledge-loss {name}'\n")
}

pub(super) async fn cut_log(cluster: &Cluster, name: &str) -> Result<Report, Failure> {
    let volume = cluster.volume(name).await?;
    let (name, has_changed) = (&volume.name, losses::cut_log(cluster, &volume).await?);
    let text = match has_changed {
        true => format!(
            "Volume {name} now opens with the writes that the disks that are up have. Check its data, and \
             then run 'torusctl volume acknowledge-loss {name}'.\n"
        ),
        false => format!("The log of volume {name} is already cut.\n"),
    };
    Ok(Report::new(text, VolumeResult::LogCut { name }).with_changed(has_changed))
}

pub(super) async fn acknowledge(cluster: &Cluster, name: &str) -> Result<Report, Failure> {
    let volume = cluster.volume(name).await?;
    let (name, has_changed) = (&volume.name, losses::acknowledge(cluster, &volume).await?);
    let text = match has_changed {
        true => format!(
            "Acknowledged the loss in volume {name}. Reads and backups of lost ranges fail until they are \
            overwritten.\n"
        ),
        false => format!("Volume {name} has no loss to acknowledge.\n"),
    };
    Ok(Report::new(text, VolumeResult::Acknowledged { name }).with_changed(has_changed))
}

pub(super) fn list(name: &str, loss: &LossRecord) -> String {
    let row = |it: &LostRangeRecord| {
        let backup = it.backup.as_ref().zip(it.store.as_ref());
        vec![
            it.snapshot.as_ref().map_or(name.to_owned(), |snapshot| format!("{name}@{snapshot}")),
            it.offset.to_string(),
            it.length.to_string(),
            cell(it.lost.map(Bytes), "the map"),
            cell(backup.map(|(backup, store)| format!("{backup} in {store}")), "-"),
        ]
    };
    let mut text = String::new();
    if !loss.ranges.is_empty() {
        text = table(
            &["LOST IN", ">OFFSET", ">LENGTH", ">LOST", "BACKUP"],
            loss.ranges.iter().take(ROWS_MAX).map(row),
        );
    }
    if loss.ranges.len() > ROWS_MAX {
        text += &format!("and {} more, which --json lists\n", loss.ranges.len() - ROWS_MAX);
    }
    text.extend(
        loss.last_writes
            .then_some("Some of the last writes may be lost; their ranges are not known.\n"),
    );
    text
}
