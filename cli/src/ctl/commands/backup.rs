//! `torusctl backup`.

mod store;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use torus_backup::{Answer, Choice, Error, Job, Manifest, Order, Row, Schedule, Series, Work};
use torus_client::checks;
use torus_client::clock::utc;
use torus_client::cluster::Cluster;
use torus_client::records;
use torus_client::size::Bytes;
use torus_client::status::backups::BackupStatus;
use torus_client::status::problems::of_backups;
use torus_client::text::count;
use torus_client::volumes::selection;
use torus_client::{Code, Failure};
use torus_metadata::{Queries, Volume};

use crate::ctl::arguments::{BackupCommand, Backups, Destination, Fill};
use crate::ctl::batch::each;
use crate::ctl::progress::Progress;
use crate::ctl::tables;
use crate::report::{Report, table};

pub(super) async fn run(cluster: &Cluster, command: &BackupCommand) -> Result<Report, Failure> {
    match command {
        BackupCommand::Store(command) => store::run(cluster, command).await,
        BackupCommand::Create { names, target, full, no_wait } => {
            create(cluster, names, target, *full, *no_wait).await
        }
        BackupCommand::Status { names } => status(cluster, names).await,
        BackupCommand::List(backups) => {
            Ok(list(&cluster.order(Order::List(choice(cluster, backups).await?)).await?))
        }
        BackupCommand::Verify(backups) => verify(cluster, backups).await,
        BackupCommand::Restore { backups, all: false, .. } if backups.names.is_empty() => {
            Err(Failure::usage(
                "name a volume or a backup, or add --all; 'torusctl backup list' shows the backups",
            ))
        }
        BackupCommand::Restore { backups, to, fill, .. } => {
            restore(cluster, backups, to.as_ref(), fill).await
        }
        BackupCommand::Delete(backups) => Ok(deleted(
            "Deleted",
            &cluster.order(Order::Delete(choice(cluster, backups).await?)).await?,
        )),
        BackupCommand::Prune { backups, keep, dry_run } => {
            prune(cluster, backups, keep.clone(), *dry_run).await
        }
        BackupCommand::Wait { names } => wait(cluster, names).await,
        BackupCommand::Cancel { names, force } => cancel(cluster, names, *force).await,
    }
}

/// Daemons take only exact names, so patterns and IDs are replaced here.
async fn choice(
    cluster: &Cluster,
    Backups { names, store, origin }: &Backups,
) -> Result<Choice, Failure> {
    let store = cluster.store_name(store.as_ref()).await?;
    let mut choice = Choice { store, names: Vec::new(), origin: origin.clone() };
    let stored = match names.iter().any(|name| selection::is_pattern(name)) {
        true => cluster.order(Order::List(choice.clone())).await?.backups,
        false => Vec::new(),
    };
    for name in names {
        let (volume, backup) = name.split_at(name.find('@').unwrap_or(name.len()));
        let name = cluster.volume_name(volume).await? + backup;
        if !selection::is_pattern(&name) {
            choice.names.push(name);
            continue;
        }
        let known = stored
            .iter()
            .map(|it| if backup.is_empty() { it.volume.name.clone() } else { it.name() });
        let found: BTreeSet<_> = known.filter(|known| selection::matches(&name, known)).collect();
        // A choice without names would mean all backups.
        if found.is_empty() {
            return Err(Error::NoSuchBackup { name }.into());
        }
        choice.names.extend(found);
    }
    Ok(choice)
}

fn report(text: String, answer: &Answer) -> Report {
    let record = |it: &Manifest| {
        json!({
            "name": it.name(),
            "volume": it.volume.name,
            "created": utc(it.point.at_ms),
            "created_ms": it.point.at_ms,
            "size": it.volume.size,
            "sent": it.sent_bytes,
            "encrypted": it.volume.key.is_some(),
            "scheduled": it.is_scheduled,
            "origin": it.cluster,
        })
    };
    let json = json!({ "backups": answer.backups.iter().map(record).collect::<Value>(), "warnings": answer.warnings });
    Report::new(answer.warnings.iter().fold(text, |text, warning| text + warning + "\n"), json)
}

