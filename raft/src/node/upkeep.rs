//! Looks after the folder of a running node: keeps its [roster](crate::roster) current, and writes again what somebody has
//! deleted. The node still has all of that, in memory and in open files.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::apply::Raft;
use crate::config::Metrics;
use crate::log::LogStore;
use crate::metrics::Watcher;
use crate::roster::Roster;
use crate::snapshot::SnapshotStore;

const INTERVAL: Duration = Duration::from_secs(1);
/// A file counts as lost when it was missed so often in a row. Until then it may just be replaced by a newer one, or somebody
/// may be deleting the whole folder.
const MISSES: u32 = 3;

pub(super) struct Upkeep {
    log: LogStore,
    snapshots: Arc<SnapshotStore>,
    roster: Roster,
    /// What the roster should have.
    addresses: Option<Vec<String>>,
    misses: u32,
}

impl Upkeep {
    pub(super) fn new(dir: &Path, log: LogStore, snapshots: Arc<SnapshotStore>) -> Self {
        Self { log, snapshots, roster: Roster::of(dir), addresses: None, misses: 0 }
    }

    /// Runs until the node stops. An error fails the node: it must confirm nothing that it could not find after a restart.
    pub(super) async fn run(mut self, raft: Raft) {
        let (blocking, health) = (self.snapshots.blocking(), self.log.health());
        let error = loop {
            let addresses = other_members(&Watcher::of(&raft).now());
            match blocking.run(move || self.pass(addresses).map(|()| self)).await {
                Ok(Ok(this)) => self = this,
                Ok(Err(error)) => break error,
                Err(panic) => break panic.into(),
            }
            tokio::time::sleep(INTERVAL).await;
        };
        health.fail(&error);
    }

    fn pass(&mut self, addresses: Option<Vec<String>>) -> io::Result<()> {
        if self.addresses.is_none() {
            // One that cannot be read is written again.
            self.addresses = self.roster.read().ok().flatten();
        }
        if addresses.is_some() && addresses != self.addresses {
            self.addresses = addresses;
            self.write_roster();
        }
        let (has_log, has_snapshot) = (self.log.tend()?, self.snapshots.is_whole());
        let has_roster = self.addresses.is_none() || self.roster.exists();
        self.misses = if has_log && has_snapshot && has_roster { 0 } else { self.misses + 1 };
        if self.misses < MISSES {
            return Ok(());
        }
        self.misses = 0;
        if !has_log {
            self.log.rewrite()?;
            tracing::warn!("files of the Raft log were deleted; they were written again");
        }
        if !has_snapshot {
            self.snapshots.rewrite()?;
            tracing::warn!("the Raft snapshot was deleted; it was written again");
        }
        if !has_roster {
            self.write_roster();
        }
        Ok(())
    }

    /// The node does not need the roster, so it goes on if its disk is too full for that.
    fn write_roster(&self) {
        if let Some(addresses) = &self.addresses
            && let Err(error) = self.roster.write(addresses)
        {
            tracing::warn!(%error, "cannot record the addresses of the other members");
        }
    }
}

/// The addresses of the other members; `None` while the node does not know that it is one.
fn other_members(metrics: &Metrics) -> Option<Vec<String>> {
    let members = &metrics.membership_config;
    members.get_node(&metrics.id)?;
    let others = members.nodes().filter(|(node, _)| **node != metrics.id);
    Some(others.map(|(_, at)| at.addr.clone()).collect())
}
