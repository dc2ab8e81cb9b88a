//! `torusctl backup`.

mod defaults;
pub(super) mod offline;
mod store;

use std::collections::BTreeMap;

use torus_backup::{Answer, Job, Manifest};
use torus_client::backups::jobs::{self, Created, Creation};
use torus_client::backups::{self, Backups, Fill};
use torus_client::cluster::Cluster;
use torus_client::records::backups::{BackupResult, backup};
use torus_client::size::Bytes;
use torus_client::status::backups::BackupStatus;
use torus_client::status::problems::of_backups;
use torus_client::text::count;
use torus_client::volumes::selection;
use torus_client::{Code, Failure, records};
use torus_metadata::Volume;

use crate::ctl::arguments::{BackupCommand, Destination, Pruning};
use crate::ctl::batch::{Batch, Item, trial};
use crate::ctl::progress::Progress;
use crate::ctl::repeat::{IfExists, unchanged};
use crate::ctl::tables;
use crate::report::{Report, lines, table};

pub(super) async fn run(cluster: &Cluster, command: &BackupCommand) -> Result<Report, Failure> {
    match command {
        BackupCommand::Store(command) => store::run(cluster, command).await,
        BackupCommand::Create { names, target, full, no_wait, batch } => {
            create(cluster, names, batch, target, *full, *no_wait).await
        }
        BackupCommand::Status { names } => status(cluster, names).await,
        BackupCommand::List(backups) => Ok(list(&backups::list(cluster, backups).await?)),
        BackupCommand::Verify(backups) => verify(backups::verify(cluster, backups)).await,
        BackupCommand::Restore { backups, all: false, .. }
            if backups.chosen.names.is_empty() && backups.label.is_empty() =>
        {
            Err(Failure::usage(
                "name a volume or a backup, or add --all; 'torusctl backup list' shows the backups",
            ))
        }
        BackupCommand::Restore { all: true, existing, .. } if existing.if_not_exists => {
            Err(Failure::usage("--all skips existing volumes by itself; leave out --if-not-exists"))
        }
        BackupCommand::Restore { backups, to, fill, existing, dry_run, .. } => {
            let mut backups = backups.clone();
            if existing.if_not_exists
                && !skip_existing(cluster, &mut backups, to.as_ref(), (!dry_run).then_some(fill))
                    .await?
            {
                return Ok(unchanged("No volume is missing"));
            }
            existing.accept(Ok(match dry_run {
                true => plan_restore(cluster, &backups, to.as_ref()).await?,
                false => restore(cluster, &backups, to.as_ref(), fill).await?,
            }))
        }
        BackupCommand::Delete { backups, .. }
            if backups.chosen.names.is_empty() && !backups.label.is_empty() =>
        {
            Err(Failure::usage(
                "say which backups of these volumes to delete, like '*@2026*', or '*@*' for all",
            ))
        }
        BackupCommand::Delete { backups, dry_run, missing } => {
            delete(cluster, backups, *dry_run, *missing).await
        }
        BackupCommand::Prune { backups, pruning: Pruning { keep, dry_run } } => {
            Ok(deleted(&backups::prune(cluster, backups, keep.clone(), *dry_run).await?, *dry_run))
        }
        BackupCommand::Default { label, schedules, store } => {
            defaults::run(cluster, label.as_ref(), schedules, store.as_ref()).await
        }
        BackupCommand::Offline(_) => unreachable!("it runs without a cluster"),
        BackupCommand::Wait { names } => wait(cluster, names).await,
        BackupCommand::Cancel { names, force, batch } => {
            cancel(cluster, names, batch, *force).await
        }
    }
}

fn report(text: String, answer: &Answer) -> Report {
    let json = BackupResult::Backups {
        backups: answer.backups.iter().map(backup).collect(),
        warnings: &answer.warnings,
    };
    Report::new(text + &lines(&answer.warnings), json)
}

