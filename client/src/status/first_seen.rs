//! When the problems of the cluster began. The leader keeps that in one record of the metadata. Pure.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use torus_backup::Value;
use torus_metadata::Table;

use super::problem::Problem;

/// Of further problems, which are the least severe, the start is not known.
const PROBLEMS_MAX: usize = 200;

/// Milliseconds since 1970, by the code and the subject of each problem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct FirstSeen(#[n(0)] BTreeMap<(String, String), u64>);

impl Value for FirstSeen {
    const TABLE: Table = Table::Onsets;
}

impl FirstSeen {
    pub const KEY: &str = "problems";

    pub fn of(&self, problem: &Problem) -> Option<u64> {
        self.0.get(&key(problem)).copied()
    }

    /// After a look that has found these problems and no others.
    #[must_use]
    pub fn with(&self, problems: &[Problem], now_ms: u64) -> Self {
        let kept = problems.iter().take(PROBLEMS_MAX);
        Self(kept.map(|it| (key(it), self.of(it).unwrap_or(now_ms))).collect())
    }
}

fn key(problem: &Problem) -> (String, String) {
    (problem.code.to_string(), problem.subject.clone())
}

// Its name in earlier releases.
#[doc(hidden)]
pub use self::FirstSeen as Onsets;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::problem::ProblemCode;

    #[test]
    fn a_problem_keeps_its_start_in_other_words_but_not_after_its_end() {
        let down = |peer: &str, words: &str| ProblemCode::PeerDown.problem(words).about(peer);
        let first = FirstSeen::default().with(&[down("1", "in 10m"), down("2", "")], 10);
        let later = first.with(&[down("1", "in 9m")], 20).with(&[down("1", ""), down("2", "")], 30);
        assert_eq!(["1", "2", "3"].map(|it| later.of(&down(it, ""))), [Some(10), Some(30), None]);
    }
}
