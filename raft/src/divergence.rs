//! A node that differs from the majority of its group.
//!
//! The leader [finds it](crate::node) and tells it. It stores that, and stops. At its next start it discards its log and its
//! snapshots, and then gets everything from the leader. It keeps its identity and its vote, and like a node that has lost
//! entries, it does not vote until it has caught up.

use std::path::Path;

use crate::error::Error;
use crate::log::Database;
use crate::snapshot::SnapshotStore;
use crate::wire::proto;

/// How a node differs from the majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Divergence {
    /// It has applied entries that the group has replaced.
    #[error(
        "it has changes that the majority does not know, as if their disks were restored from older copies"
    )]
    History,
    /// The same entries have given it another state.
    #[error("its state differs from that of the majority, although it has the same log")]
    State,
}

impl From<proto::Divergence> for Divergence {
    fn from(stored: proto::Divergence) -> Self {
        if stored.end.is_some() { Self::History } else { Self::State }
    }
}

/// Discards the log and the snapshots of a stopped node if it has diverged. After an interruption, it does so again.
pub(crate) fn discard(database: &Database, snapshots: &Path) -> Result<Option<Divergence>, Error> {
    let Some(stored) = database.divergence()? else { return Ok(None) };
    SnapshotStore::remove_all(snapshots)
        .map_err(|source| Error::Io { path: snapshots.to_owned(), source })?;
    database.discard(stored.end.map(Into::into))?;
    Ok(Some(stored.into()))
}