async fn create(
    cluster: &Cluster,
    names: &[String],
    batch: &Batch,
    target: &Destination,
    is_full: bool,
    no_wait: bool,
) -> Result<Report, Failure> {
    let (store, volumes) =
        (cluster.store_name(target.store.as_ref()).await?, batch.volumes(cluster, names).await?);
    if batch.dry_run {
        return Ok(trial("back up", volumes.iter().map(Item::name)));
    }
    let options = Creation { store: &store, together: target.together, is_full, waits: !no_wait };
    let backups = jobs::create(cluster, &volumes, options, &Progress::idle()).await?;
    let line = |Created { name, volume, sent }: &Created| match sent {
        Some(sent) => format!("Backup {name} is in store {store}; {} were sent.\n", Bytes(*sent)),
        None => {
            format!("Backup {name} is running; 'torusctl backup wait {volume}' waits for it.\n")
        }
    };
    Ok(Report::new(backups.iter().map(line).collect::<String>(), BackupResult::Created { backups }))
}

async fn status(cluster: &Cluster, names: &[String]) -> Result<Report, Failure> {
    // Fails for those who would only see an empty list.
    cluster.tables().await?.all::<Job>().await?;
    let mut volumes = selection::volumes_or_all(cluster, names).await?;
    // The restore of a deleted volume waits until it is brought back or purged.
    let paused =
        cluster.trash().await?.into_iter().filter(|it| names.is_empty() && it.feed.is_some());
    volumes.extend(paused);
    let copies = BackupStatus::read(cluster, &volumes).await?;
    let mut text = match copies.targets.is_empty() {
        true => "No volume has a schedule or a backup; see 'torusctl backup --help'.\n".to_owned(),
        false => tables::backups::list(&copies, &copies.targets),
    };
    text += &tables::backups::without_backup(&copies, usize::MAX);
    if !copies.defaults.is_empty() {
        text += &format!("\n{}", tables::backups::defaults(&copies.defaults));
    }
    if !copies.jobs.is_empty() {
        text += &format!("\n{}", tables::backups::jobs(&copies));
    }
    let problems = of_backups(&copies);
    let json =
        BackupResult::Status { status: records::status::backups(&copies), problems: &problems };
    Ok(Report::new(text + &tables::problems(&problems), json))
}

fn list(answer: &Answer) -> Report {
    let row = |it: &Manifest| {
        let by = if it.is_scheduled { "schedule" } else { "user" };
        vec![
            it.name(),
            Bytes(it.volume.size).to_string(),
            Bytes(it.sent_bytes).to_string(),
            by.to_owned(),
            it.cluster.to_string()[..8].to_owned(),
        ]
    };
    let renamed = answer.backups.iter().filter_map(|it| {
        let (former, now) = (&it.volume.name, it.current_name.as_ref()?);
        (former != now).then_some(((former, now), it))
    });
    let renamed = BTreeMap::from_iter(renamed).into_iter().map(|((_, now), last)| {
        format!("The volume of {} and of its earlier backups is now called {now}.\n", last.name())
    });
    let text = match answer.backups.is_empty() {
        true => "There are no backups; 'torusctl backup create VOLUME' makes one.\n".to_owned(),
        false => table(
            &["BACKUP", ">SIZE", ">SENT", "?MADE BY", "?ORIGIN"],
            answer.backups.iter().map(row),
        ),
    };
    report(text + &renamed.collect::<String>(), answer)
}

async fn verify(
    verification: impl Future<Output = Result<Answer, Failure>>,
) -> Result<Report, Failure> {
    let _progress = Progress::begin("verifying".to_owned());
    let answer = verification.await?;
    let (text, failure) = match (answer.backups.len(), answer.warnings.len()) {
        (0, 0) => {
            return Err(Failure::new(Code::NotFound, "there is no backup to verify")
                .with_hint("see 'torusctl backup list'"));
        }
        (all, 0) => (
            format!(
                "Read {} of {}, and found no damage.\n",
                Bytes(answer.bytes),
                count(all, "backup")
            ),
            None,
        ),
        (_, damaged) => {
            let advice = "make a new one; the intact parts of the damaged ones can be restored as \
                          long as you keep them";
            (
                String::new(),
                Some(
                    Failure::new(
                        Code::Damaged,
                        format!("found {}", count(damaged, "damaged backup")),
                    )
                    .with_hint(advice),
                ),
            )
        }
    };
    Ok(Report { failure, ..report(text, &answer) })
}

