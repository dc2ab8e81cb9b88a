//! Finds, takes, protects, restores and deletes snapshots.

use std::slice;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use torus_metadata::{Command, Queries, Refusal, Response, Snapshot, SnapshotOwner, Task, Volume};
use torus_volume::OpenError;
use torus_volume::{Services, SnapshotUsage, is_slow_to_count, recorded_usage, snapshot_usage};

use super::history;
use super::lineage::steps_to_release;
use super::opening::{self, abandon, cannot_open, interrupted, maintain};
use super::warning::Warned;
use super::writers::{perform, perform_on};
use crate::advice::refused;
use crate::clock::{Second, moment, now_ms};
use crate::cluster::Cluster;
use crate::connection::Connection;
use crate::name::{SnapshotName, repeated, shown};
use crate::observer::Observer;
use crate::{Code, Failure, checks};

/// How long the program that has a volume in use may take for the snapshot of a clone.
const WRITER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait until space is reclaimed.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);

/// The snapshot with this name, and its volume.
pub async fn find(cluster: &Cluster, name: &SnapshotName) -> Result<(Volume, Snapshot), Failure> {
    let volume = cluster.volume(&name.volume).await?;
    let snapshot = find_in(&volume, name)?.clone();
    Ok((volume, snapshot))
}

pub(super) fn find_in<'a>(
    volume: &'a Volume,
    name: &SnapshotName,
) -> Result<&'a Snapshot, Failure> {
    let mut all = volume.listed_snapshots().chain(&volume.snapshots);
    all.find(|it| it.name == name.snapshot).ok_or_else(|| no_snapshot(name))
}

/// The second that a name stands for, if no snapshot has it. Fails unless the history covers that.
pub fn second_of(volume: &Volume, name: &SnapshotName) -> Result<Warned<Second>, Failure> {
    let second = history::second_named(volume, &name.snapshot).ok_or_else(|| no_snapshot(name))?;
    Ok(Warned::new(second, history::check(slice::from_ref(volume), second)?.warnings))
}

pub(super) fn no_snapshot(name: &SnapshotName) -> Failure {
    let volume = &name.volume;
    // No snapshot has a colon in its name.
    let hint = match (name.snapshot.contains(':'), name.snapshot.parse::<Second>()) {
        (true, Err(why)) => why,
        (true, Ok(_)) => {
            "a volume with a history can be exported, cloned or rewound as of a time".to_owned()
        }
        (false, _) if moment(&name.snapshot).is_ok() => format!(
            "choose one from 'torusctl snapshot list {volume}'; with a history, add a time of day, \
             as in '{name} 23:50'"
        ),
        (false, _) => format!("'torusctl snapshot list {volume}' lists the snapshots"),
    };
    Failure::new(Code::NotFound, format!("there is no snapshot {name}")).with_hint(hint)
}

/// Takes snapshots of the same moment, which all have the same name. `limit` is how long to wait for the programs that
/// have the volumes open.
pub async fn create(
    cluster: &Cluster,
    names: &[SnapshotName],
    limit: Duration,
    observer: &dyn Observer,
) -> Result<(), Failure> {
    let task = Task::Snapshot { name: check(names)?.to_owned(), created_ms: unique_ms() };
    perform_on(cluster, volumes_for(cluster, names).await?, &task, limit, &observer.stop()?).await
}

/// Keeps a second of the volumes' histories for good, as snapshots with one name.
pub async fn create_as_of(
    cluster: &Cluster,
    names: &[SnapshotName],
    second: Second,
    observer: &dyn Observer,
) -> Result<Warned<()>, Failure> {
    let name = check(names)?;
    history::keep(cluster, &volumes_for(cluster, names).await?, (name, second), observer).await
}

