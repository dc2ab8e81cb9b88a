//! Reads, clones and deletes snapshots while their volume is written, and checks their content. A
//! clone is a volume with its own history.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use torus_metadata::Command;
use torus_simulation::Chance;
use torus_volume::OpenError;

use super::chain;
use super::cluster::{Client, Cluster, Tracked};
use super::compaction;
use super::oracle::History;
use super::upkeep;
use super::workload::{Failure, User, read_whole};

/// The most volumes of a run, including clones.
const VOLUMES_MAX: usize = 4;
/// Time limit for reading a snapshot without faults.
const READ_LIMIT: Duration = Duration::from_secs(120);

/// Uses a volume and its snapshots until it is dropped.
pub(crate) fn use_with_snapshots(cluster: Arc<Cluster>, volume: Tracked) -> BoxFuture<'static, ()> {
    // Boxed because clones call this function recursively.
    Box::pin(use_until_dropped(cluster, volume))
}

async fn use_until_dropped(cluster: Arc<Cluster>, volume: Tracked) {
    let seed = cluster.context.seed;
    let user = User {
        cluster: Arc::clone(&cluster),
        volume: volume.clone(),
        chance: Arc::new(Chance::new(seed, &format!("user of {}", volume.name))),
    };
    let _user = AbortOnDropHandle::new(tokio::spawn(user.run()));
    let _upkeep = cluster.context.swarm.upkeep.then(|| {
        let upkeep = upkeep::maintain(Arc::clone(&cluster), volume.clone());
        AbortOnDropHandle::new(tokio::spawn(upkeep))
    });
    let _peer = AbortOnDropHandle::new(tokio::spawn(compaction::look_after(
        Arc::clone(&cluster),
        volume.clone(),
    )));
    let chance = Chance::new(seed, &format!("snapshots of {}", volume.name));
    let mut clones = Vec::new();
    loop {
        sleep(chance.millis(300..4000)).await;
        if chance.happens(150_000) && cluster.context.swarm.renames {
            rename(&cluster, &volume).await;
        }
        let known = volume.history.snapshots().len();
        if known == 0 {
            continue;
        }
        let which = usize::try_from(chance.within(0..known as u64)).unwrap_or(0);
        match chance.within(0..10) {
            0..6 => {
                let read = read(&cluster, &volume, which);
                // A client that cannot reach the peers waits forever.
                let found = timeout(chance.millis(1000..40_000), read).await;
                if let Ok(Err(Failed::Wrong(what))) = found {
                    cluster.context.trace.violation(format!("{}: {what}", volume.name));
                }
            }
            6..9 => delete(&cluster, &volume, which).await,
            _ => clones.extend(clone(&cluster, &volume, which).await),
        }
    }
}

/// Renames a volume, whether or not it is in use.
async fn rename(cluster: &Arc<Cluster>, volume: &Tracked) {
    let Some(present) = cluster.present(volume).await else { return };
    // The new name is unique, and the first name can be used when the volume is created again.
    let to = format!("{}-{}", volume.name, cluster.context.trace.now_ms());
    let client = cluster.client(volume.host);
    if client.execute(Command::RenameVolume { name: present.name, to }).await.is_ok() {
        cluster.context.trace.sometimes("a volume was renamed");
    }
}

/// Why reading a snapshot failed.
enum Failed {
    /// The content is wrong.
    Wrong(String),
    Unread(String),
}

/// Reads a snapshot and checks its content.
async fn read(cluster: &Arc<Cluster>, volume: &Tracked, which: usize) -> Result<(), Failed> {
    let Some(snapshot) = volume.history.snapshots().get(which).cloned() else { return Ok(()) };
    let client = cluster.client(volume.host + 1);
    let Some(present) = cluster.present(volume).await else { return Ok(()) };
    let opened = client.open_snapshot(&present.name, &snapshot.name).await;
    let reader = opened.map_err(|error| match error {
        OpenError::NoSuchSnapshot { .. } if volume.history.has(&snapshot) => {
            Failed::Wrong(chain(&error))
        }
        error => Failed::Unread(chain(&error)),
    })?;
    let found = match read_whole(&reader, volume.history.sectors()).await {
        Ok(found) => found,
        Err(Failure::Wrong(what)) => {
            return Err(Failed::Wrong(format!("snapshot {:?}: {what}", snapshot.name)));
        }
        Err(Failure::Error(error)) => return Err(Failed::Unread(chain(&error))),
    };
    snapshot.check(found).map_err(Failed::Wrong)?;
    cluster.context.trace.sometimes("a snapshot was read");
    Ok(())
}

/// Reads and checks all snapshots, which must be readable now.
pub(crate) async fn check_all(cluster: &Arc<Cluster>, volume: &Tracked) -> Result<(), String> {
    let count = volume.history.snapshots().len();
    for which in 0..count {
        let name = &volume.name;
        match timeout(READ_LIMIT, read(cluster, volume, which)).await {
            Ok(Ok(())) => {}
            Ok(Err(Failed::Wrong(what) | Failed::Unread(what))) => {
                return Err(format!("{name}: a snapshot: {what}"));
            }
            Err(_) => return Err(format!("{name}: a snapshot does not read")),
        }
    }
    Ok(())
}

/// The IDs of a volume and one of its snapshots.
async fn ids(
    cluster: &Cluster,
    volume: &Tracked,
    snapshot: &str,
) -> Option<(torus_blockstore::VolumeId, torus_metadata::SnapshotId)> {
    let volume = cluster.present(volume).await?;
    let snapshot = volume.snapshots.iter().find(|it| it.name == snapshot)?;
    Some((volume.id, snapshot.id))
}

/// Deletes a snapshot. It may fail, but is not expected to exist any more.
pub(crate) async fn delete(cluster: &Arc<Cluster>, volume: &Tracked, which: usize) {
    // From now on no check may expect it to exist.
    let snapshot = volume.history.snapshots().remove(which);
    let Some((id, snapshot_id)) = ids(cluster, volume, &snapshot.name).await else {
        if volume.history.may_be_gone() {
            return;
        }
        let what = format!("{}: snapshot {:?} is gone", volume.name, snapshot.name);
        return cluster.context.trace.violation(what);
    };
    let client = cluster.client(volume.host);
    let command = Command::DeleteSnapshot { volume: id, snapshot: snapshot_id, force: false };
    if client.execute(command).await.is_ok() {
        cluster.context.trace.sometimes("a snapshot was deleted");
    }
}

/// Clones a snapshot whose content is known, and starts to use the clone.
async fn clone(
    cluster: &Arc<Cluster>,
    volume: &Tracked,
    which: usize,
) -> Option<AbortOnDropHandle<()>> {
    let number = cluster.tracked().len();
    if number >= VOLUMES_MAX {
        return None;
    }
    let (snapshot, content) = {
        let snapshots = volume.history.snapshots();
        let snapshot = snapshots.get(which)?;
        (snapshot.name.clone(), snapshot.content()?)
    };
    let (id, snapshot) = ids(cluster, volume, &snapshot).await?;
    let name = format!("clone-{number}-{}", cluster.context.trace.now_ms());
    let client: Client = cluster.client(volume.host);
    let command = Command::CloneVolume { volume: id, snapshot, name: name.clone() };
    client.execute(command).await.ok()?;
    cluster.context.trace.sometimes("a snapshot was cloned");
    let tracked = cluster.track(name, History::of_clone(content)).await?;
    Some(AbortOnDropHandle::new(tokio::spawn(use_with_snapshots(Arc::clone(cluster), tracked))))
}
