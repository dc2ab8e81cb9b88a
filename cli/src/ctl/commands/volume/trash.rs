//! `torusctl volume delete`, `undelete` and `purge`.

use std::collections::BTreeSet;

use torus_client::cluster::Cluster;
use torus_client::records::volumes::VolumeResult;
use torus_client::volumes::deletion::{self, Deleted};
use torus_client::volumes::operations;
use torus_client::volumes::selection::check_names;
use torus_client::{Failure, checks};
use torus_metadata::Volume;

use crate::ctl::batch::Batch;
use crate::ctl::repeat::IfExists;
use crate::report::Report;

pub(super) async fn delete(
    cluster: &Cluster,
    volume: &Volume,
    force: bool,
    now: bool,
) -> Result<Report, Failure> {
    let name = &volume.name;
    let report = |outlook| {
        Report::new(
            format!("Deleted volume {name}. {outlook}\n"),
            VolumeResult::Deleted { deleted: name },
        )
    };
    Ok(match deletion::delete(cluster, volume, force, now).await? {
        Deleted::InTrash => report("It is kept for a week, or until its space is needed.")
            .with_next_step(undo(name)),
        Deleted::ForGood => report("Its space is freed in the background."),
        Deleted::WithoutTrash => report(
            "Its space is freed in the background. There is no undo until all hosts are upgraded.",
        ),
    })
}

fn undo(name: &str) -> String {
    format!("'torusctl volume undelete {name}' brings it back.")
}

pub(super) async fn retire(cluster: &Cluster, volume: &Volume) -> Result<Report, Failure> {
    deletion::retire(cluster, volume, BTreeSet::new()).await?;
    let name = &volume.name;
    let kept = cluster.find_volume(volume.id).await?.map(|it| it.name);
    let stay =
        kept.iter().map(|it| format!(" It stays as {it} until its clones and readers are gone."));
    let stay: String = stay.collect();
    let text = format!("Deleted volume {name}.{stay}\n");
    Ok(Report::new(text, VolumeResult::Retired { deleted: name, kept_as: kept })
        .with_next_step(undo(name)))
}

pub(super) async fn undelete(
    cluster: &Cluster,
    names: &[String],
    to: Option<&str>,
    id: Option<u64>,
    batch: &Batch,
) -> Result<Report, Failure> {
    to.map_or_else(|| check_names(names), checks::volume_name)?;
    let chosen = batch.labelled(deletion::find_deleted(cluster, names, id).await?)?;
    if to.is_some() && chosen.len() > 1 {
        return Err(Failure::usage(format!("--as needs one volume, not {}", chosen.len())));
    }
    let job = async |volume: &Volume| {
        let to = to.unwrap_or(&volume.name);
        let undeleted = operations::undelete(cluster, volume, to).await?;
        Ok(Report::new(
            format!("Volume {to} is back.\n"),
            VolumeResult::Undeleted { undeleted: &volume.name, name: to },
        )
        .with_warnings(undeleted.warnings))
    };
    batch.each("undelete", names, &chosen, job).await
}

pub(super) async fn purge(
    cluster: &Cluster,
    names: &[String],
    batch: &Batch,
    missing: IfExists,
) -> Result<Report, Failure> {
    let job = async |volume: &Volume| {
        deletion::purge(cluster, volume).await?;
        let text =
            format!("Purged volume {}. Its space is freed in the background.\n", volume.name);
        Ok(Report::new(text, VolumeResult::Purged { purged: &volume.name }))
    };
    let deleted = deletion::deleted(cluster).await?;
    let find = async |names: &[String]| deletion::choose_in_trash(&deleted, names);
    let chosen = batch.labelled(find(&missing.narrow(names, find).await?).await?)?;
    batch.each("purge", names, &chosen, job).await
}