/// Leaves out the volumes that exist, and with `fill` waits for their restores. Returns whether any is left.
async fn skip_existing(
    cluster: &Cluster,
    backups: &mut Backups,
    new_name: Option<&String>,
    fill: Option<&Fill>,
) -> Result<bool, Failure> {
    let (missing, existing) = match new_name {
        None => backups::missing_and_existing(cluster, backups).await?,
        Some(name) => match cluster.volume(name).await {
            Err(failure) if failure.code() == Code::NotFound => return Ok(true),
            found => (Vec::new(), vec![found?.name]),
        },
    };
    if let Some(fill) = fill {
        for volume in &existing {
            jobs::await_fill(cluster, volume, fill.wait, &Progress::idle()).await?;
        }
    }
    backups.chosen.names = missing;
    Ok(!backups.chosen.names.is_empty())
}

async fn plan_restore(
    cluster: &Cluster,
    backups: &Backups,
    name: Option<&String>,
) -> Result<Report, Failure> {
    let answer = backups::to_restore(cluster, backups, name).await?;
    let mut report = trial("restore", answer.backups.iter().map(Manifest::name));
    report.text += &lines(&answer.warnings);
    Ok(report)
}

async fn restore(
    cluster: &Cluster,
    backups: &Backups,
    name: Option<&String>,
    fill: &Fill,
) -> Result<Report, Failure> {
    let answer = backups::restore(cluster, backups, name, fill, &Progress::idle()).await?;
    let line = |it: &Manifest| {
        format!(
            "Volume {} has the content of {}, and can be used.\n",
            name.unwrap_or(&it.volume.name),
            it.name()
        )
    };
    let mut text: String = answer.backups.iter().map(line).collect();
    if !fill.wait && !answer.jobs.is_empty() {
        text += "The cluster copies the data in the background. The store is needed until 'torusctl \
                 backup wait' returns.\n";
    }
    Ok(report(text, &answer))
}

async fn delete(
    cluster: &Cluster,
    given: &Backups,
    dry_run: bool,
    missing: IfExists,
) -> Result<Report, Failure> {
    let mut chosen = given.clone();
    if missing.if_exists {
        // A missing store is still an error.
        let stored = backups::Stored::read(cluster, given).await?;
        chosen.chosen.names =
            missing.narrow(&given.chosen.names, async |it| stored.check(cluster, it).await).await?;
    }
    missing.accept(match dry_run {
        true => backups::to_delete(cluster, &chosen)
            .await
            .map(|found| trial("delete backup", found.backups.iter().map(Manifest::name))),
        false => backups::delete(cluster, &chosen).await.map(|answer| deleted(&answer, false)),
    })
}

fn deleted(answer: &Answer, is_trial: bool) -> Report {
    let verb = if is_trial { "Would delete" } else { "Deleted" };
    let text: String =
        answer.backups.iter().map(|it| format!("{verb} backup {}.\n", it.name())).collect();
    let report =
        report(if text.is_empty() { format!("{verb} no backup.\n") } else { text }, answer);
    Report { exit_code: u8::from(!answer.warnings.is_empty()), ..report }
}

async fn wait(cluster: &Cluster, names: &[String]) -> Result<Report, Failure> {
    let volumes = selection::volumes_or_all(cluster, names).await?;
    let jobs = jobs::wait(cluster, &volumes, &Progress::idle()).await?;
    Ok(Report::new(format!("Waited for {}.\n", count(jobs, "job")), BackupResult::Waited { jobs }))
}

async fn cancel(
    cluster: &Cluster,
    names: &[String],
    batch: &Batch,
    force: bool,
) -> Result<Report, Failure> {
    let volumes = jobs::cancellable(cluster, batch.volumes(cluster, names).await?).await?;
    let job = async |Volume { id, name, .. }: &Volume| {
        let warnings = lines(&jobs::cancel(cluster, *id, force).await?);
        Ok(Report::new(
            format!("Cancelled the job of volume {name}.\n{warnings}"),
            BackupResult::Cancelled { cancelled: name },
        ))
    };
    batch.each("cancel the job of", names, &volumes, job).await
}