async fn create(
    cluster: &Cluster,
    names: &[String],
    target: &Destination,
    is_full: bool,
    no_wait: bool,
) -> Result<Report, Failure> {
    let (store, volumes) = (
        cluster.store_name(target.store.as_ref()).await?,
        selection::volumes(cluster, names).await?,
    );
    let (before, mut jobs) = (cluster.query(Queries::volumes).await?.revision.0, Vec::new());
    for volumes in selection::groups(&volumes, target.together) {
        jobs.extend(
            cluster.order(Order::BackUp { volumes, store: store.clone(), is_full }).await?.jobs,
        );
    }
    for key in &jobs {
        cluster
            .await_job(key, &Progress::idle(), async |job| {
                Ok(no_wait && matches!(job.work, Work::Backup { begun: Some(_), .. }))
            })
            .await?;
    }
    let (tables, mut text, mut records) = (cluster.tables().await?, String::new(), Vec::new());
    // Jobs first: one that ends in between has recorded its backup.
    let running = tables.all::<Job>().await?;
    for volume in volumes.iter().rev() {
        let begun = running
            .iter()
            .filter(|it| it.value.volumes.contains(&volume.id) && jobs.contains(&it.key));
        let series = tables.get::<Series>(&Series::key(&store, volume.id)).await?;
        let last = series.and_then(|it| it.value.last).filter(|last| last.number > before);
        let (point, sent) = match (begun.map(|it| &it.value.work).next(), last) {
            (Some(Work::Backup { begun: Some(begun), .. }), _) => (begun.point.clone(), None),
            (_, Some(last)) => (last.point, Some(last.sent_bytes)),
            _ => {
                return Err(Failure::failed(format!(
                    "the backup of {} was cancelled or given up; see 'torusctl events'",
                    volume.name
                )));
            }
        };
        let name = format!("{}@{}", volume.name, point.name);
        text += &match sent {
            Some(sent) => {
                format!("Backup {name} is in store {store}; {} were sent.\n", Bytes(sent))
            }
            None => format!(
                "Backup {name} is running; 'torusctl backup wait {}' waits for it.\n",
                volume.name
            ),
        };
        records.push(json!({ "name": name, "volume": volume.name, "sent": sent }));
    }
    Ok(Report::new(text, json!({ "backups": records })))
}

async fn status(cluster: &Cluster, names: &[String]) -> Result<Report, Failure> {
    // Fails for those who would only see an empty list.
    cluster.tables().await?.all::<Job>().await?;
    let copies =
        BackupStatus::read(cluster, &selection::volumes_or_all(cluster, names).await?).await?;
    let mut text = match copies.targets.is_empty() {
        true => "No volume has a schedule or a backup; see 'torusctl backup --help'.\n".to_owned(),
        false => tables::backups::list(&copies, &copies.targets),
    };
    if !copies.jobs.is_empty() {
        text += &format!("\n{}", tables::backups::jobs(&copies));
    }
    let (mut json, problems) = (json!(records::status::backups(&copies)), of_backups(&copies));
    json["problems"] = json!(problems);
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
    let text = match answer.backups.is_empty() {
        true => "There are no backups; 'torusctl backup create VOLUME' makes one.\n".to_owned(),
        false => table(
            &["BACKUP", ">SIZE", ">SENT", "MADE BY", "ORIGIN"],
            answer.backups.iter().map(row),
        ),
    };
    report(text, answer)
}

