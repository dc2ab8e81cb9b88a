//! Takes consistent snapshots of two volumes while both are written. If one snapshot lacks an
//! acknowledged write, the other must not have a write that was sent after that acknowledgement.
//!
//! All clients share one `Groups` value, as if one program had all volumes open, although the
//! volumes fail one by one.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use torus_blockstore::VolumeId;
use torus_metadata::{Command, Outcome, Task, Volume, WriterRequestId};
use torus_simulation::Chance;

use super::cluster::{Client, Cluster, Tracked};
use super::node::lock;
use super::oracle::{Generation, Snapshot};

/// Timeout for the answers of the writers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// The most snapshots of a volume; with more, it is skipped.
const SNAPSHOTS_MAX: usize = 8;

/// Two snapshots that must be consistent.
pub(crate) type GroupSnapshot = [Snapshot; 2];

/// A volume in use, its current generation, and the number of writes that were accepted before the
/// request.
struct Member {
    volume: Tracked,
    id: VolumeId,
    generation: Arc<Mutex<Generation>>,
    from: usize,
}

/// Takes group snapshots until it is dropped.
pub(crate) async fn take(cluster: Arc<Cluster>) {
    let chance = Chance::new(cluster.context.seed, "groups");
    for number in 0..u32::MAX {
        sleep(chance.millis(200..3000)).await;
        let volumes = cluster.tracked();
        let (one, other) = (chance.pick(&volumes), chance.pick(&volumes));
        if one.name == other.name {
            continue;
        }
        let (one, other) = (member(&cluster, one).await, member(&cluster, other).await);
        if let (Some(one), Some(other)) = (one, other) {
            let client = cluster.client(one.volume.host);
            let members = [one, other];
            let mark = |is_in_group| {
                let histories = members.iter().map(|member| &member.volume.history);
                histories.for_each(|it| it.is_in_group.store(is_in_group, Ordering::Relaxed));
            };
            mark(true);
            take_one(&cluster, &client, &members, format!("g{number}")).await;
            mark(false);
        }
    }
}

async fn member(cluster: &Cluster, volume: &Tracked) -> Option<Member> {
    let present = cluster.present(volume).await?;
    let generation = volume.history.last()?;
    let is_writer = is_of(&generation, &present) && !lock(&generation).is_deposed();
    let has_room = volume.history.snapshots().len() < SNAPSHOTS_MAX;
    let from = lock(&generation).accepted();
    (is_writer && has_room).then(|| Member {
        volume: volume.clone(),
        id: present.id,
        generation,
        from,
    })
}

/// Whether this generation is that of the volume's current writer.
fn is_of(generation: &Mutex<Generation>, volume: &Volume) -> bool {
    volume.lock.is_some() && lock(generation).epoch == Some(volume.epoch)
}

async fn take_one(cluster: &Cluster, client: &Client, members: &[Member; 2], name: String) {
    let trace = &cluster.context.trace;
    let volumes = members.iter().map(|member| member.id).collect();
    let task = Task::Snapshot { name: name.clone(), created_ms: 0 };
    let asking = client.execute_until_answered(Command::AskWriters { volumes, task });
    let Ok(Ok(Outcome::Requested(request))) = timeout(ANSWER_TIMEOUT, asking).await else { return };
    let is_taken = wait(cluster, members, request).await;
    trace.note("group", &[request.0, is_taken.into()]);
    if is_taken && are_of_these_generations(cluster, members, &name).await {
        trace.sometimes("a group snapshot was taken");
        let [one, other] = members;
        let snapshots = [one, other].map(|it| Snapshot::new(name.clone(), &it.generation, it.from));
        for (member, snapshot) in members.iter().zip(&snapshots) {
            member.volume.history.taken(snapshot.clone());
            if let Err(what) = lock(&member.generation).flushed(member.from) {
                trace.violation(format!("{}: {what}", member.volume.name));
            }
        }
        return lock(&cluster.group_snapshots).push(snapshots);
    }
    // If only one volume took its snapshot, that snapshot stays, and nothing is expected of it.
    let withdrawing = client.execute_until_answered(Command::WithdrawRequest { request });
    if timeout(ANSWER_TIMEOUT, withdrawing).await.is_ok() {
        trace.sometimes("a group snapshot was abandoned");
    }
}

/// Waits until both writers have answered. Returns whether both succeeded.
async fn wait(cluster: &Cluster, members: &[Member; 2], request: WriterRequestId) -> bool {
    let started = Instant::now();
    while started.elapsed() < ANSWER_TIMEOUT {
        sleep(Duration::from_millis(50)).await;
        let mut answers = Vec::new();
        for member in members {
            let Some(present) = cluster.present(&member.volume).await else { return false };
            answers.extend(present.answers.into_iter().filter(|answer| answer.id == request));
        }
        if answers.iter().any(|answer| answer.error.is_some()) {
            return false;
        }
        if answers.len() == members.len() {
            return true;
        }
    }
    false
}

/// Whether the snapshots were taken by these writers and not by later ones.
async fn are_of_these_generations(cluster: &Cluster, members: &[Member; 2], name: &str) -> bool {
    for member in members {
        let Some(present) = cluster.present(&member.volume).await else { return false };
        let snapshot = present.snapshots.iter().find(|snapshot| snapshot.name == name);
        let epoch = snapshot.map(|snapshot| snapshot.head.epoch);
        if epoch.is_none() || epoch != lock(&member.generation).epoch {
            return false;
        }
    }
    true
}

/// Checks that the snapshots of every group are consistent, as far as both were read.
pub(crate) fn check_groups(cluster: &Cluster) -> Result<(), String> {
    for [one, other] in &*lock(&cluster.group_snapshots) {
        let found = [one.misses_cause_of(other), other.misses_cause_of(one)];
        if found.contains(&Some(true)) {
            return Err(format!("the snapshots {:?} of a group are not consistent", one.name));
        }
        if found == [Some(false); 2] {
            cluster.context.trace.sometimes("a group snapshot was checked");
        }
    }
    Ok(())
}
