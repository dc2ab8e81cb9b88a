//! Access ends when it is ended, the audit trail has everything, and nobody takes what belongs to others.

mod endings;
mod hostile;
mod outside;
mod roles;
mod trail;

use std::time::Duration;

use serde_json::Value;
use torus_tests::{Cluster, Outcome, wait_until};

use crate::api::{login, send};
use crate::console::curl;
use crate::monitoring::{http_port, single};
use crate::refused::{FAILURE, assert_refused};

const BOUND: Duration = Duration::from_secs(60);

/// Runs a command with the credentials that [`login`] has made.
fn as_user(cluster: &Cluster, name: &str, line: &str) -> Outcome {
    cluster.ctl_line(&format!("--credentials {} {line}", cluster.folder().join(name).display()))
}

/// The list in the JSON of a command.
fn listed(cluster: &Cluster, line: &str, field: &str) -> Vec<Value> {
    cluster.ctl_json(&Vec::from_iter(line.split(' ')))[field].as_array().unwrap().clone()
}

/// Waits until this many entries of the audit trail contain `part`.
#[track_caller]
fn wait_for_entries(cluster: &Cluster, part: &str, count: usize) {
    wait_until(&format!("the trail has {part:?} {count} times"), BOUND, || {
        let trail = cluster.ctl_line("audit").success().stdout;
        if trail.matches(part).count() == count { Ok(()) } else { Err(trail) }
    });
}

/// Adds a backup store in the folder of `owner`.
fn add_store(cluster: &Cluster, owner: &Cluster) {
    let folder = owner.folder().join("nas");
    std::fs::create_dir_all(&folder).unwrap();
    cluster.ctl_line(&format!("backup store add file://{}", folder.display())).success();
}
