//! Starts backups, and waits for or cancels the jobs of volumes.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use torus_backup::{BackupRequest, Error, Job, Row, Series, Work};
use torus_blockstore::VolumeId;
use torus_metadata::{MetadataService, Query, Volume};

use crate::cluster::Cluster;
use crate::observer::Observer;
use crate::volumes::selection;
use crate::{Code, Failure};

/// How to back volumes up.
#[derive(Clone, Copy, Debug)]
pub struct Creation<'a> {
    pub store: &'a str,
    /// Whether all snapshots are of the same moment.
    pub together: bool,
    pub is_full: bool,
    /// Whether to wait for the end of the jobs, and not only for their snapshots.
    pub waits: bool,
}

/// A backup that was started.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Created {
    /// `VOLUME@BACKUP`
    pub name: String,
    pub volume: String,
    /// In bytes. `None` while the backup is running.
    pub sent: Option<u64>,
}

/// Backups that the peers are making. Any program can [`finish`] waiting for them.
#[derive(Debug, Serialize, Deserialize)]
pub struct Begun {
    /// A revision from before them.
    before: u64,
    pub jobs: Vec<String>,
}

pub async fn create(
    cluster: &Cluster,
    volumes: &[Volume],
    options: Creation<'_>,
    observer: &dyn Observer,
) -> Result<Vec<Created>, Failure> {
    let begun = begin(cluster, volumes, options).await?;
    finish(cluster, volumes, options, &begun, observer).await
}

/// The first step of [`create`].
pub async fn begin(
    cluster: &Cluster,
    volumes: &[Volume],
    Creation { store, together, is_full, .. }: Creation<'_>,
) -> Result<Begun, Failure> {
    let before = cluster.query(|meta| meta.query(Query::Cluster)).await?.revision().0;
    let mut jobs = Vec::new();
    for volumes in selection::groups(volumes, together) {
        jobs.extend(
            cluster
                .order(BackupRequest::BackUp { volumes, store: store.to_owned(), is_full })
                .await?
                .jobs,
        );
    }
    Ok(Begun { before, jobs })
}

/// The second step of [`create`]. It changes nothing.
pub async fn finish(
    cluster: &Cluster,
    volumes: &[Volume],
    Creation { store, waits, .. }: Creation<'_>,
    Begun { before, jobs }: &Begun,
    observer: &dyn Observer,
) -> Result<Vec<Created>, Failure> {
    for key in jobs {
        cluster
            .await_job(key, observer, async |job| {
                Ok(!waits && matches!(job.work, Work::Backup { begun: Some(_), .. }))
            })
            .await?;
    }
    let (tables, mut created) = (cluster.tables().await?, Vec::new());
    // Jobs first: one that ends in between has recorded its backup.
    let running = tables.all::<Job>().await?;
    for volume in volumes.iter().rev() {
        let begun = running
            .iter()
            .filter(|it| it.value.volumes.contains(&volume.id) && jobs.contains(&it.key));
        let series = tables.get::<Series>(&Series::key(store, volume.id)).await?;
        let last = series.and_then(|it| it.value.last).filter(|last| last.number > *before);
        let (point, sent) = match (begun.map(|it| &it.value.work).next(), last) {
            (Some(Work::Backup { begun: Some(begun), .. }), _) => (begun.point.clone(), None),
            (_, Some(last)) => (last.point, Some(last.sent_bytes)),
            _ => {
                return Err(Failure::failed(format!(
                    "the backup of {} was cancelled or abandoned; see 'torusctl events'",
                    volume.name
                )));
            }
        };
        let name = format!("{}@{}", volume.name, point.name);
        created.push(Created { name, volume: volume.name.clone(), sent });
    }
    Ok(created)
}

