//! Workers that keep failing, or that are paused.

use std::collections::BTreeMap;

use torus_metadata::TroubledWorkers;

use super::{Problem, ProblemCode};
use crate::status::group::Group;

/// One problem for each worker, on however many peers.
pub(super) fn of_workers(group: &Group) -> Vec<Problem> {
    let failing = peers_by_worker(group, |it| &it.failing).map(|(name, peers)| {
        let message = format!(
            "the worker {name} keeps failing on peer {peers}: 'torusctl peer workers' shows why; \
             correct that, and run 'torusctl peer workers --run {name}'"
        );
        ProblemCode::WorkerFailing.problem(message).about(name)
    });
    let paused = peers_by_worker(group, |it| &it.paused).map(|(name, peers)| {
        let message = format!(
            "the worker {name} is paused on peer {peers}, so its work is left undone: \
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
