//! `torusctl volume delete`, `undelete` and `purge`.

use std::collections::BTreeMap;

use serde_json::json;
use torus_client::advice::refused;
use torus_client::checks;
use torus_client::clock::now_ms;
use torus_client::cluster::Cluster;
use torus_client::name::shown;
use torus_client::volumes::deletion::close_log;
use torus_client::volumes::selection::{check_names, choose, means};
use torus_client::volumes::{self, check_deleted, check_unprotected, is_leftover};
use torus_client::{Code, Failure};
use torus_metadata::{Command, Queries, Refusal, Volume};

use crate::ctl::batch::each;
use crate::report::Report;

pub(super) async fn delete(
    cluster: &Cluster,
    found: &Volume,
    force: bool,
    now: bool,
) -> Result<Report, Failure> {
    found.snapshots.iter().try_for_each(|snapshot| check_unprotected(found, snapshot))?;
    // By ID: a delayed copy of the command must not delete a new volume of the same name.
    let (volume, name) = (found.id, &found.name);
    let mut note = "";
    if !now && !is_leftover(found) {
        // If the lock expired from now on, the volume would go to the trash with an open log.
        if let Some(lock) = &found.lock {
            return Err(refused(&Refusal::InUse { name: name.clone(), owner: lock.owner.clone() }));
        }
        close_log(cluster, found).await;
        match cluster.attempt(Command::TrashVolume { volume, force, now_ms: now_ms() }).await? {
            Err(Refusal::Level { .. }) => note = " There is no undo until all peers are upgraded.",
            response => {
                check_deleted(cluster, response).await?;
                let text = format!(
                    "Deleted volume {name}. It is kept for a week, or until its space is needed.\n\
                     Next: 'torusctl volume undelete {name}' brings it back.\n"
                );
                return Ok(Report::new(text, json!({ "deleted": name })));
            }
        }
    }
    volumes::delete(cluster, Command::DeleteVolume { volume, force }).await?;
    let text = format!("Deleted volume {name}. Its space is freed in the background.{note}\n");
    Ok(Report::new(text, json!({ "deleted": name })))
}

pub(super) async fn retire(cluster: &Cluster, found: &Volume) -> Result<Report, Failure> {
    found.snapshots.iter().try_for_each(|snapshot| check_unprotected(found, snapshot))?;
    close_log(cluster, found).await;
    let (volume, name) = (found.id, &found.name);
    cluster.execute(Command::RetireVolume { volume, kept: [].into(), now_ms: now_ms() }).await?;
    let kept = cluster.find_volume(volume).await?.map(|it| it.name);
    let stay =
        kept.iter().map(|it| format!(" It stays as {it} until its clones and readers are gone."));
    let stay: String = stay.collect();
    let text = format!(
        "Deleted volume {name}.{stay}\nNext: 'torusctl volume undelete {name}' brings it back.\n"
    );
    Ok(Report::new(text, json!({ "deleted": name, "kept_as": kept })))
}

/// The volumes that can be brought back, under the names that they had, in the order of their deletion.
pub(super) async fn deleted(cluster: &Cluster) -> Result<Vec<Volume>, Failure> {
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
pub(super) fn deleted_ms(volume: &Volume) -> Option<u64> {
    volume.trashed.map(|it| it.at_ms).or(volume.retired.as_ref().map(|it| it.at_ms))
}

pub(super) async fn undelete(
    cluster: &Cluster,
    names: &[String],
    to: Option<&str>,
    id: Option<u64>,
) -> Result<Report, Failure> {
    to.map_or_else(|| check_names(names), checks::volume_name)?;
    let mut deleted = deleted(cluster).await?;
    deleted.retain(|volume| id.is_none_or(|id| id == volume.id.get()));
    let chosen = last_deleted(&deleted, names).map_err(missing)?;
    if to.is_some() && chosen.len() > 1 {
        return Err(Failure::usage(format!("--as needs one volume, not {}", chosen.len())));
    }
    each(names, &chosen, async |volume| bring_back(cluster, volume, to).await).await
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

async fn bring_back(
    cluster: &Cluster,
    found: &Volume,
    to: Option<&str>,
) -> Result<Report, Failure> {
    let (volume, name) = (found.id, &found.name);
    let to = to.unwrap_or(name);
    match cluster.attempt(Command::UndeleteVolume { volume, name: to.to_owned() }).await? {
        Ok(_) => Ok(Report::new(
            format!("Volume {to} is back.\n"),
            json!({ "undeleted": name, "name": to }),
        )),
        Err(taken @ Refusal::VolumeExists { .. }) => {
            Err(Failure::from(taken).with_hint("choose another name with --as"))
        }
        Err(refusal) => Err(refused(&refusal)),
    }
}

pub(super) async fn purge(cluster: &Cluster, names: &[String]) -> Result<Report, Failure> {
    let job = async |Volume { id, name, .. }: &Volume| {
        cluster.execute(Command::PurgeVolume(*id)).await?;
        let text = format!("Purged volume {name}. Its space is freed in the background.\n");
        Ok(Report::new(text, json!({ "purged": name })))
    };
    let (trash, retired): (Vec<_>, Vec<_>) =
        deleted(cluster).await?.into_iter().partition(|it| it.trashed.is_some());
    let chosen =
        choose(&trash, names).map_err(|name| match retired.iter().find(|it| means(name, it)) {
            Some(Volume { name, id, .. }) => Failure::new(
                Code::HasDependents,
                format!("volume {name} stays until its clones and readers are gone"),
            )
            .with_hint(format!("see 'torusctl volume info id:{id}'")),
            None => missing(name),
        })?;
    each(names, &chosen, job).await
}

fn missing(name: &str) -> Failure {
    Failure::new(Code::NotFound, format!("there is no such deleted volume {}", shown(name)))
        .with_hint("see 'torusctl volume list --deleted'")
}

#[cfg(test)]
mod tests {
    use torus_client::fixtures::volume;

    use super::*;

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
