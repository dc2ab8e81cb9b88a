//! `torusctl volume delete`, `undelete` and `purge`.

use serde_json::json;
use torus_metadata::{Command, Queries, Refusal, Volume};

use crate::clock::now_ms;
use crate::ctl::advice::refused;
use crate::ctl::checks;
use crate::ctl::cluster::Cluster;
use crate::ctl::deletion::close_log;
use crate::ctl::report::Report;
use crate::ctl::several::{choose, each};
use crate::ctl::volumes::{self, check_deleted, check_unprotected, is_leftover};
use crate::failure::Failure;
use crate::name::shown;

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

pub(super) async fn undelete(
    cluster: &Cluster,
    name: &str,
    to: Option<&str>,
    id: Option<u64>,
) -> Result<Report, Failure> {
    let to = to.unwrap_or(name);
    checks::volume_name(to)?;
    let all = cluster.query(Queries::volumes).await?;
    let is_meant =
        |volume: &Volume, had: &str| had == name && id.is_none_or(|id| id == volume.id.get());
    let trashed = all.trash().rfind(|it| is_meant(it, &it.name));
    let trashed = trashed.map(|it| (it.trashed.as_ref().map_or(0, |it| it.at_ms), it.id));
    let retired = all.volumes.values().filter_map(|volume| {
        let retired = volume.retired.as_ref().filter(|it| is_meant(volume, &it.name))?;
        Some((retired.at_ms, volume.id))
    });
    let (_, volume) = retired.chain(trashed).max().ok_or_else(|| missing(name))?;
    match cluster.attempt(Command::UndeleteVolume { volume, name: to.to_owned() }).await? {
        Ok(_) => Ok(Report::new(
            format!("Volume {to} is back.\n"),
            json!({ "undeleted": name, "name": to }),
        )),
        Err(taken @ Refusal::VolumeExists { .. }) => {
            Err(Failure::failed(format!("{taken}; choose another name with --as")))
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
    each(names, &choose(&cluster.trash().await?, names).map_err(missing)?, job).await
}

fn missing(name: &str) -> Failure {
    Failure::failed(format!(
        "there is no such deleted volume {}; see 'torusctl volume list --deleted'",
        shown(name)
    ))
}
