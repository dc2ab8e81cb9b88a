//! `torusctl mirror`.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use torus_backup::{Mirror, Order, Role, Row};
use torus_client::clock::{span, utc};
use torus_client::cluster::Cluster;
use torus_client::status::backups::BackupStatus;
use torus_client::volumes::selection;
use torus_client::{Code, Failure};

use crate::ctl::arguments::MirrorCommand;
use crate::ctl::progress::Progress;
use crate::ctl::tables;
use crate::report::{Report, cell, table};

pub(super) async fn run(cluster: &Cluster, command: &MirrorCommand) -> Result<Report, Failure> {
    let (name, text) = match command {
        MirrorCommand::List { names } => return list(cluster, names).await,
        MirrorCommand::Add { names, to, every, name } => {
            let (store, volumes) =
                (cluster.store_name(to.as_ref()).await?, selection::volumes(cluster, names).await?);
            let first = volumes
                .iter()
                .filter(|it| selection::means(&names[0], it))
                .map(|it| &it.name)
                .min();
            let name = name.as_ref().or(first).unwrap_or(&names[0]).clone();
            let (volumes, every_ms) = (
                volumes.iter().rev().map(|it| it.id).collect(),
                every.as_millis().try_into().unwrap_or(u64::MAX),
            );
            cluster
                .order(Order::AddMirror { name: name.clone(), store, volumes, every_ms })
                .await?;
            let text = format!(
                "Added mirror {name}. On the second cluster, add the same store and run 'torusctl mirror follow {name}'.\n"
            );
            (name, text)
        }
        MirrorCommand::Follow { mirror, from } => {
            cluster
                .order(Order::FollowMirror {
                    name: mirror.clone(),
                    store: cluster.store_name(from.as_ref()).await?,
                })
                .await?;
            let text = format!("This cluster is the standby of mirror {mirror}.\n");
            let report = Report::new(text, json!({ "name": mirror }));
            return Ok(report.with_next_step("'torusctl mirror list' shows how old its copy is."));
        }
        MirrorCommand::Demote { mirror, discard } => {
            (mirror.clone(), demote(cluster, mirror, *discard).await?)
        }
        MirrorCommand::Promote { mirror, force } => {
            cluster.order(Order::Promote { name: mirror.clone(), force: *force }).await?;
            let mut text = format!(
                "This cluster is the primary of mirror {mirror}. Its volumes can be used.\n"
            );
            if let Some(point) = find(cluster, mirror).await?.common.filter(|_| *force) {
                text += &format!(
                    "What the other side has written since {} is not here.\n",
                    utc(point.at_ms)
                );
            }
            (mirror.clone(), text)
        }
        MirrorCommand::Remove { names } => {
            let mirror = mirror_name(cluster, names).await?;
            let warnings = cluster.order(Order::RemoveMirror(mirror.clone())).await?.warnings;
            let text = format!(
                "Removed mirror {mirror} here. Its volumes can be written. Remove it on the other cluster too.\n"
            );
            (mirror, warnings.iter().fold(text, |text, warning| text + warning + "\n"))
        }
    };
    Ok(Report::new(text, json!({ "name": name })))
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

async fn demote(cluster: &Cluster, name: &str, discard: bool) -> Result<String, Failure> {
    cluster.order(Order::Demote { name: name.to_owned(), discard }).await?;
    let has_arrived =
        |it: Mirror| !matches!(&it.role, Role::Demoted(last) if it.common.as_ref() != Some(last));
    cluster
        .await_job(&Mirror::job_key(name), &Progress::idle(), async |_| {
            find(cluster, name).await.map(has_arrived)
        })
        .await?;
    match find(cluster, name).await?.role {
        Role::Demoted(_) => Ok(format!(
            "The other cluster has all writes. Run 'torusctl mirror promote {name}' there.\n"
        )),
        Role::Standby => Ok(format!("This cluster is the standby of mirror {name}.\n")),
        Role::Primary | Role::Superseded => {
            Err(Failure::new(Code::Conflict, "a side was promoted by force meanwhile")
                .with_hint("see 'torusctl status'"))
        }
    }
}

async fn list(cluster: &Cluster, names: &[String]) -> Result<Report, Failure> {
    let mut mirrors = cluster.tables().await?.all::<Mirror>().await?;
    let volumes = cluster.volumes().await?;
    let is_meant = |name: &str, mirror: &Row<Mirror>| {
        let mut own = volumes.iter().filter(|volume| mirror.value.volumes.contains(&volume.id));
        selection::matches(name, &mirror.key) || own.any(|volume| selection::means(name, volume))
    };
    mirrors.retain(|mirror| names.is_empty() || names.iter().any(|name| is_meant(name, mirror)));
    let copies = BackupStatus::read(cluster, &volumes).await?;
    let time = |it: &Mirror| it.common.as_ref().map(|point| point.at_ms);
    let row = |Row { key, value: it, .. }: &Row<Mirror>| {
        let (role, volumes) = (it.role.name().to_owned(), copies.names(&it.volumes).join(", "));
        vec![
            key.clone(),
            role,
            it.store.clone(),
            span(it.every_ms),
            cell(time(it).map(utc), "none yet"),
            tables::backups::age(&copies, time(it)),
            volumes,
        ]
    };
    let record = |Row { key, value: it, .. }: &Row<Mirror>| {
        json!({
            "name": key,
            "role": it.role.name(),
            "store": it.store,
            "volumes": copies.names(&it.volumes),
            "every_ms": it.every_ms,
            "copy_ms": time(it),
            "snapshot": it.common.as_ref().map(|point| Mirror::prefix(key) + &point.name),
        })
    };
    let text = match mirrors.is_empty() {
        true if !names.is_empty() => "No mirror matches.\n".to_owned(),
        true => "There are no mirrors; see 'torusctl mirror --help'.\n".to_owned(),
        false => table(
            &["NAME", "ROLE", "STORE", "EVERY", "COPY OF", "AGE", "VOLUMES"],
            mirrors.iter().map(row),
        ),
    };
    Ok(Report::new(text, json!({ "mirrors": mirrors.iter().map(record).collect::<Value>() })))
}
