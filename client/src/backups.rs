//! Operations on the backups in a store. Daemons do the work: these functions give them [orders](crate::orders).

pub mod jobs;
mod key_files;
pub mod location;
pub mod mirrors;
mod names;
pub mod offline;
pub mod schedules;
pub mod stores;

use std::collections::BTreeSet;

use clap::Args;
use torus_backup::{Answer, BackupRequest, Choice, Error, Manifest, Schedule};
use torus_metadata::{FeatureLevel, Queries};

pub use self::key_files::Files;
use crate::cluster::Cluster;
use crate::observer::Observer;
use crate::volumes::selection::check_labels;
use crate::volumes::settings::bytes_per_second;
use crate::{Failure, checks};

/// Backups in any store.
#[derive(Clone, Debug, Args)]
pub struct Names {
    /// Names as 'torusctl backup list' shows them, patterns like 'db-*' or 'db@2026*', or, except to delete, db@2026-12-20 for the newest until then.
    #[arg(value_name = "VOLUME[@BACKUP]")]
    pub names: Vec<String>,
    /// Only those that this cluster has made, as 'torusctl backup list' shows it.
    #[arg(long, value_name = "CLUSTER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub origin: Option<String>,
}

/// Backups in a store of the cluster.
#[derive(Clone, Debug, Args)]
pub struct Backups {
    #[command(flatten)]
    pub chosen: Names,
    /// The backup store [default: the only one]
    #[arg(long)]
    pub store: Option<String>,
    /// Only volumes that have this label in their newest backup. With several, a volume needs all.
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub label: Vec<String>,
}

/// How peers fill a volume in the background.
#[derive(Debug, Args)]
pub struct Fill {
    /// Return only when the cluster has copied all data.
    #[arg(long)]
    pub wait: bool,
    /// Limit the bytes per second that are copied to a volume in the background, like 50MiB.
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub rate: Option<u64>,
}

/// All backups in a store, to look up many names with one listing.
pub struct Stored(Vec<Manifest>);

impl Stored {
    /// Uses only the store and the origin of `backups`.
    pub async fn read(cluster: &Cluster, backups: &Backups) -> Result<Self, Failure> {
        let store = cluster.store_name(backups.store.as_ref()).await?;
        let all = Choice { store, names: Vec::new(), origin: backups.chosen.origin.clone() };
        Ok(Self(cluster.order(BackupRequest::List(all)).await?.backups))
    }

    /// Fails if a name or a pattern like `VOLUME@BACKUP` stands for none of them.
    pub async fn check(&self, cluster: &Cluster, names: &[String]) -> Result<(), Failure> {
        names::refuse_dates(names)?;
        let is_missing =
            |name: &String| name.contains('@') && !self.0.iter().any(|it| names::means(name, it));
        match without_ids(cluster, names).await?.into_iter().find(is_missing) {
            Some(name) => Err(Error::NoSuchBackup { name }.into()),
            None => Ok(()),
        }
    }
}

/// Reads the manifests of backups.
pub async fn list(cluster: &Cluster, backups: &Backups) -> Result<Answer, Failure> {
    cluster.order(BackupRequest::List(choice(cluster, backups).await?)).await
}

/// Like [`list`], with the space that deleting each would free.
pub async fn measure(cluster: &Cluster, backups: &Backups) -> Result<Answer, Failure> {
    cluster.require(torus_metadata::FeatureLevel::CONSOLE).await?;
    cluster.order(BackupRequest::Measure(choice(cluster, backups).await?)).await
}

/// Reads backups completely. The answer has a warning for each damaged one.
pub async fn verify(cluster: &Cluster, backups: &Backups) -> Result<Answer, Failure> {
    cluster.order(BackupRequest::Verify(choice(cluster, backups).await?)).await
}

/// The backups that [`delete`] would delete.
pub async fn to_delete(cluster: &Cluster, backups: &Backups) -> Result<Answer, Failure> {
    names::refuse_dates(&backups.chosen.names)?;
    let choice = choice(cluster, backups).await?;
    choice.check_exact()?;
    cluster.order(BackupRequest::List(choice)).await
}

/// Deletes backups, and the data that only they need.
pub async fn delete(cluster: &Cluster, backups: &Backups) -> Result<Answer, Failure> {
    names::refuse_dates(&backups.chosen.names)?;
    cluster.order(BackupRequest::Delete(choice(cluster, backups).await?)).await
}

