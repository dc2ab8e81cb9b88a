//! Tasks that only the writer of a volume can do: snapshots, resizing, flattening. If the volume is in
//! use, the program that has it open is asked through the metadata; otherwise the volume is opened here.
//!
//! Volumes that are not in use are opened first, so that nobody can write to them while the writers of the
//! others take their snapshots: all snapshots of one command show the same moment. A volume that was
//! closed properly need not be opened for a snapshot: the metadata checks that its head has not changed.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use torus_metadata::{
    Applied, Command, Error as MetadataError, Outcome, Refusal, Snapshot, Task, Volume as Metadata,
    WriterRequestId,
};
use torus_volume::{Error, OpenError, Volume};

use super::opening::{abandon, end_maintenance, interrupted, maintain};
use crate::advice::refused;
use crate::cluster::Cluster;
use crate::connection::Connection;
use crate::{Code, Failure};

/// Attempts while other programs open or close a volume at the same time.
const RACES: usize = 16;
/// How often to look for the answers of the writers.
const POLL: Duration = Duration::from_millis(50);

/// Performs `task` on these volumes. Snapshots are taken of all of them or of none. `limit` is how long to
/// wait for the programs that have volumes in use.
pub(super) async fn perform(
    cluster: &Cluster,
    names: &[String],
    task: &Task,
    limit: Duration,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    perform_on(cluster, find_all(cluster, names).await?, task, limit, stop).await
}

async fn find_all(cluster: &Cluster, names: &[String]) -> Result<Vec<Metadata>, Failure> {
    join_all(names.iter().map(|name| cluster.volume(name))).await.into_iter().collect()
}

/// Like [`perform`], for volumes that were read just now.
pub(super) async fn perform_on(
    cluster: &Cluster,
    mut volumes: Vec<Metadata>,
    task: &Task,
    limit: Duration,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    let names: Vec<String> = volumes.iter().map(|volume| volume.name.clone()).collect();
    let mut connection = None;
    let mut skips_opening = matches!(task, Task::Snapshot { .. });
    for _ in 0..RACES {
        let (used, free): (Vec<&Metadata>, Vec<_>) =
            volumes.iter().partition(|volume| volume.lock.is_some());
        let (closed, free): (Vec<&Metadata>, Vec<_>) =
            free.into_iter().partition(|volume| skips_opening && volume.closed_head().is_some());
        // Blocks are needed only to open a volume here.
        if connection.is_none() && !free.is_empty() {
            connection = Some(cluster.connect_for_blocks().await?);
        }
        let mut opened = Vec::new();
        let result: Result<(), TaskError> = async {
            if let Some(connection) = &connection {
                let opening = stop.run_until_cancelled(open_all(connection, &free, &mut opened));
                opening.await.ok_or_else(interrupted)??;
            }
            if !used.is_empty() {
                ask_writers(cluster, &used, task, limit, stop).await?;
            }
            for volume in closed {
                // After a refusal, the next attempt opens the volume. Old daemons need that.
                snapshot_closed(cluster, volume, task)
                    .await
                    .inspect_err(|_| skips_opening = false)?;
            }
            let doing = join_all(opened.iter().map(|volume| perform_here(volume, task)));
            let done = stop.run_until_cancelled(doing).await.ok_or_else(interrupted)?;
            done.into_iter().collect()
        }
        .await;
        match result {
            Ok(()) => {
                let closed = join_all(opened.iter().map(end_maintenance)).await;
                return Ok(closed.into_iter().collect::<Result<(), Error>>()?);
            }
            Err(error) => {
                join_all(opened.iter().map(abandon)).await;
                // Only after closing: nothing is in flight any more.
                undo(cluster, &volumes, task).await;
                if let TaskError::Failed(failure) = error {
                    return Err(failure);
                }
                volumes = find_all(cluster, &names).await?;
            }
        }
    }
    Err(Failure::new(
        Code::Conflict,
        format!("other programs keep opening and closing {}", names.join(", ")),
    )
    .with_hint("see 'torusctl volume list'"))
}

/// Why a task was not done.
enum TaskError {
    /// Another program opened or closed a volume at the same time, or took its own back.
    Raced,
    Failed(Failure),
}

