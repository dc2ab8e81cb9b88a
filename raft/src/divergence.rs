//! A node that differs from the majority of its group.
//!
//! The leader [detects this](crate::node) and tells the node, which records it and stops. At its next start the node
//! discards its log and its snapshots, and then gets everything from the leader. It keeps its identity and its vote,
//! and like a node that has lost entries, it does not vote until it has caught up.

use std::path::Path;

use crate::config::StoredMembership;
use crate::error::Error;
use crate::log::Database;
use crate::snapshot::SnapshotStore;
use crate::wire::proto;

/// Whether a node with the membership `own` gives up its history for that of the sender.
///
/// The sender has a majority, but only among the voters that it knows. If those were restored from before a change of
/// the voters, both histories can have a majority. Then the later membership wins.
pub(crate) fn yields(own: &StoredMembership, to: &proto::Discard) -> bool {
    let has_majority = own.membership().get_joint_config().iter().all(|voters| {
        voters.iter().filter(|voter| !to.followers.contains(voter)).count() > voters.len() / 2
    });
    !has_majority || own.log_id().is_none_or(|own| own.index < to.membership)
}

/// Discards the log and the snapshots of a stopped node if it has diverged. After an interruption, it does so again.
pub(crate) fn discard(database: &Database, snapshots: &Path) -> Result<(), Error> {
    let Some(stored) = database.divergence()? else { return Ok(()) };
    SnapshotStore::remove_all(snapshots)
        .map_err(|source| Error::Io { path: snapshots.to_owned(), source })?;
    database.discard(stored.end.map(Into::into))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{LeaderId, LogId, Membership};

    /// The own voters are those of entry 10.
    fn check(voters: &[u64], followers: &[u64], membership: u64) -> bool {
        let own = Membership::new_with_defaults(vec![voters.iter().copied().collect()], []);
        let id = LogId::new(LeaderId { term: 1, node_id: 1 }, 10);
        let discard = proto::Discard { divergence: None, followers: followers.into(), membership };
        yields(&StoredMembership::new(Some(id), own), &discard)
    }

    #[test]
    fn a_history_that_can_go_on_yields_only_to_a_later_membership() {
        assert!(check(&[1, 2, 3], &[1, 2], 10));
        assert!(check(&[1, 2, 4], &[1, 2], 5));
        // The founder alone was restored, from when it was the only voter.
        assert!(!check(&[1, 2, 3], &[1], 5));
        assert!(check(&[1], &[2, 3], 15));
    }
}