/// The volumes of new snapshots. Their names are checked before anything is opened.
async fn volumes_for(cluster: &Cluster, names: &[SnapshotName]) -> Result<Vec<Volume>, Failure> {
    let mut volumes = Vec::new();
    for name in names {
        let volume = cluster.volume(&name.volume).await?;
        if volume.listed_snapshots().any(|taken| taken.name == name.snapshot) {
            let (volume, snapshot) = (name.volume.clone(), name.snapshot.clone());
            return Err(refused(&Refusal::SnapshotExists { volume, snapshot }));
        }
        volumes.push(volume);
    }
    Ok(volumes)
}

/// The time, but never the same twice in this process. A command that fails knows its own snapshots by it, and deletes them.
fn unique_ms() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let now = now_ms();
    // Far ahead, it is from a clock that has been corrected.
    let choose = |next| if (now..now + 1000).contains(&next) { next } else { now };
    NEXT.try_update(Ordering::Relaxed, Ordering::Relaxed, |next| Some(choose(next) + 1))
        .map_or(now, choose)
}

/// Like [`create`], for a name that a program has chosen.
pub async fn take(
    cluster: &Cluster,
    volumes: &[String],
    name: &str,
    created_ms: u64,
    limit: Duration,
    observer: &dyn Observer,
) -> Result<(), Failure> {
    let task = Task::Snapshot { name: name.to_owned(), created_ms };
    perform(cluster, volumes, &task, limit, &observer.stop()?).await
}

/// Takes a snapshot for a command's own use. Returns its name, which begins with `prefix`.
pub(super) async fn take_own(
    cluster: &Cluster,
    volume: &Volume,
    prefix: &str,
    observer: &dyn Observer,
) -> Result<SnapshotName, Failure> {
    let (created_ms, volume) = (unique_ms(), volume.name.clone());
    let snapshot = format!("{prefix}{created_ms}-{}", std::process::id());
    take(cluster, slice::from_ref(&volume), &snapshot, created_ms, WRITER_TIMEOUT, observer)
        .await?;
    Ok(SnapshotName { volume, snapshot })
}

/// Checks the names; returns the name that all the snapshots get.
fn check(names: &[SnapshotName]) -> Result<&str, Failure> {
    let first = names.first().ok_or_else(|| Failure::usage("name a snapshot: VOLUME@SNAPSHOT"))?;
    if let Some(other) = names.iter().find(|name| name.snapshot != first.snapshot) {
        return Err(Failure::usage(format!(
            "snapshots that are taken together have one name, not {} and {}",
            shown(&first.snapshot),
            shown(&other.snapshot)
        )));
    }
    if let Some(twice) = repeated(names.iter().map(|name| &name.volume)) {
        return Err(Failure::usage(format!("volume {twice} is named twice")));
    }
    checks::snapshot_name(&first.snapshot).map(|()| &*first.snapshot)
}

pub async fn protect(
    cluster: &Cluster,
    volume: &Volume,
    snapshot: &Snapshot,
    is_protected: bool,
) -> Result<(), Failure> {
    if !is_protected {
        check_unmirrored(volume, snapshot)?;
    }
    let (volume, snapshot) = (volume.id, snapshot.id);
    cluster.execute(Command::ProtectSnapshot { volume, snapshot, is_protected }).await.map(drop)
}

/// Gives a volume the content of its snapshot. Fails if the volume is open.
pub async fn restore(
    cluster: &Cluster,
    connection: &Connection,
    name: &SnapshotName,
    observer: &dyn Observer,
) -> Result<(), Failure> {
    let volume = cluster.volume(&name.volume).await?;
    if let Some(second) = history::second_named(&volume, &name.snapshot) {
        if volume.history.is_none() {
            let why = format!(
                "{name} is a second of a history, so only a volume with a history can go back to it"
            );
            let hint = format!(
                "run 'torusctl volume set {} --history 1h' first, or clone the snapshot",
                volume.name
            );
            return Err(Failure::new(Code::WrongState, why).with_hint(hint));
        }
        let ordered = history::rewind_or_shrink(cluster, &[volume], second, true, observer).await?;
        return ordered.value[0].finish(cluster, observer).await.map(drop);
    }
    let stop = observer.stop()?;
    let restoring = stop.run_until_cancelled(opening::restore(connection, name));
    restoring.await.ok_or_else(interrupted)?.map_err(cannot_open)?;
    // Frees the data that was replaced.
    reclaim(cluster, &name.volume).await.map(drop)
}

