//! Volumes whose last writes have too few copies.

use super::{Problem, ProblemCode};
use crate::status::exposure::exposed;
use crate::status::overview::Store;

pub(super) fn of_logs(store: &Store) -> impl Iterator<Item = Problem> {
    let (open, left): (Vec<_>, Vec<_>) =
        exposed(store).into_iter().partition(|volume| volume.lock.is_some());
    let tasks = [
        (
            open,
            "the programs that use them copy these writes within a few seconds; if this persists, restart them",
        ),
        (left, "they were not closed properly; open them again on the hosts that have used them"),
    ];
    tasks.into_iter().filter(|(volumes, _)| !volumes.is_empty()).map(|(volumes, task)| {
        let names: Vec<_> = volumes.iter().map(|volume| &*volume.name).collect();
        ProblemCode::WritesExposed.problem(format!(
            "the last writes to these volumes have fewer copies than the peers could store: {}: {task}",
            names.join(", ")
        ))
    })
}
