//! Long chains of clones. Opening such a clone, and its census, read the tables of all its ancestors.

use std::collections::BTreeMap;

use torus_metadata::Volume;

use super::classes::names;
use super::history::of_volumes;
use super::{Problem, ProblemCode};

/// The most ancestors that a clone has without a notice.
const DEPTH_MAX: usize = 16;

/// `volumes` are in the order of their IDs, so each comes after its parent.
pub(super) fn of_chains(volumes: &[Volume]) -> Option<Problem> {
    let mut depths = BTreeMap::new();
    let mut deep = Vec::new();
    for volume in volumes {
        let Some(parent) = volume.parent else { continue };
        let depth = depths.get(&parent.volume).map_or(1, |depth| depth + 1);
        depths.insert(volume.id, depth);
        if depth > DEPTH_MAX && parent.needed_by_head && volume.retired.is_none() {
            deep.push(volume);
        }
    }
    let (name, names) = (&deep.first()?.name, names(deep.iter().copied()));
    let problem = ProblemCode::CloneChainDeep.problem(format!(
        "the chain of clones that leads to {names} is longer than {DEPTH_MAX}, which slows down opening: \
         copy the shared data, as with 'torusctl volume flatten {name}'"
    ));
    Some(of_volumes(problem, &deep))
}
