//! `torusctl mirror`.

use torus_client::Failure;
use torus_client::backups::mirrors::{self, Demoted};
use torus_client::clock::{span, utc};
use torus_client::cluster::Cluster;
use torus_client::records::backups::{BackupResult, MirrorRecord, mirror};
use torus_client::status::backups::BackupStatus;

use crate::ctl::arguments::MirrorCommand;
use crate::ctl::batch::{Item, trial};
use crate::ctl::progress::Progress;
use crate::ctl::tables;
use crate::report::{Report, cell, lines, table};

pub(super) async fn run(cluster: &Cluster, command: &MirrorCommand) -> Result<Report, Failure> {
    let result = execute(cluster, command).await;
    match command {
        MirrorCommand::Add { existing, .. } | MirrorCommand::Follow { existing, .. } => {
            existing.accept(result)
        }
        // Names that are only a part of a mirror are not found either.
        MirrorCommand::Remove { names, missing }
            if missing.if_exists
                && (result.is_ok()
                    || mirrors::list(cluster, names, &cluster.volumes().await?)
                        .await?
                        .is_empty()) =>
        {
            missing.accept(result)
        }
        _ => result,
    }
}

async fn execute(cluster: &Cluster, command: &MirrorCommand) -> Result<Report, Failure> {
    let report = |name: &str, text: String| Report::new(text, BackupResult::Changed { name });
    Ok(match command {
        MirrorCommand::List { names } => list(cluster, names).await?,
        MirrorCommand::Add { names, to, every, name, batch, .. } => {
            let volumes = batch.volumes(cluster, names).await?;
            if batch.dry_run {
                return Ok(trial("mirror", volumes.iter().map(Item::name)));
            }
            let name =
                mirrors::add(cluster, names, &volumes, to.as_ref(), *every, name.as_ref()).await?;
            let text = format!(
                "Added mirror {name}. On the second cluster, add the same store and run 'torusctl \
                 mirror follow {name}'.\n"
            );
            report(&name, text)
        }
        MirrorCommand::Follow { mirror, from, .. } => {
            let warnings = mirrors::follow(cluster, mirror, from.as_ref()).await?;
            report(mirror, standby(mirror) + &lines(&warnings))
                .with_next_step("'torusctl mirror list' shows how old its copy is.")
        }
        MirrorCommand::Demote { mirror, discard } => {
            let text = match mirrors::demote(cluster, mirror, *discard, &Progress::idle()).await? {
                Demoted::AllSent => format!(
                    "The other cluster has all writes. Run 'torusctl mirror promote {mirror}' \
                     there.\n"
                ),
                Demoted::Standby => standby(mirror),
            };
            report(mirror, text)
        }
        MirrorCommand::Promote { mirror, force } => {
            let mut text = format!(
                "This cluster is the primary of mirror {mirror}. Its volumes can be used.\n"
            );
            let promoted = mirrors::promote(cluster, mirror, *force).await?;
            if let Some(point) = promoted.common.as_ref().filter(|_| *force) {
                text += &format!(
                    "What the other side has written since {} is not here.\n",
                    utc(point.at_ms)
                );
            }
            let names = mirrors::without_schedules(cluster, &promoted).await?.join(" ");
            if !names.is_empty() {
                text += &format!(
                    "Schedules are not mirrored. 'torusctl volume set {names} --backups SCHEDULE' \
                     or --snapshots sets them here.\n"
                );
            }
            report(mirror, text)
        }
        MirrorCommand::Remove { names, .. } => {
            let (mirror, warnings) = mirrors::remove(cluster, names).await?;
            let usable = if warnings.is_empty() { " Its volumes can be written." } else { "" };
            let text = format!(
                "Removed mirror {mirror} here.{usable} Remove it on the other cluster too.\n"
            );
            report(&mirror, text + &lines(&warnings))
        }
    })
}

fn standby(mirror: &str) -> String {
    format!("This cluster is the standby of mirror {mirror}.\n")
}

async fn list(cluster: &Cluster, names: &[String]) -> Result<Report, Failure> {
    let volumes = cluster.volumes().await?;
    let found = mirrors::list(cluster, names, &volumes).await?;
    let status = BackupStatus::read(cluster, &volumes).await?;
    let mirrors: Vec<_> = found.iter().map(|row| mirror(row, &status)).collect();
    let row = |it: &MirrorRecord| {
        vec![
            it.name.clone(),
            it.role.to_owned(),
            it.store.clone(),
            span(it.every_ms),
            cell(it.copy_ms.map(utc), "none yet"),
            tables::backups::age(&status, it.copy_ms),
            it.volumes.join(", "),
        ]
    };
    let text = match mirrors.is_empty() {
        true if !names.is_empty() => "No mirror matches.\n".to_owned(),
        true => "There are no mirrors; see 'torusctl mirror --help'.\n".to_owned(),
        false => table(
            &["NAME", "ROLE", "STORE", "?EVERY", "?COPY OF", "AGE", "VOLUMES"],
            mirrors.iter().map(row),
        ),
    };
    Ok(Report::new(text, BackupResult::Mirrors { mirrors }))
}
