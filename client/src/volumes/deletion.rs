//! Deletes volumes, and brings them back from the trash.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use torus_metadata::{Command, Queries, ReasonKind, Refusal, SnapshotId, Volume};

use super::lineage::is_leftover;
use super::opening::recover_left;
use super::selection::{choose, means};
use super::snapshots::{check_deleted, check_unprotected, mirrored};
use crate::advice::refused;
use crate::clock::now_ms;
use crate::cluster::Cluster;
use crate::name::shown;
use crate::{Code, Failure};

/// Where a deleted volume is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deleted {
    InTrash,
    ForGood,
    /// For good, because some peers are too old for the trash.
    WithoutTrash,
}

/// Deletes a volume. With `force`, its snapshots are deleted too. With `now`, it does not go to the trash.
pub async fn delete(
    cluster: &Cluster,
    found: &Volume,
    force: bool,
    now: bool,
) -> Result<Deleted, Failure> {
    check_deletable(found)?;
    // By ID: a delayed copy of the command must not delete a new volume of the same name.
    let volume = found.id;
    // It goes to the trash with its last clone, which the same command may just have deleted.
    if found.retired.is_some() && cluster.trash().await?.iter().any(|it| it.id == volume) {
        return match now {
            true => purge(cluster, found).await.map(|()| Deleted::ForGood),
            false => Ok(Deleted::InTrash),
        };
    }
    let uses_trash = !now && !is_leftover(found);
    if uses_trash {
        // If the lock expired from now on, the volume would go to the trash with an open log.
        if let Some(lock) = &found.lock {
            return Err(refused(&Refusal::InUse {
                name: found.name.clone(),
                owner: lock.owner.clone(),
            }));
        }
        close_log(cluster, found).await;
        match cluster.attempt(Command::TrashVolume { volume, force, now_ms: now_ms() }).await? {
            Err(Refusal::Level { .. }) => {}
            response => return check_deleted(cluster, response).await.map(|()| Deleted::InTrash),
        }
    }
    check_deleted(cluster, cluster.attempt(Command::DeleteVolume { volume, force }).await?).await?;
    Ok(if uses_trash { Deleted::WithoutTrash } else { Deleted::ForGood })
}

/// Deletes a volume as soon as no clone and no reader needs it, and the snapshots `kept` are deleted. Until then it has
/// another name.
pub async fn retire(
    cluster: &Cluster,
    found: &Volume,
    kept: BTreeSet<SnapshotId>,
) -> Result<(), Failure> {
    check_deletable(found)?;
    close_log(cluster, found).await;
    cluster
        .execute(Command::RetireVolume { volume: found.id, kept, now_ms: now_ms() })
        .await
        .map(drop)
}

/// The metadata checks this too, but does not say who needs the volume.
fn check_deletable(volume: &Volume) -> Result<(), Failure> {
    if let Some(mirror) = &volume.mirror {
        return Err(mirrored(&format!("volume {}", volume.name), mirror));
    }
    volume.listed_snapshots().try_for_each(|snapshot| check_unprotected(volume, snapshot))
}

/// Closes the log of a dead client before its volume goes to the trash, as an open log cannot move to other peers. If it
/// stays open, the command that moves blocks says so.
async fn close_log(cluster: &Cluster, volume: &Volume) {
    if volume.lock.is_none() && !volume.windows.is_empty() && volume.key.is_none() {
        let _ = recover_left(cluster, slice::from_ref(volume)).await;
    }
}

/// The volumes that can be brought back, under the names that they had, in the order of their deletion.
pub async fn deleted(cluster: &Cluster) -> Result<Vec<Volume>, Failure> {
    let all = cluster.query(Queries::volumes).await?;
    let mut deleted: Vec<_> = all.trash().cloned().collect();
    for volume in all.into_live() {
        if let Some(retired) = &volume.retired {
            let index = deleted.partition_point(|it| deleted_ms(it) <= Some(retired.at_ms));
            deleted.insert(index, Volume { name: retired.name.clone(), ..volume });
        }
    }
    Ok(deleted)
}

/// When a volume was deleted, in milliseconds since 1970.
pub fn deleted_ms(volume: &Volume) -> Option<u64> {
    volume.trashed.map(|it| it.at_ms).or(volume.retired.as_ref().map(|it| it.at_ms))
}

