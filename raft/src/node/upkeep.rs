//! Maintains the folder of a running node: keeps its [roster](crate::roster) current, and restores
//! deleted files. The node still has their content, in memory and in open files.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::apply::Raft;
use crate::config::Metrics;
use crate::log::LogStore;
use crate::metrics::Watcher;
use crate::roster::Roster;
use crate::snapshot::SnapshotStore;

const INTERVAL: Duration = Duration::from_secs(1);
/// A file counts as lost when this many checks in a row have missed it. Until then it may just be
/// in the middle of being replaced, or the whole folder may be being deleted.
const MISSES: u32 = 3;

pub(super) struct Upkeep {
    dir: PathBuf,
    log: LogStore,
    snapshots: Arc<SnapshotStore>,
    /// The roster that was last read or written.
    stored: Option<Roster>,
    misses: u32,
}

impl Upkeep {
    pub(super) fn new(dir: PathBuf, log: LogStore, snapshots: Arc<SnapshotStore>) -> Self {
        Self { dir, log, snapshots, stored: None, misses: 0 }
    }

    /// Runs until the node stops, and publishes errors from writing files. The node keeps running
    /// after such an error: it may have the only copy, and its next start would notice the loss.
    pub(super) async fn run(
        mut self,
        raft: Raft,
        cluster: [u8; 16],
        trouble: watch::Sender<Option<String>>,
    ) {
        let blocking = self.snapshots.blocking();
        loop {
            let roster = roster(cluster, &Watcher::of(&raft).now());
            let pass = blocking.run(move || (self.pass(roster), self));
            let Ok((result, this)) = pass.await else { return };
            self = this;
            let error = result.err().map(|error| error.to_string());
            if trouble.send_replace(error.clone()).is_none() && error.is_some() {
                tracing::error!(error, "cannot write the files of the metadata");
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn pass(&mut self, roster: Option<Roster>) -> io::Result<()> {
        let has_log = self.log.tend()?;
        let has_snapshot = self.snapshots.is_whole();
        let has_roster = self.stored.is_none() || Roster::path(&self.dir).exists();
        self.misses = if has_log && has_snapshot && has_roster { 0 } else { self.misses + 1 };
        if self.misses >= MISSES {
            if !has_log {
                self.log.rewrite()?;
                tracing::warn!("files of the Raft log were deleted; they were written again");
            }
            if !has_snapshot {
                self.snapshots.rewrite()?;
                tracing::warn!("the Raft snapshot was deleted; it was written again");
            }
            self.stored = None;
            self.misses = 0;
        }
        if self.stored.is_none() {
            self.stored = Roster::read(&self.dir)?;
        }
        if let Some(roster) = roster.filter(|roster| Some(roster) != self.stored.as_ref()) {
            roster.write(&self.dir)?;
            self.stored = Some(roster);
        }
        Ok(())
    }
}

/// The current roster. `None` while the node does not know that it is a member.
fn roster(cluster: [u8; 16], metrics: &Metrics) -> Option<Roster> {
    let members = &metrics.membership_config;
    let own = members.get_node(&metrics.id)?.addr.clone();
    let others = members.nodes().filter(|(node, _)| **node != metrics.id);
    Some(Roster { cluster, own, others: others.map(|(_, at)| at.addr.clone()).collect() })
}
