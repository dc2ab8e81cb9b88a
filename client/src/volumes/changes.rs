//! Changes a volume: its name, size, settings and key, its tie to a parent, and who has it open.

use std::path::Path;
use std::slice;
use std::time::Duration;

use torus_metadata::{Command, Queries, Task, Volume, VolumeSetting};
use torus_volume::{PAGE, change_secret};

use super::opening::recover_left;
use super::settings::row_of;
use super::writers::perform;
use crate::cluster::Cluster;
use crate::observer::Observer;
use crate::{Code, Failure, checks, volume_key};

/// Renames the volume with this name or ID. Returns its former name.
pub async fn rename(cluster: &Cluster, volume: &str, to: &str) -> Result<String, Failure> {
    checks::volume_name(to)?;
    let name = cluster.volume_name(volume).await?;
    cluster.execute(Command::RenameVolume { name: name.clone(), to: to.to_owned() }).await?;
    Ok(name)
}

/// Returns the volume with its new settings.
pub async fn change_settings(
    cluster: &Cluster,
    volume: &Volume,
    settings: Vec<VolumeSetting>,
) -> Result<Volume, Failure> {
    let settings = needed(cluster, settings).await?;
    if settings.is_empty() {
        return Ok(volume.clone());
    }
    cluster.execute_for_volume(Command::ChangeVolume { volume: volume.id, settings }).await
}

/// Leaves out what only turns off a feature that the cluster does not have yet. It would refuse that.
pub(super) async fn needed(
    cluster: &Cluster,
    mut settings: Vec<VolumeSetting>,
) -> Result<Vec<VolumeSetting>, Failure> {
    let is_off = |it: &VolumeSetting| row_of(it).off.as_ref() == Some(it);
    if settings.iter().any(is_off) {
        let level = cluster.query(Queries::level).await?;
        settings.retain(|it| !is_off(it) || it.level() <= level);
    }
    Ok(settings)
}

/// `discard` allows deleting data beyond the new size. `limit` is how long to wait for a program that has the volume open.
pub async fn resize(
    cluster: &Cluster,
    volume: &Volume,
    size: u64,
    discard: bool,
    limit: Duration,
    observer: &dyn Observer,
) -> Result<(), Failure> {
    if size == volume.size {
        return Ok(());
    }
    // Writers look for data, and discard it, by whole pages.
    if size < volume.size && !size.is_multiple_of(PAGE.into()) {
        return Err(Failure::usage("a volume can shrink only to a multiple of 4 KiB"));
    }
    perform(
        cluster,
        slice::from_ref(&volume.name),
        &Task::Resize { size, discard },
        limit,
        &observer.stop()?,
    )
    .await
}

/// Copies the data that a clone shares with its parent. Returns whether there was any.
pub async fn flatten(
    cluster: &Cluster,
    volume: &Volume,
    observer: &dyn Observer,
) -> Result<bool, Failure> {
    let name = &volume.name;
    if !volume.parent.is_some_and(|parent| parent.needed_by_head) {
        return Ok(false);
    }
    // The writer would wait for an intact copy of each block.
    let has_remains = volume.census().is_some_and(|census| !census.remains.is_empty());
    if has_remains || volume.loss().is_some_and(|loss| loss.of_head().is_some()) {
        return Err(Failure::new(Code::Conflict, format!("volume {name} has damaged blocks"))
            .with_hint(format!(
                "run 'torusctl volume repair {name}', and overwrite what is left"
            )));
    }
    observer.step(format!("flattening {name}"));
    // Copying takes as long as it takes.
    perform(cluster, slice::from_ref(name), &Task::Flatten, Duration::MAX, &observer.stop()?)
        .await?;
    Ok(true)
}

/// Protects an encrypted volume with the key in a file, or with one that the user types.
pub async fn change_key(
    cluster: &Cluster,
    volume: &Volume,
    file: Option<&Path>,
) -> Result<(), Failure> {
    let name = &volume.name;
    let Some(former) = &volume.key else {
        return Err(Failure::new(Code::WrongState, format!("volume {name} is not encrypted"))
            .with_hint("only new volumes can be encrypted, with --encrypt"));
    };
    // Before the user is asked for the new one.
    let (secret, _) = volume_key::open(name, former)?;
    let key = change_secret(former, &secret, &volume_key::replacement(name, file)?)?;
    cluster
        .execute(Command::ChangeVolumeKey { volume: volume.id, former: former.salt, key })
        .await
        .map(drop)
}

/// What [`evict`] has achieved.
#[derive(Debug)]
pub enum Evicted {
    /// No program had the volume open.
    Nobody,
    /// The former writer can write no more.
    Fenced,
    /// It has lost its lock, but the peers accept its writes until the volume is opened again.
    NotFenced(Failure),
}

/// Takes a volume from the program that has it open.
pub async fn evict(cluster: &Cluster, volume: &Volume) -> Result<Evicted, Failure> {
    // A writer that is cut off has no lock, but would take it again.
    if volume.user().is_none() && volume.windows.is_empty() {
        return Ok(Evicted::Nobody);
    }
    cluster.execute(Command::EvictWriter { volume: volume.id, epoch: volume.epoch }).await?;
    // A writer that does not reach the metadata learns it from the peers, which a recovery fences.
    let recovered = recover_left(cluster, slice::from_ref(volume)).await;
    Ok(recovered.map_or_else(Evicted::NotFenced, |()| Evicted::Fenced))
}

/// Ends the report that the volume has lost its client. Returns whether there was one.
pub async fn forget_client(cluster: &Cluster, volume: &Volume) -> Result<bool, Failure> {
    if volume.lost_client.is_some() {
        cluster.execute(Command::ForgetClient(volume.id)).await?;
    }
    Ok(volume.lost_client.is_some())
}
