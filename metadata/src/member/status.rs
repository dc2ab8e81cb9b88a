//! The group as this member sees it.

use tokio::time::Instant;
use torus_raft::RaftNode;

use super::core::Core;
use crate::model::NodeId;
use crate::now_ms;
use crate::rpc::admin::{Denied, GroupStatus};
use crate::rpc::files::{FileReport, UnwrittenFile};
use crate::rpc::workers::TroubledWorkers;

impl Core {
    pub(super) fn status(&self) -> Result<GroupStatus, Denied> {
        let node = self.member()?;
        let status = node.status();
        let matched = status.members.iter().filter_map(|it| Some((NodeId(it.node), it.matched?)));
        let matched = matched.collect();
        let is_removed = *self.is_removed.borrow();
        let machine = self.replica.read();
        let recovery = machine.state.fork().filter(|fork| !fork.given_up.is_empty());
        Ok(GroupStatus {
            cluster: self.cluster(&node),
            node: NodeId(status.node),
            term: status.term,
            last_log: status.last_log.unwrap_or(0),
            applied: status.applied.unwrap_or(0),
            snapshot: status.snapshot.unwrap_or(0),
            snapshot_after: Some(self.tuning.snapshot_after),
            snapshot_age_ms: status.snapshot_age_ms,
            slow_vote_ms: status.slow_vote_ms,
            committed: status.committed.unwrap_or(0),
            quorum_acked_ms: status.quorum_acked_ms,
            is_full: status.is_full,
            is_exhausted: status.is_exhausted,
            voters_max: machine.state.group().voters_max,
            revision: machine.state.revision(),
            sessions: machine.state.sessions().count() as u64,
            members: status.members.into_iter().map(Into::into).collect(),
            // Clients prefer a member that has one.
            leader: status.leader.filter(|_| !is_removed).map(|it| NodeId(it.node)),
            is_removed,
            matched,
            // Raft uses new voters at once. Until that is committed, the next leader may still need the former ones.
            joint: status.joint || machine.state.group().joint,
            generation: machine.state.generation(),
            level: machine.state.level(),
            known_level: self.tuning.level,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            clock_ms: now_ms(),
            first_contact_age_ms: Some(self.first_contact.get().map_or(0, age_ms)),
            majority_age_ms: self.majority_since.lock().as_ref().map(age_ms),
            recovery_age_ms: recovery.map(|fork| now_ms().saturating_sub(fork.at_ms)),
            global: machine.state.global().cloned(),
            late: node.late_voters().into_iter().map(NodeId).collect(),
            rolled_back: node.rolled_back().into_iter().map(NodeId).collect(),
            undecided: node.undecided().into_iter().map(NodeId).collect(),
            certificates: torus_dial::expiry::served(),
            workers: TroubledWorkers::of(&self.workers),
            files: self.files(&node),
        })
    }

    /// What the daemon has reported about its files, and what the node adds.
    fn files(&self, node: &RaftNode) -> FileReport {
        let mut report = self.files.lock().clone();
        let path = format!("files in {}", self.options.dir.display());
        let own = node.file_error().map(|error| UnwrittenFile { path, error });
        report.unwritten = report.unwritten.or(own);
        report
    }
}

fn age_ms(since: &Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}