async fn verify(cluster: &Cluster, backups: &Backups) -> Result<Report, Failure> {
    let _progress = Progress::begin("verifying".to_owned());
    let answer = cluster.order(Order::Verify(choice(cluster, backups).await?)).await?;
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
            let advice = "make a new one, then delete what is damaged";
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

async fn restore(
    cluster: &Cluster,
    backups: &Backups,
    name: Option<&String>,
    fill: &Fill,
) -> Result<Report, Failure> {
    name.into_iter().try_for_each(|name| checks::volume_name(name))?;
    let order = Order::Restore {
        choice: choice(cluster, backups).await?,
        name: name.cloned(),
        rate: fill.rate.unwrap_or(0),
    };
    let answer = cluster.order(order).await?;
    cluster.await_fills(&answer.jobs, fill.wait, &Progress::idle()).await?;
    let line = |it: &Manifest| {
        format!(
            "Volume {} has the content of {}, and can be used.\n",
            name.unwrap_or(&it.volume.name),
            it.name()
        )
    };
    let mut text: String = answer.backups.iter().map(line).collect();
    if !fill.wait && !answer.jobs.is_empty() {
        text += "The peers copy the data in the background. The store is needed until 'torusctl backup wait' returns.\n";
    }
    Ok(report(text, &answer))
}

async fn prune(
    cluster: &Cluster,
    backups: &Backups,
    keep: Option<Schedule>,
    is_trial: bool,
) -> Result<Report, Failure> {
    // By default, daemons prune only the backups of this cluster. A pattern must not match others.
    let own = cluster.query(Queries::settings).await?.map(|(global, _)| global.cluster.to_string());
    let backups = Backups { origin: backups.origin.clone().or(own), ..backups.clone() };
    let order = Order::Prune { choice: choice(cluster, &backups).await?, keep, is_trial };
    Ok(deleted(if is_trial { "Would delete" } else { "Deleted" }, &cluster.order(order).await?))
}

fn deleted(verb: &str, answer: &Answer) -> Report {
    let lines: String =
        answer.backups.iter().map(|it| format!("{verb} backup {}.\n", it.name())).collect();
    let report =
        report(if lines.is_empty() { format!("{verb} no backup.\n") } else { lines }, answer);
    Report { exit_code: u8::from(!answer.warnings.is_empty()), ..report }
}

async fn wait(cluster: &Cluster, names: &[String]) -> Result<Report, Failure> {
    let volumes = selection::volumes_or_all(cluster, names).await?;
    let tables = cluster.tables().await?;
    let mut jobs = tables.all::<Job>().await?;
    jobs.retain(|job| {
        !matches!(job.value.work, Work::Mirror(_))
            && volumes.iter().any(|it| job.value.volumes.contains(&it.id))
    });
    for job in &jobs {
        cluster
            .await_job(&job.key, &Progress::idle(), async |now| Ok(now.id != job.value.id))
            .await?;
        if let (Work::Backup { begun, .. }, Some(store)) = (&job.value.work, &job.value.store) {
            let series = tables.get::<Series>(&Series::key(store, job.value.volumes[0])).await?;
            let least = begun.as_ref().map_or(job.revision.0, |it| it.number);
            let is_done = |it: Series| it.last.is_some_and(|last| last.number >= least);
            if !series.is_some_and(|it| is_done(it.value)) {
                return Err(Failure::failed(
                    "a backup was cancelled or given up; see 'torusctl events'",
                ));
            }
        }
    }
    Ok(Report::new(
        format!("Waited for {}.\n", count(jobs.len(), "job")),
        json!({ "jobs": jobs.len() }),
    ))
}

/// Skips the volumes without a job, as their backups may have ended already.
async fn cancel(cluster: &Cluster, names: &[String], force: bool) -> Result<Report, Failure> {
    let mut volumes = selection::volumes(cluster, names).await?;
    let mut jobs = cluster.tables().await?.all::<Job>().await?;
    jobs.retain(|job| matches!(job.value.work, Work::Backup { .. } | Work::Fill { .. }));
    // A backup of a group ends for all its volumes. Another order would fail, or cancel a restore instead.
    let mut cancelled = BTreeSet::new();
    volumes.retain(|volume| {
        let mut own: Vec<_> =
            jobs.iter().filter(|job| job.value.volumes.contains(&volume.id)).collect();
        let is_backup = |job: &&Row<Job>| matches!(job.value.work, Work::Backup { .. });
        if own.iter().any(is_backup) {
            own.retain(is_backup);
        }
        let before = cancelled.len();
        cancelled.extend(own.iter().map(|job| &job.key));
        cancelled.len() > before
    });
    if volumes.is_empty() {
        return Err(Error::NoJob.into());
    }
    let job = async |Volume { id, name, .. }: &Volume| {
        cluster.order(Order::Cancel { volume: *id, force }).await?;
        Ok(Report::new(
            format!("Cancelled the job of volume {name}.\n"),
            json!({ "cancelled": name }),
        ))
    };
    each(names, &volumes, job).await
}