/// Creates volumes from backups. Returns when they can be used, or with `fill.wait` when they have all data.
pub async fn restore(
    cluster: &Cluster,
    backups: &Backups,
    name: Option<&String>,
    fill: &Fill,
    observer: &dyn Observer,
) -> Result<Answer, Failure> {
    let answer = begin_restore(cluster, backups, name, fill.rate).await?;
    cluster.await_fills(&answer.jobs, fill.wait, observer).await?;
    Ok(answer)
}

/// Creates the volumes, which cannot be used yet. `rate` is in bytes per second.
pub async fn begin_restore(
    cluster: &Cluster,
    backups: &Backups,
    name: Option<&String>,
    rate: Option<u64>,
) -> Result<Answer, Failure> {
    name.into_iter().try_for_each(|name| checks::volume_name(name))?;
    let order = BackupRequest::Restore {
        choice: choice(cluster, backups).await?,
        name: name.cloned(),
        rate: rate.unwrap_or(0),
    };
    cluster.order(order).await
}

/// The exact names of the chosen backups whose volumes the cluster lacks, and the names of the volumes that it has.
pub async fn missing_and_existing(
    cluster: &Cluster,
    backups: &Backups,
) -> Result<(Vec<String>, Vec<String>), Failure> {
    let live: BTreeSet<_> = cluster.volumes().await?.into_iter().map(|it| it.name).collect();
    let (mut missing, mut existing) = (Vec::new(), Vec::new());
    for name in choice(cluster, backups).await?.names {
        match name.split('@').next().and_then(|volume| live.get(volume)) {
            Some(volume) => existing.push(volume.clone()),
            None => missing.push(name),
        }
    }
    Ok((missing, existing))
}

/// The backups that [`restore`] would take.
pub async fn to_restore(
    cluster: &Cluster,
    backups: &Backups,
    name: Option<&String>,
) -> Result<Answer, Failure> {
    cluster.require(FeatureLevel::API).await?;
    cluster
        .order(BackupRequest::PlanRestore {
            choice: choice(cluster, backups).await?,
            name: name.cloned(),
        })
        .await
}

/// Deletes the backups that a schedule does not keep. A trial only lists them.
pub async fn prune(
    cluster: &Cluster,
    backups: &Backups,
    keep: Option<Schedule>,
    is_trial: bool,
) -> Result<Answer, Failure> {
    // By default, daemons prune only the backups of this cluster. A pattern must not match others.
    let own = cluster.query(Queries::settings).await?.map(|(global, _)| global.cluster.to_string());
    let mut backups = backups.clone();
    backups.chosen.origin = backups.chosen.origin.or(own);
    let order = BackupRequest::Prune { choice: choice(cluster, &backups).await?, keep, is_trial };
    cluster.order(order).await
}

/// Daemons take only exact names, so patterns, dates, labels and IDs are replaced here.
async fn choice(
    cluster: &Cluster,
    Backups { chosen: Names { names, origin }, store, label }: &Backups,
) -> Result<Choice, Failure> {
    check_labels(label)?;
    let store = cluster.store_name(store.as_ref()).await?;
    let choice = Choice { store, names: Vec::new(), origin: origin.clone() };
    let mut given = without_ids(cluster, names).await?;
    if given.is_empty() && !label.is_empty() {
        given.push("*".to_owned());
    }
    if !names::are_exact(&given) || !label.is_empty() {
        let stored = cluster.order(BackupRequest::List(choice.clone())).await?.backups;
        let live = cluster.volumes().await?.into_iter().map(|it| it.name).collect();
        given = names::labelled(names::exact(&given, &stored, &live)?, label, &stored, &live)?;
    }
    Ok(Choice { names: given, ..choice })
}

async fn without_ids(cluster: &Cluster, names: &[String]) -> Result<Vec<String>, Failure> {
    let mut plain = Vec::new();
    for name in names {
        let (volume, backup) = name.split_at(name.find('@').unwrap_or(name.len()));
        plain.push(cluster.volume_name(volume).await? + backup);
    }
    Ok(plain)
}

fn rate(text: &str) -> Result<u64, String> {
    check_rate(bytes_per_second(text)?)
}

/// For the bytes per second of a store or a restore. 0 is no limit.
pub fn check_rate(rate: u64) -> Result<u64, String> {
    match rate {
        1..65_536 => Err("it must be at least 64KiB".to_owned()),
        rate => Ok(rate),
    }
}
