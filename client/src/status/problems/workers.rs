//! Workers that keep failing, or that are paused.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;
use torus_metadata::TroubledWorkers;

use super::{Problem, ProblemCode};
use crate::cluster::Cluster;
use crate::observer::Observer;
use crate::status::group::Group;

/// When a command first asks about the worker that it waits for, and how often after that.
const WARNING_DELAY: Duration = Duration::from_secs(3);
const REMINDER: Duration = Duration::from_secs(60);

/// Awaits something that the worker with this name must do, and warns meanwhile if it is paused or keeps failing.
pub(crate) async fn await_worker<T>(
    name: &str,
    cluster: &Cluster,
    observer: &dyn Observer,
    done: impl Future<Output = T>,
) -> T {
    let warn = async {
        sleep(WARNING_DELAY).await;
        loop {
            // If the cluster does not answer, `done` reports that.
            let problems = Group::read(cluster).await.map(|group| of_workers(&group));
            for problem in problems.iter().flatten().filter(|it| it.subject == name) {
                observer.warn(&format!("Warning: {}", problem.message));
            }
            sleep(REMINDER).await;
        }
    };
    tokio::select! {
        done = done => done,
        never = warn => never,
    }
}

/// One problem for each worker, on however many peers.
pub(super) fn of_workers(group: &Group) -> Vec<Problem> {
    let failing = peers_by_worker(group, |it| &it.failing).map(|(name, peers)| {
        let message = format!(
            "the worker {name} keeps failing on disk {peers}: 'torusctl peer workers' shows why; \
             correct that, and run 'torusctl peer workers --run {name}'"
        );
        ProblemCode::WorkerFailing.problem(message).about(name)
    });
    let paused = peers_by_worker(group, |it| &it.paused).map(|(name, peers)| {
        let message = format!(
            "the worker {name} is paused on disk {peers}, so its work is left undone: \
             run 'torusctl peer workers --resume {name}'"
        );
        ProblemCode::WorkerPaused.problem(message).about(name)
    });
    failing.chain(paused).collect()
}

fn peers_by_worker(
    group: &Group,
    names: fn(&TroubledWorkers) -> &Vec<String>,
) -> impl Iterator<Item = (&String, String)> {
    let mut peers = BTreeMap::<_, Vec<_>>::new();
    for member in &group.members {
        for name in names(&member.workers) {
            peers.entry(name).or_default().push(member.id.to_string());
        }
    }
    peers.into_iter().map(|(name, ids)| (name, ids.join(", ")))
}
