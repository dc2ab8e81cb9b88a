//! Holds and starts the background work of the daemons, so that a test neither waits for it nor races with it.

use std::time::Duration;

use serde_json::Value;

use crate::{Cluster, wait_until};

const BOUND: Duration = Duration::from_secs(120);

/// These act on the daemons that run. Each must store blocks, unless all daemons have the worker.
impl Cluster {
    /// Returns when the worker has stopped. A restart of a daemon resumes it.
    #[track_caller]
    pub fn pause_worker(&self, name: &str) {
        self.act_on_worker("--pause", name);
    }

    #[track_caller]
    pub fn resume_worker(&self, name: &str) {
        self.act_on_worker("--resume", name);
    }

    /// Runs the worker once on each daemon, also if it is paused. It must leave nothing undone.
    #[track_caller]
    pub fn run_worker(&self, name: &str) {
        self.act_on_worker("--run", name);
    }

    /// The worker as daemon `index` lists it. Waits until the daemon has started it.
    #[track_caller]
    pub fn worker(&self, index: usize, name: &str) -> Value {
        wait_until(&format!("daemon {index} has the worker {name}"), BOUND, || {
            let list = self.ctl_json(&["peer", "workers", &self.address(index)]);
            let mut workers = list["peers"][0]["workers"].as_array().into_iter().flatten();
            workers.find(|worker| worker["name"] == name).cloned().ok_or_else(|| list.clone())
        })
    }

    #[track_caller]
    fn act_on_worker(&self, action: &str, name: &str) {
        for index in self.running() {
            self.worker(index, name);
            self.ctl_within(BOUND, &["peer", "workers", &self.address(index), action, name])
                .success();
        }
    }
}