/// Deletes a snapshot; with `force`, also while it is being read. [`reclaim`] frees the space of one or several.
pub async fn delete(
    cluster: &Cluster,
    volume: &Volume,
    snapshot: &Snapshot,
    force: bool,
) -> Result<(), Failure> {
    check_unprotected(volume, snapshot)?;
    let command = Command::DeleteSnapshot { volume: volume.id, snapshot: snapshot.id, force };
    check_deleted(cluster, cluster.attempt(command).await?).await
}

/// What has become of a snapshot after [`retire`].
#[derive(Debug)]
pub enum Retired {
    /// It stays under this name until its clones and readers are gone.
    KeptAs(String),
    Deleted(Space),
}

/// Deletes a snapshot as soon as no clone and no reader needs it.
pub async fn retire(
    cluster: &Cluster,
    volume: &Volume,
    snapshot: &Snapshot,
) -> Result<Retired, Failure> {
    check_unprotected(volume, snapshot)?;
    let (volume, snapshot) = (volume.id, snapshot.id);
    cluster.execute(Command::RetireSnapshot { volume, snapshot }).await?;
    let Some(volume) = cluster.find_volume(volume).await? else {
        return Ok(Retired::Deleted(Space::InTrash));
    };
    Ok(match volume.snapshots.iter().find(|kept| kept.id == snapshot) {
        Some(kept) => Retired::KeptAs(kept.name.clone()),
        None => Retired::Deleted(reclaim(cluster, &volume.name).await?),
    })
}

/// What has become of the space of deleted snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// They took none of their own.
    NoneUsed,
    Freed,
    /// The writer of the volume frees it within a minute.
    FreedSoon,
    /// The peers free it when they all answer, or the next writer does.
    FreedLater,
    /// Their volume was deleted before, and has gone to the trash now.
    InTrash,
}

/// Reclaims the space that a volume no longer needs: by its writer if it has one, otherwise here.
pub async fn reclaim(cluster: &Cluster, name: &str) -> Result<Space, Failure> {
    let Some(volume) = cluster.query(|meta| meta.volume_by_name(name)).await? else {
        return Ok(Space::InTrash);
    };
    if volume.is_clean {
        return Ok(Space::NoneUsed);
    }
    if volume.lock.is_some() {
        return Ok(Space::FreedSoon);
    }
    let connection = cluster.connect_for_blocks().await?;
    let volume = match maintain(&connection, name).await {
        Ok(volume) => volume,
        Err(OpenError::InUse { .. }) => return Ok(Space::FreedSoon),
        // The snapshot is deleted; only the space has to wait for peers that do not answer.
        Err(_) => return Ok(Space::FreedLater),
    };
    let reclaimed = tokio::time::timeout(RECLAIM_TIMEOUT, volume.reclaim()).await;
    abandon(&volume).await;
    Ok(if matches!(reclaimed, Ok(Ok(true))) { Space::Freed } else { Space::FreedLater })
}

/// The space of the snapshots of a volume. If counting it would take long, this is what a peer has last recorded.
pub async fn snapshot_space(
    services: &Services,
    volume: &Volume,
) -> Result<SnapshotUsage, Failure> {
    const TIMEOUT: Duration = Duration::from_secs(20);
    let block_size = services.pool.block_size();
    if let Some(recorded) = recorded_usage(volume, block_size) {
        return Ok(recorded);
    }
    let late = |_| match is_slow_to_count(volume, block_size) {
        true => {
            Failure::new(Code::Unavailable, "the space of its snapshots has not been counted yet")
                .with_hint("try again in a few minutes")
        }
        false => Failure::new(Code::Unavailable, "disks do not answer")
            .with_hint("see 'torusctl status'"),
    };
    Ok(tokio::time::timeout(TIMEOUT, snapshot_usage(services, volume)).await.map_err(late)??)
}

