//! Histories that have given way for want of space.

use torus_metadata::Volume;

use super::classes::names;
use super::{Problem, ProblemCode};
use crate::clock::span;

pub(super) fn of_histories(volumes: &[Volume]) -> Option<Problem> {
    let shortened: Vec<_> = volumes.iter().filter(|it| it.is_history_shortened()).collect();
    let (first, names) = (shortened.first()?, names(shortened.iter().copied()));
    let problem = ProblemCode::HistoryShortened.problem(format!(
        "the history of {names} was shortened, as a peer was short of space: if the writes in \
         'torusctl volume history {name}' are unexpected, stop them and clone an earlier state at once; \
         otherwise add disks, and run 'torusctl volume set {name} --history {period}'",
        name = first.name,
        period = span(first.history_ms()).replace(' ', "")
    ));
    let volumes = shortened.iter().map(|it| it.name.clone()).collect();
    Some(Problem { volumes, ..problem.with_extent(shortened.len() as u64) })
}
