//! `torusctl volume delete`, `undelete` and `purge`.

use std::slice;

use serde_json::json;
use torus_metadata::{Command, Refusal, Volume};

use crate::clock::now_ms;
use crate::ctl::advice::refused;
use crate::ctl::checks;
use crate::ctl::cluster::Cluster;
use crate::ctl::report::Report;
use crate::ctl::several::{choose, each};
use crate::ctl::volumes::{self, check_deleted, check_unprotected, is_leftover, recover_left};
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
        if !found.windows.is_empty() && found.key.is_none() {
            // An open log cannot move to other peers. If it stays open, the command that moves blocks says so.
            let _ = recover_left(cluster, slice::from_ref(found)).await;
        }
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

pub(super) async fn undelete(
    cluster: &Cluster,
    name: &str,
    to: Option<&str>,
    id: Option<u64>,
) -> Result<Report, Failure> {
    let to = to.unwrap_or(name);
    checks::volume_name(to)?;
    let is_meant = |it: &Volume| it.name == name && id.is_none_or(|id| id == it.id.get());
    let volume =
        cluster.trash().await?.into_iter().rfind(is_meant).ok_or_else(|| missing(name))?.id;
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