/// Fails if a snapshot is protected, or a mirror needs it. The metadata checks it too, but does not say which one.
pub(crate) fn check_unprotected(volume: &Volume, snapshot: &Snapshot) -> Result<(), Failure> {
    check_unmirrored(volume, snapshot)?;
    if !snapshot.is_protected {
        return Ok(());
    }
    let name = format!("{}@{}", volume.name, snapshot.name);
    Err(Failure::new(Code::Protected, format!("{name} is protected"))
        .with_hint(format!("an admin can run 'torusctl snapshot unprotect {name}'")))
}

fn check_unmirrored(volume: &Volume, snapshot: &Snapshot) -> Result<(), Failure> {
    let Some(SnapshotOwner::Mirror(mirror)) = &snapshot.owner else { return Ok(()) };
    Err(mirrored(&format!("{}@{}", volume.name, snapshot.name), mirror))
}

pub(super) fn mirrored(what: &str, mirror: &str) -> Failure {
    Failure::new(Code::Protected, format!("{what} belongs to mirror {mirror}")).with_hint(format!(
        "if you no longer need the mirror, run 'torusctl mirror remove {mirror}'"
    ))
}

/// If clones are in the way of a deletion, the error says how to release what they share.
pub(crate) async fn check_deleted(cluster: &Cluster, response: Response) -> Result<(), Failure> {
    match response {
        Ok(_) => Ok(()),
        Err(Refusal::HasClones { volume, snapshot, .. }) => {
            let name = SnapshotName { volume, snapshot };
            let (volume, snapshot) = find(cluster, &name).await?;
            // Users know no points, so all of them count as one.
            let (name, shared) = match snapshot.point() {
                Some(_) => (name.volume, &volume.snapshots[..]),
                None => (name.to_string(), slice::from_ref(&snapshot)),
            };
            let volumes = cluster.family(&volume).await?;
            let steps = shared.iter().flat_map(|it| steps_to_release(&volume, it, &volumes));
            let steps = Vec::from_iter(steps).join(", ");
            Err(Failure::new(Code::HasDependents, format!("clones share the data of {name}"))
                .with_hint(format!("flatten or delete first: {steps}")))
        }
        Err(refusal) => Err(refused(&refusal)),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    #[track_caller]
    fn check_of(names: &[&str], expected: Expect) {
        let names: Vec<SnapshotName> = names.iter().map(|name| name.parse().unwrap()).collect();
        let found = match check(&names) {
            Ok(name) => name.to_owned(),
            Err(failure) => {
                assert!(matches!(failure, Failure::Usage(_)));
                failure.line()
            }
        };
        expected.assert_eq(&found);
    }

    #[test]
    fn snapshots_taken_together_have_one_name() {
        check_of(&["disk@mon"], expect!["mon"]);
        check_of(&["disk@mon", "log@mon"], expect!["mon"]);
        check_of(
            &["disk@mon", "log@tue"],
            expect![[r#"snapshots that are taken together have one name, not "mon" and "tue""#]],
        );
        check_of(&["disk@mon", "disk@mon"], expect![[r#"volume "disk" is named twice"#]]);
        check_of(
            &["disk@a b"],
            expect![[
                r#"snapshot "a b": the snapshot name is not valid: it may only contain A-Z, a-z, 0-9, '.', '_' and '-'"#
            ]],
        );
        check_of(
            &["disk@-mon"],
            expect![[
                r#"snapshot "-mon": the snapshot name is not valid: it must not start with '-' or '.'"#
            ]],
        );
        check_of(&[], expect!["name a snapshot: VOLUME@SNAPSHOT"]);
    }
}
