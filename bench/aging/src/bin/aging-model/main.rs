//! A model of the space of a volume with snapshots, for `docs/decisions/aging.md`. It prints, for each history and policy, the
//! space relative to the distinct pages, and the bytes that are copied for each byte that clients write. Both are means over
//! the second half of the history. The model leaves out record headers and maps, unless a policy has to store these anew.
#![expect(clippy::print_stdout, reason = "it prints a table")]

mod history;
mod store;

use history::{History, Pattern};
use store::Policy;

const POLICIES: [(&str, Policy); 7] = [
    ("keep blocks", Policy::KeepBlocks),
    ("copy for the head", Policy::CopyForHead),
    ("rewrite all maps", Policy::RewriteMaps { begin: 5, end: 8 }),
    ("forward 1/3, 1/5", Policy::Forward { begin: 3, end: 5 }),
    ("forward 1/5, 1/8", Policy::Forward { begin: 5, end: 8 }),
    ("forward 1/10, 1/16", Policy::Forward { begin: 10, end: 16 }),
    ("punch holes", Policy::PunchHoles),
];

fn main() {
    println!("| history | {} |", POLICIES.map(|(name, _)| name).join(" | "));
    println!("|---|{}", "---:|".repeat(POLICIES.len()));
    for pattern in [Pattern::Uniform, Pattern::Skewed, Pattern::FileSystem] {
        for (snapshots, clones) in [(1, 0), (7, 0), (7, 5), (100, 0), (1000, 0)] {
            let history = History { pattern, snapshots, clones };
            let cells = POLICIES.map(|(_, policy)| {
                let (space, copied) = history.run(policy);
                format!("{space:.2}, {copied:.1}")
            });
            println!(
                "| {pattern:?}, {snapshots} snapshots, {clones} clones | {} |",
                cells.join(" | ")
            );
        }
    }
}
