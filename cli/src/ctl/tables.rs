//! The parts of the cluster as text, for the commands that show them.

pub(crate) mod backups;
pub(crate) mod members;
pub(crate) mod peers;

use torus_client::status::problems::{Problem, Severity};

/// The last lines of a status.
pub(crate) fn problems(problems: &[Problem]) -> String {
    let (notes, tasks): (Vec<_>, Vec<_>) =
        problems.iter().partition(|problem| problem.severity == Severity::Notice);
    let mut text = String::new();
    for (heading, problems) in [("To do:", tasks), ("Notes:", notes)] {
        if !problems.is_empty() {
            text.push_str(&format!("\n{heading}\n"));
        }
        text.extend(problems.iter().map(|problem| format!("- {}\n", problem.message)));
    }
    text
}
