//! Waits for the states of a cluster that many tests need.

use std::fs;
use std::time::Duration;

use serde_json::Value;

use super::{COMMAND_BOUND, Cluster, START_BOUND, rows};
use crate::wait::wait_until;

/// Copies may have to be made first.
const HEALTH_BOUND: Duration = Duration::from_secs(90);

impl Cluster {
    /// Waits until `count` daemons are up as peers.
    #[track_caller]
    pub fn wait_for_peers(&self, count: usize) {
        wait_until(&format!("{count} peers are up"), START_BOUND, || {
            let list = self.ctl(&["--json", "peer", "list"]);
            let peers = serde_json::from_str(&list.stdout).map(|list| rows(list, "peers"));
            let up = |peers: Vec<Value>| peers.iter().filter(|peer| peer["state"] == "up").count();
            if peers.map(up).is_ok_and(|up| up == count) { Ok(()) } else { Err(list) }
        });
    }

    /// Waits until a daemon's store has the newest format. A new or restored superblock names an older one, until the daemon has
    /// read the feature level of the cluster.
    #[track_caller]
    pub fn wait_for_store_format(&self, index: usize) {
        const BOUND: Duration = Duration::from_secs(60);
        const VERSION_OFFSET: usize = 8;
        const NEWEST: u8 = 3;
        let path = self.data_dir(index).join("block/superblock");
        wait_until("the store has the newest format", BOUND, || {
            let superblock = fs::read(&path).map_err(|error| error.to_string())?;
            let version = superblock[VERSION_OFFSET];
            if version == NEWEST { Ok(()) } else { Err(format!("version {version}")) }
        });
    }

    /// Waits until `torusctl health` ends with `code`: 0 healthy, 1 degraded, 2 unavailable.
    #[track_caller]
    pub fn wait_for_health(&self, code: i32) {
        wait_until(&format!("health says {code}"), HEALTH_BOUND, || {
            let health = self.ctl(&["health"]);
            if health.code == code { Ok(()) } else { Err(health) }
        });
    }

    /// Runs `torusctl wait --healthy`, which says what it still waits for if `bound` is not enough.
    #[track_caller]
    pub fn wait_until_healthy(&self, bound: Duration) {
        let timeout = format!("{}s", bound.as_secs());
        let wait = ["wait", "--healthy", "--timeout", &timeout];
        self.ctl_within(bound + COMMAND_BOUND, &wait).success();
    }
}