/// The deleted volumes with these names, for [`undelete`]. `id` chooses among those that had the same name.
pub async fn find_deleted(
    cluster: &Cluster,
    names: &[String],
    id: Option<u64>,
) -> Result<Vec<Volume>, Failure> {
    let mut deleted = deleted(cluster).await?;
    deleted.retain(|volume| id.is_none_or(|id| id == volume.id.get()));
    Ok(last_deleted(&deleted, names).map_err(missing)?.into_iter().cloned().collect())
}

/// The volumes with these names; of several with the same name, the last in `deleted`. Parents come before their
/// clones. The error is a name that matches nothing.
fn last_deleted<'a, 'n>(
    deleted: &'a [Volume],
    names: &'n [String],
) -> Result<Vec<&'a Volume>, &'n str> {
    let mut chosen = BTreeMap::new();
    for name in names {
        let meant = deleted.iter().filter(|volume| means(name, volume));
        let by_name: BTreeMap<_, _> = meant.map(|volume| (&volume.name, volume)).collect();
        if by_name.is_empty() {
            return Err(name);
        }
        chosen.extend(by_name.into_values().map(|volume| (volume.id, volume)));
    }
    Ok(chosen.into_values().collect())
}

/// Brings a deleted volume back under this name.
pub async fn undelete(cluster: &Cluster, deleted: &Volume, name: &str) -> Result<(), Failure> {
    match cluster
        .attempt(Command::UndeleteVolume { volume: deleted.id, name: name.to_owned() })
        .await?
    {
        Ok(_) => Ok(()),
        Err(taken @ Refusal::VolumeExists { .. }) => {
            Err(Failure::from(taken).with_hint("choose another name with --as"))
        }
        Err(refusal @ Refusal::Invalid(reason)) if reason.kind() == ReasonKind::ParentDeleted => {
            let is_parent =
                |it: &Volume| deleted.parent.is_some_and(|parent| parent.volume == it.id);
            Err(match cluster.trash().await?.into_iter().find(is_parent) {
                Some(Volume { name, id, .. }) => Failure::from(refusal)
                    .with_hint(format!("that is {name}: 'torusctl volume undelete id:{id}'")),
                None => refused(&refusal),
            })
        }
        Err(refusal) => Err(refused(&refusal)),
    }
}

/// The volumes in the trash with these names, for [`purge`].
pub async fn find_in_trash(cluster: &Cluster, names: &[String]) -> Result<Vec<Volume>, Failure> {
    choose_in_trash(&deleted(cluster).await?, names)
}

/// The same from a list of the [`deleted`] volumes.
pub fn choose_in_trash(deleted: &[Volume], names: &[String]) -> Result<Vec<Volume>, Failure> {
    let trash = deleted.iter().filter(|it| it.trashed.is_some());
    choose(trash, names).map_err(|name| match deleted.iter().find(|it| means(name, it)) {
        Some(Volume { name, id, .. }) => Failure::new(
            Code::HasDependents,
            format!("volume {name} stays until its clones and readers are gone"),
        )
        .with_hint(format!("see 'torusctl volume info id:{id}'")),
        None => missing(name),
    })
}

/// Deletes a volume in the trash for good.
pub async fn purge(cluster: &Cluster, deleted: &Volume) -> Result<(), Failure> {
    cluster.execute(Command::PurgeVolume(deleted.id)).await.map(drop)
}

fn missing(name: &str) -> Failure {
    Failure::new(Code::NotFound, format!("there is no such deleted volume {}", shown(name)))
        .with_hint("see 'torusctl volume list --deleted'")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::volume;

    #[test]
    fn a_name_stands_for_the_volume_that_was_deleted_last() {
        let deleted =
            [(4, "a-1"), (3, "a-2"), (2, "a-1"), (1, "b")].map(|(id, name)| volume(id, name, None));
        let ids = |line: &str| {
            let names: Vec<_> = line.split(' ').map(str::to_owned).collect();
            let chosen = last_deleted(&deleted, &names).ok()?;
            Some(chosen.iter().map(|volume| volume.id.get()).collect::<Vec<_>>())
        };
        assert_eq!(ids("a-1"), Some(vec![2]));
        assert_eq!(ids("id:4"), Some(vec![4]));
        assert_eq!(ids("a-* b a-2"), Some(vec![1, 2, 3]));
        assert_eq!(ids("b c*"), None);
    }
}