/// Waits for the backups, restores and imports of these volumes. Returns how many there were.
pub async fn wait(
    cluster: &Cluster,
    volumes: &[Volume],
    observer: &dyn Observer,
) -> Result<usize, Failure> {
    let tables = cluster.tables().await?;
    let mut jobs = tables.all::<Job>().await?;
    jobs.retain(|job| {
        !matches!(job.value.work, Work::Mirror(_))
            && volumes.iter().any(|it| job.value.volumes.contains(&it.id))
    });
    for job in &jobs {
        cluster.await_job(&job.key, observer, async |now| Ok(now.id != job.value.id)).await?;
        if let (Work::Backup { begun, .. }, Some(store)) = (&job.value.work, &job.value.store) {
            let series = tables.get::<Series>(&Series::key(store, job.value.volumes[0])).await?;
            let least = begun.as_ref().map_or(job.revision.0, |it| it.number);
            let is_done = |it: Series| it.last.is_some_and(|last| last.number >= least);
            if !series.is_some_and(|it| is_done(it.value)) {
                return Err(Failure::failed(
                    "a backup was cancelled or abandoned; see 'torusctl events'",
                ));
            }
        }
    }
    Ok(jobs.len())
}

/// Waits until a volume that may be restored or imported can be opened, or until it is `filled`.
pub async fn await_fill(
    cluster: &Cluster,
    name: &str,
    filled: bool,
    observer: &dyn Observer,
) -> Result<(), Failure> {
    await_all_fills(cluster, &[name.to_owned()], filled, observer).await
}

/// As [`await_fill`], for several volumes.
pub async fn await_all_fills(
    cluster: &Cluster,
    names: &[String],
    filled: bool,
    observer: &dyn Observer,
) -> Result<(), Failure> {
    let mut fed = BTreeSet::new();
    for name in names {
        let volume = cluster.volume(name).await?;
        fed.extend(volume.feed.map(|_| volume.id));
    }
    if !fed.is_empty() {
        let jobs = cluster.tables().await?.all::<Job>().await?.into_iter();
        let own = jobs.filter(|it| {
            matches!(it.value.work, Work::Fill { .. })
                && it.value.volumes.iter().any(|id| fed.contains(id))
        });
        cluster.await_fills(&Vec::from_iter(own.map(|it| it.key)), filled, observer).await?;
    }
    for name in names {
        let Volume { name, is_incomplete, .. } = cluster.volume(name).await?;
        if is_incomplete {
            return Err(Failure::new(
                Code::Damaged,
                format!("volume {name} exists, but its restore or import was cancelled"),
            )
            .with_hint("delete it first"));
        }
    }
    Ok(())
}

/// Fails if these volumes have a backup in progress besides those with the keys `own`: [`cancel`] would stop that.
pub async fn check_no_other_backup(
    cluster: &Cluster,
    volumes: &[Volume],
    own: &[String],
) -> Result<(), Failure> {
    let mut others = cluster.tables().await?.all::<Job>().await?;
    others.retain(|it| matches!(it.value.work, Work::Backup { .. }) && !own.contains(&it.key));
    let is_busy = |volume: &&Volume| others.iter().any(|it| it.value.volumes.contains(&volume.id));
    let Some(Volume { name, .. }) = volumes.iter().find(is_busy) else { return Ok(()) };
    Err(Failure::new(Code::WrongState, format!("another backup of volume {name} is in progress"))
        .with_hint(format!(
            "wait for it, or stop all its backups with 'torusctl backup cancel {name}'"
        )))
}

/// One of these volumes for each job. It skips those without a job, as their backups may have ended already.
pub async fn cancellable(
    cluster: &Cluster,
    mut volumes: Vec<Volume>,
) -> Result<Vec<Volume>, Failure> {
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
    Ok(volumes)
}

/// Cancels the backup of a volume. A restore or an import needs `force`. Returns warnings.
pub async fn cancel(
    cluster: &Cluster,
    volume: VolumeId,
    force: bool,
) -> Result<Vec<String>, Failure> {
    Ok(cluster.order(BackupRequest::Cancel { volume, force }).await?.warnings)
}