impl<E: Into<Failure>> From<E> for TaskError {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

async fn open_all(
    connection: &Connection,
    volumes: &[&Metadata],
    opened: &mut Vec<Volume>,
) -> Result<(), TaskError> {
    for metadata in volumes {
        match maintain(connection, &metadata.name).await {
            Ok(volume) => opened.push(volume),
            Err(OpenError::InUse { .. }) => return Err(TaskError::Raced),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

async fn snapshot_closed(
    cluster: &Cluster,
    volume: &Metadata,
    task: &Task,
) -> Result<(), TaskError> {
    let (Task::Snapshot { name, created_ms }, Some(head)) = (task.clone(), volume.head.clone())
    else {
        return Err(TaskError::Raced);
    };
    match cluster
        .attempt(Command::SnapshotClosed { volume: volume.id, head, name, created_ms })
        .await?
    {
        Ok(_) => Ok(()),
        Err(Refusal::HeadOrder | Refusal::Level { .. }) => Err(TaskError::Raced),
        Err(refusal) => Err(refused(&refusal).into()),
    }
}

async fn perform_here(volume: &Volume, task: &Task) -> Result<(), TaskError> {
    let done = match task {
        Task::Snapshot { name, created_ms } => volume.snapshot(name, *created_ms).await.map(drop),
        Task::Resize { size, discard } => volume.resize(*size, *discard).await,
        Task::Flatten => volume.flatten().await,
    };
    match done {
        // Its client is back, and can be asked.
        Err(Error::TakenOver { .. }) => Err(TaskError::Raced),
        done => Ok(done?),
    }
}

/// Deletes the snapshots of a group that is incomplete.
async fn undo(cluster: &Cluster, volumes: &[Metadata], task: &Task) {
    let Task::Snapshot { name, created_ms } = task else { return };
    let is_ours =
        |snapshot: &&Snapshot| (&snapshot.name, snapshot.created_ms) == (name, *created_ms);
    for volume in volumes {
        let now = cluster.find_volume(volume.id).await.ok().flatten();
        if let Some(snapshot) = now.and_then(|now| now.snapshots.iter().find(is_ours).cloned()) {
            let (volume, snapshot) = (volume.id, snapshot.id);
            let delete = Command::DeleteSnapshot { volume, snapshot, force: true };
            // The original error is reported instead.
            let _ = cluster.attempt(delete).await;
        }
    }
}

/// Asks the writers of these volumes, all at once. After `limit` the request is withdrawn.
async fn ask_writers(
    cluster: &Cluster,
    volumes: &[&Metadata],
    task: &Task,
    limit: Duration,
    stop: &CancellationToken,
) -> Result<(), TaskError> {
    let (group, task) = (volumes.iter().map(|volume| volume.id).collect(), task.clone());
    let owner = |volume: &Metadata| volume.lock.as_ref().map(|lock| lock.owner.clone());
    let ask = match volumes.iter().all(|volume| owner(volume) == owner(volumes[0])) {
        true => Command::AskWriters { volumes: group, task },
        false => Command::AskSeveralWriters { volumes: group, task },
    };
    let request = match cluster.attempt(ask).await? {
        Ok(Applied { outcome: Outcome::Requested(id), .. }) => id,
        Ok(_) => return Err(MetadataError::Protocol { what: "a request to a writer" }.into()),
        Err(Refusal::NoWriter { .. } | Refusal::SeveralWriters) => return Err(TaskError::Raced),
        Err(refusal) => return Err(refused(&refusal).into()),
    };
    let mut replies = vec![Reply::Waiting; volumes.len()];
    let answered = async {
        while replies.iter().all(|reply| matches!(reply, Reply::Waiting | Reply::Done))
            && replies.contains(&Reply::Waiting)
        {
            sleep(POLL).await;
            // The metadata may have no leader for a while.
            let _ = look(cluster, request, volumes, &mut replies).await;
        }
    };
    let _ = timeout(limit, stop.run_until_cancelled(answered)).await;
    if replies.contains(&Reply::Waiting) {
        // A writer that acts after we gave up could not be undone. Earlier answers count.
        cluster.execute(Command::WithdrawRequest { request }).await?;
        look(cluster, request, volumes, &mut replies).await?;
    }
    verdict(volumes, &replies).unwrap_or_else(|| {
        Err(if stop.is_cancelled() { interrupted() } else { silence(volumes, &replies, limit) }
            .into())
    })
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Reply {
    Waiting,
    Done,
    Refused(String),
    /// The writer closed the volume.
    Gone,
}

/// Updates the replies of writers that have not answered yet.
async fn look(
    cluster: &Cluster,
    request: WriterRequestId,
    volumes: &[&Metadata],
    replies: &mut [Reply],
) -> Result<(), Failure> {
    for (volume, reply) in volumes.iter().zip(replies) {
        if *reply == Reply::Waiting {
            let now = cluster.find_volume(volume.id).await?;
            *reply = reply_of(request, volume, now.as_ref());
        }
    }
    Ok(())
}

/// The reply of the writer that had `volume` open when it was asked, according to the volume `now`.
fn reply_of(request: WriterRequestId, volume: &Metadata, now: Option<&Metadata>) -> Reply {
    let Some(now) = now else { return Reply::Refused("it was deleted".to_owned()) };
    let is_there = now.lock.as_ref().is_some_and(|lock| lock.epoch == volume.epoch);
    match now.answers.iter().find(|answer| answer.id == request).map(|answer| &answer.error) {
        None => Reply::Waiting,
        Some(None) => Reply::Done,
        Some(Some(error)) if is_there => Reply::Refused(error.clone()),
        // The metadata answered, because the writer closed the volume.
        Some(Some(_)) => Reply::Gone,
    }
}

/// The result for all volumes; `None` while a writer that did not answer may change it.
fn verdict(volumes: &[&Metadata], replies: &[Reply]) -> Option<Result<(), TaskError>> {
    for (volume, reply) in volumes.iter().zip(replies) {
        if let Reply::Refused(error) = reply {
            let one = volumes.len() == 1;
            let error =
                if one { error.clone() } else { format!("volume {}: {error}", volume.name) };
            return Some(Err(Failure::failed(error).into()));
        }
    }
    if replies.contains(&Reply::Gone) {
        return Some(Err(TaskError::Raced));
    }
    (!replies.contains(&Reply::Waiting)).then_some(Ok(()))
}

fn silence(volumes: &[&Metadata], replies: &[Reply], limit: Duration) -> Failure {
    let silent = volumes.iter().zip(replies).filter(|(_, reply)| **reply == Reply::Waiting);
    let silent: Vec<&Metadata> = silent.map(|(volume, _)| *volume).collect();
    let owner = silent.iter().find_map(|volume| volume.lock.as_ref());
    let names: Vec<&str> = silent.iter().map(|volume| &*volume.name).collect();
    Failure::new(
        Code::TimedOut,
        format!(
            "{} has {} in use and did not answer within {} s",
            owner.map_or("", |lock| &lock.owner),
            names.join(", "),
            limit.as_secs()
        ),
    )
    .with_hint("check that program, or wait longer with --timeout")
}

#[cfg(test)]
mod tests;
