//! Operations on the backups in a store. Daemons do the work: these functions give them [orders](crate::orders).

pub mod jobs;
mod key_files;
pub mod location;
pub mod mirrors;
mod names;
pub mod offline;
pub mod schedules;
pub mod stores;

use clap::Args;
use torus_backup::{Answer, Choice, Order, Schedule};
use torus_metadata::Queries;

use crate::cluster::Cluster;
use crate::observer::Observer;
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
}

/// How peers fill a volume in the background.
#[derive(Debug, Args)]
pub struct Fill {
    /// Return only when the peers have copied all data.
    #[arg(long)]
    pub wait: bool,
    /// Limit the bytes per second that peers copy to a volume in the background, like 50MiB.
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub rate: Option<u64>,
}

/// Reads the manifests of backups.
pub async fn list(cluster: &Cluster, backups: &Backups) -> Result<Answer, Failure> {
    cluster.order(Order::List(choice(cluster, backups).await?)).await
}

/// Reads backups completely. The answer has a warning for each damaged one.
pub async fn verify(cluster: &Cluster, backups: &Backups) -> Result<Answer, Failure> {
    cluster.order(Order::Verify(choice(cluster, backups).await?)).await
}

/// The backups that [`delete`] would delete.
pub async fn to_delete(cluster: &Cluster, backups: &Backups) -> Result<Answer, Failure> {
    names::refuse_dates(&backups.chosen.names)?;
    let choice = choice(cluster, backups).await?;
    choice.check_exact()?;
    cluster.order(Order::List(choice)).await
}

/// Deletes backups, and the data that only they need.
pub async fn delete(cluster: &Cluster, backups: &Backups) -> Result<Answer, Failure> {
    names::refuse_dates(&backups.chosen.names)?;
    cluster.order(Order::Delete(choice(cluster, backups).await?)).await
}

/// Creates volumes from backups. Returns when they can be used, or with `fill.wait` when they have all data.
pub async fn restore(
    cluster: &Cluster,
    backups: &Backups,
    name: Option<&String>,
    fill: &Fill,
    observer: &dyn Observer,
) -> Result<Answer, Failure> {
    name.into_iter().try_for_each(|name| checks::volume_name(name))?;
    let order = Order::Restore {
        choice: choice(cluster, backups).await?,
        name: name.cloned(),
        rate: fill.rate.unwrap_or(0),
    };
    let answer = cluster.order(order).await?;
    cluster.await_fills(&answer.jobs, fill.wait, observer).await?;
    Ok(answer)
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
    let order = Order::Prune { choice: choice(cluster, &backups).await?, keep, is_trial };
    cluster.order(order).await
}

/// Daemons take only exact names, so patterns, dates and IDs are replaced here.
async fn choice(
    cluster: &Cluster,
    Backups { chosen: Names { names, origin }, store }: &Backups,
) -> Result<Choice, Failure> {
    let store = cluster.store_name(store.as_ref()).await?;
    let choice = Choice { store, names: Vec::new(), origin: origin.clone() };
    let mut given = Vec::new();
    for name in names {
        let (volume, backup) = name.split_at(name.find('@').unwrap_or(name.len()));
        given.push(cluster.volume_name(volume).await? + backup);
    }
    if !names::are_exact(&given) {
        let stored = cluster.order(Order::List(choice.clone())).await?.backups;
        let live = cluster.volumes().await?.into_iter().map(|it| it.name).collect();
        given = names::exact(&given, &stored, &live)?;
    }
    Ok(Choice { names: given, ..choice })
}

fn rate(text: &str) -> Result<u64, String> {
    match bytes_per_second(text)? {
        1..65_536 => Err("it must be at least 64KiB".to_owned()),
        rate => Ok(rate),
    }
}
