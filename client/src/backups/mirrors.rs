//! Operations on mirrors.

use std::collections::BTreeSet;
use std::time::Duration;

use torus_backup::{BackupRequest, Mirror, Plan, Role, Row};
use torus_metadata::Volume;

use crate::cluster::Cluster;
use crate::observer::Observer;
use crate::volumes::selection;
use crate::{Code, Failure};

/// Mirrors the volumes with these names or patterns. Returns the name of the mirror: `name`, or that of the first volume.
pub async fn add(
    cluster: &Cluster,
    names: &[String],
    volumes: &[Volume],
    store: Option<&String>,
    every: Duration,
    name: Option<&String>,
) -> Result<String, Failure> {
    let pattern = names.first().ok_or_else(|| Failure::usage("name a volume"))?;
    let store = cluster.store_name(store).await?;
    let first = volumes.iter().filter(|it| selection::means(pattern, it)).map(|it| &it.name).min();
    let name = name.or(first).or(volumes.last().map(|it| &it.name)).unwrap_or(pattern).clone();
    let volumes: Vec<_> = volumes.iter().rev().map(|it| it.id).collect();
    check_new(cluster, &name, |it| it.store == store && it.volumes == volumes).await?;
    let every_ms = every.as_millis().try_into().unwrap_or(u64::MAX);
    cluster
        .order(BackupRequest::AddMirror { name: name.clone(), store, volumes, every_ms })
        .await?;
    Ok(name)
}

/// Makes this cluster the standby of a mirror. Returns warnings.
pub async fn follow(
    cluster: &Cluster,
    name: &str,
    store: Option<&String>,
) -> Result<Vec<String>, Failure> {
    let store = cluster.store_name(store).await?;
    check_new(cluster, name, |it| it.store == store).await?;
    Ok(cluster.order(BackupRequest::FollowMirror { name: name.to_owned(), store }).await?.warnings)
}

/// Tells a repeated command from one that clashes with another mirror, which the daemon refuses.
async fn check_new(
    cluster: &Cluster,
    name: &str,
    is_same: impl Fn(&Mirror) -> bool,
) -> Result<(), Failure> {
    match cluster.tables().await?.get(name).await? {
        Some(row) if is_same(&row.value) => {
            Err(Failure::new(Code::AlreadyExists, format!("mirror {name}: it exists already")))
        }
        _ => Ok(()),
    }
}

/// The names of the volumes of a mirror that have no schedule in this cluster.
pub async fn without_schedules(cluster: &Cluster, mirror: &Mirror) -> Result<Vec<String>, Failure> {
    let plans = cluster.tables().await?.all::<Plan>().await?;
    let has_none = |it: &Volume| {
        mirror.volumes.contains(&it.id)
            && plans.iter().all(|plan| !plan.value.volumes.contains(&it.id))
    };
    Ok(cluster.volumes().await?.into_iter().filter(has_none).map(|it| it.name).collect())
}

/// Makes this cluster the primary. Returns the mirror as it is then.
pub async fn promote(cluster: &Cluster, name: &str, force: bool) -> Result<Mirror, Failure> {
    cluster.order(BackupRequest::Promote { name: name.to_owned(), force }).await?;
    find(cluster, name).await
}

/// What this side is after [`demote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demoted {
    /// The other side has all writes, and can be promoted.
    AllSent,
    Standby,
}

/// Gives up the role of the primary, and waits until the other side has the last writes. `discard` drops those that it
/// lacks after a forced promotion.
pub async fn demote(
    cluster: &Cluster,
    name: &str,
    discard: bool,
    observer: &dyn Observer,
) -> Result<Demoted, Failure> {
    begin_demotion(cluster, name, discard).await?;
    await_demotion(cluster, name, observer).await
}

/// The first step of [`demote`].
pub async fn begin_demotion(cluster: &Cluster, name: &str, discard: bool) -> Result<(), Failure> {
    cluster.order(BackupRequest::Demote { name: name.to_owned(), discard }).await.map(drop)
}

/// The second step of [`demote`]. It changes nothing.
pub async fn await_demotion(
    cluster: &Cluster,
    name: &str,
    observer: &dyn Observer,
) -> Result<Demoted, Failure> {
    let has_arrived =
        |it: Mirror| !matches!(&it.role, Role::Demoted(last) if it.common.as_ref() != Some(last));
    let is_done = async |_: &_| find(cluster, name).await.map(has_arrived);
    cluster.await_job(&Mirror::job_key(name), observer, is_done).await?;
    match find(cluster, name).await?.role {
        Role::Demoted(_) => Ok(Demoted::AllSent),
        Role::Standby => Ok(Demoted::Standby),
        Role::Primary | Role::Superseded => {
            Err(Failure::new(Code::Conflict, "a side was promoted by force meanwhile")
                .with_hint("see 'torusctl status'"))
        }
    }
}

/// Removes a mirror from this cluster. Returns its name, and warnings.
pub async fn remove(cluster: &Cluster, names: &[String]) -> Result<(String, Vec<String>), Failure> {
    let name = mirror_name(cluster, names).await?;
    let warnings = cluster.order(BackupRequest::RemoveMirror(name.clone())).await?.warnings;
    Ok((name, warnings))
}

/// All mirrors, or those that match a name or have a volume that does.
pub async fn list(
    cluster: &Cluster,
    names: &[String],
    volumes: &[Volume],
) -> Result<Vec<Row<Mirror>>, Failure> {
    let mut mirrors = cluster.tables().await?.all::<Mirror>().await?;
    let is_meant = |name: &str, mirror: &Row<Mirror>| {
        let mut own = volumes.iter().filter(|volume| mirror.value.volumes.contains(&volume.id));
        selection::matches(name, &mirror.key) || own.any(|volume| selection::means(name, volume))
    };
    mirrors.retain(|mirror| names.is_empty() || names.iter().any(|name| is_meant(name, mirror)));
    Ok(mirrors)
}

/// The name of the mirror that has this name, or exactly these volumes.
async fn mirror_name(cluster: &Cluster, names: &[String]) -> Result<String, Failure> {
    let mirrors = cluster.tables().await?.all::<Mirror>().await?;
    if let [name] = names
        && mirrors.iter().any(|it| it.key == *name)
    {
        return Ok(name.clone());
    }
    let unknown = |name: &str| torus_backup::Error::NoSuchMirror { name: name.to_owned() };
    let volumes = selection::choose(&cluster.volumes().await?, names).map_err(unknown)?;
    let ids: BTreeSet<_> = volumes.iter().map(|volume| &volume.id).collect();
    let found = mirrors.iter().find(|it| ids == it.value.volumes.iter().collect());
    Ok(found.ok_or_else(|| unknown(&names.join(" ")))?.key.clone())
}

async fn find(cluster: &Cluster, name: &str) -> Result<Mirror, Failure> {
    let found = cluster.tables().await?.get(name).await?;
    Ok(found.ok_or_else(|| torus_backup::Error::NoSuchMirror { name: name.to_owned() })?.value)
}
