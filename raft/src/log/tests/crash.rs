//! `kill -9` at arbitrary moments: completed operations must survive, and at most the next ones may
//! be there too.
//!
//! A child process runs numbered steps and prints each one once it is durable. The parent kills it,
//! opens the log and compares it with a model. The page cache survives a kill, so this tests order
//! and recovery, but not that data is synced.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use tempfile::TempDir;

use super::{entry, id, open};
use crate::config::Vote;

const CHILD_DIR: &str = "TORUS_RAFT_CRASH_TEST_DIR";

/// The expected vote, entries and purges.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    vote: u64,
    purged: Option<u64>,
    /// Index and term.
    entries: Vec<(u64, u64)>,
}

/// One operation on the log.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Vote(u64),
    TruncateAfter(u64),
    Append { from: u64, count: u64, term: u64 },
    Purge(u64),
}

impl Model {
    fn next(&self) -> u64 {
        self.entries.last().map_or(0, |(index, _)| index + 1)
    }

    /// The operations of step number `step`: always a vote and an append, sometimes also a
    /// truncation or a purge.
    fn operations(&self, step: u64) -> Vec<Operation> {
        let mut operations = vec![Operation::Vote(step)];
        let mut from = self.next();
        if step.is_multiple_of(5) {
            from -= 2;
            operations.push(Operation::TruncateAfter(from - 1));
        }
        operations.push(Operation::Append { from, count: 3, term: step });
        if step.is_multiple_of(7) {
            operations.push(Operation::Purge(from - 4));
        }
        operations
    }

    fn take(&mut self, operation: Operation) {
        match operation {
            Operation::Vote(term) => self.vote = term,
            Operation::TruncateAfter(last) => self.entries.retain(|(index, _)| *index <= last),
            Operation::Append { from, count, term } => {
                self.entries.extend((from..from + count).map(|index| (index, term)));
            }
            Operation::Purge(last) => {
                self.purged = Some(last);
                self.entries.retain(|(index, _)| *index > last);
            }
        }
    }

    fn take_step(&mut self, step: u64) {
        for operation in self.operations(step) {
            self.take(operation);
        }
    }

    /// The term of an entry that the model still holds.
    fn term(&self, index: u64) -> u64 {
        self.entries.iter().find(|(found, _)| *found == index).unwrap().1
    }
}

/// The child process. It is a test only so that the test binary contains it.
#[tokio::test]
async fn child() {
    let Some(dir) = std::env::var_os(CHILD_DIR) else { return };
    let mut log = open(Path::new(&dir)).unwrap();
    let mut model = Model::default();
    for step in 1..u64::MAX {
        for operation in model.operations(step) {
            match operation {
                Operation::Vote(term) => log.save_vote(&Vote::new(term, 1)).await.unwrap(),
                Operation::TruncateAfter(last) => {
                    log.truncate_after(Some(id(model.term(last), last))).await.unwrap();
                }
                Operation::Append { from, count, term } => {
                    let entries = (from..from + count).map(|index| entry(term, index, 500));
                    log.blocking_append(entries).await.unwrap();
                }
                Operation::Purge(last) => log.purge(id(model.term(last), last)).await.unwrap(),
            }
            model.take(operation);
        }
        report(step);
    }
}

/// Prints to stderr directly, because the test harness would hold the output back until the test
/// ends.
fn report(step: u64) {
    use std::io::Write;
    let mut out = std::io::stderr();
    writeln!(out, "step {step}").unwrap();
}

/// Runs the child and kills it once it has reported `steps` steps; returns the last one reported.
fn run_child(dir: &Path, steps: u64) -> u64 {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "log::tests::crash::child", "--nocapture"])
        .env(CHILD_DIR, dir)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut reports = BufReader::new(child.stderr.take().unwrap());
    let mut last = 0;
    let mut line = String::new();
    while last < steps {
        line.clear();
        assert_ne!(reports.read_line(&mut line).unwrap(), 0, "the child ended by itself");
        last = step_of(&line).unwrap_or(last);
    }
    child.kill().unwrap();
    child.wait().unwrap();
    line.clear();
    reports.read_to_string(&mut line).unwrap();
    line.lines().filter_map(step_of).next_back().unwrap_or(last)
}

fn step_of(line: &str) -> Option<u64> {
    line.trim().strip_prefix("step ")?.parse().ok()
}

async fn recovered(dir: &Path) -> Model {
    let mut log = open(dir).unwrap();
    let vote = log.read_vote().await.unwrap().map_or(0, |vote| vote.leader_id.term);
    let purged = log.get_log_state().await.unwrap().last_purged_log_id.map(|id| id.index);
    let entries = log.try_get_log_entries(..).await.unwrap();
    let entries = entries.iter().map(|entry| (entry.log_id.index, entry.log_id.leader_id.term));
    Model { vote, purged, entries: entries.collect() }
}

#[tokio::test]
async fn a_killed_node_keeps_completed_operations() {
    for steps in [1, 2, 3, 5, 8, 14, 35, 100] {
        let dir = TempDir::new().unwrap();
        let last = run_child(dir.path(), steps);
        let mut model = Model::default();
        (1..=last).for_each(|step| model.take_step(step));

        let mut possible = vec![model.clone()];
        for operation in model.operations(last + 1) {
            model.take(operation);
            possible.push(model.clone());
        }
        // A purge completes before it is durable, but nothing after it is durable without it.
        let mut unpurged = Model::default();
        (1..last).for_each(|step| unpurged.take_step(step));
        let operations = unpurged.operations(last);
        operations
            .into_iter()
            .filter(|operation| !matches!(operation, Operation::Purge(_)))
            .for_each(|operation| unpurged.take(operation));
        possible.push(unpurged);
        let found = recovered(dir.path()).await;
        assert!(possible.contains(&found), "after step {last}: {found:?}");
    }
}
