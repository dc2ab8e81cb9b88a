//! Creates a new group from an old state: reads the state from the folder of a stopped member, and
//! writes the folder of the new group's only member.
//!
//! This is used to restore a backup, and when a group has lost its majority permanently. No node
//! may be running on the folders.
//!
//! The new group has an ID of its own, so that its members and those of the old group reject each
//! other. Its log begins with a snapshot after the end of the old log, so indexes and terms keep
//! growing.

use std::io;
use std::sync::Arc;

use futures::StreamExt;
use openraft::BasicNode;
use openraft::storage::{RaftLogReader, RaftLogStorage};

use super::{RaftNode, check_no_gap, log_dir, run_blocking, snapshot_dir, stores};
use crate::apply::Machine;
use crate::config::{LeaderId, LogId, Membership, SnapshotMeta, StoredMembership, Vote};
use crate::error::Error;
use crate::identity::Identity;
use crate::log::{Database, LogStore, Origin};
use crate::machine::{SnapshotWriter, StateMachine};
use crate::options::Options;
use crate::snapshot::SnapshotStore;
use crate::space::Space;
use crate::storage::Blocking;

/// A position in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

/// What was read from the folder of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredState {
    pub identity: Identity,
    /// The last entry, which is included in the state.
    pub last: Position,
    /// How many entries at the end of the log are not known to be committed. The state includes
    /// them: leaving out a committed entry would lose data, and no client was told the outcome of
    /// an uncommitted one.
    pub unconfirmed: u64,
    /// The members of the group with their addresses, from the last membership in the log.
    pub members: Vec<(u64, String)>,
}

impl RaftNode {
    /// Whether the folder of `options` is missing or contains no data of any group.
    pub fn is_pristine(options: &Options) -> Result<bool, Error> {
        let dir = &options.dir;
        if !SnapshotStore::is_pristine(&snapshot_dir(dir)) {
            return Ok(false);
        }
        if !log_dir(dir).exists() {
            return Ok(true);
        }
        let database = Database::open(&*options.storage, &log_dir(dir))?;
        Ok(database.identity()?.is_none() && database.is_pristine()?)
    }

    /// Restores `app` from the folder of `options`: from its snapshot and all log entries after it.
    /// No node may be running on the folder. After an error, `app` must not be used.
    pub async fn read_state(
        options: &Options,
        app: impl StateMachine,
    ) -> Result<RecoveredState, Error> {
        let dir = options.dir.clone();
        if Self::peek(&*options.storage, &dir)?.is_none() {
            return Err(Error::NotInitialized { dir });
        }
        let blocking = Blocking::of(&*options.storage);
        let open = {
            let dir = dir.clone();
            let storage = options.storage.clone();
            move || {
                let database = Arc::new(Database::open(&*storage, &log_dir(&dir))?);
                let Some((identity, _)) = database.identity()? else {
                    return Err(Error::NotInitialized { dir });
                };
                let snapshots = SnapshotStore::open(&snapshot_dir(&dir), identity.group, blocking)?;
                let log = LogStore::open(database, storage.latency())?;
                check_no_gap(&log, &snapshots)?;
                Ok((identity, snapshots, log))
            }
        };
        let (identity, snapshots, log) = run_blocking(blocking, open).await?;
        let space = Space::of(options.storage.clone(), dir.clone());
        let snapshots = Arc::new(snapshots);
        let mut machine = Machine::new(Box::new(app), Arc::clone(&snapshots), space);
        let read = restore(&mut machine, log.clone()).await;
        let committed = log.clone().read_committed().await;
        let close = run_blocking(blocking, move || {
            log.close();
            Ok(())
        });
        close.await?;
        let unreadable =
            |err: io::Error| Error::Unreadable { dir: dir.clone(), source: err.into() };
        if let Some(unsupported) = machine.unsupported.get() {
            return Err(Error::Unsupported(unsupported.clone()));
        }
        read.map_err(unreadable)?;
        let committed = committed.map_err(unreadable)?;
        let Some(last) = machine.applied else { return Err(Error::Empty { dir }) };
        let known = committed.max(snapshots.last()).map_or(0, |id| id.index);
        Ok(RecoveredState {
            identity,
            last: Position { term: last.leader_id.term, index: last.index },
            unconfirmed: last.index.saturating_sub(known),
            members: machine
                .membership
                .membership()
                .nodes()
                .map(|(node, at)| (*node, at.addr.clone()))
                .collect(),
        })
    }

    /// Writes the folder of a new group's only member, which starts with an existing state. The
    /// folder of `options` must be pristine; [`open`](Self::open) then starts the node. The log
    /// continues after `last`.
    ///
    /// The folder is durable on return. After an interruption it is unusable.
    pub async fn create_from_state(
        options: &Options,
        identity: Identity,
        last: Position,
        state: SnapshotWriter,
    ) -> Result<(), Error> {
        if identity.node == 0 {
            return Err(Error::ZeroNode);
        }
        let stores = stores(options).await?;
        if let Some((found, _)) = stores.found {
            return Err(Error::NotPristine { dir: options.dir.clone(), found });
        }
        let leader_id = LeaderId { term: last.term + 1, node_id: identity.node };
        let first = LogId::new(leader_id, last.index + 1);
        let node = BasicNode { addr: options.address.clone() };
        let members = Membership::new(
            vec![[identity.node].into()],
            std::collections::BTreeMap::from([(identity.node, node)]),
        )
        .map_err(|err| Error::Start { source: err.into() })?;
        let meta = SnapshotMeta {
            last_log_id: Some(first),
            last_membership: StoredMembership::new(Some(first), members),
        };
        let dir = options.dir.clone();
        let blocking = Blocking::of(&*options.storage);
        let latency = options.storage.latency();
        let write = move || {
            let snapshots = SnapshotStore::open(&snapshot_dir(&dir), identity.group, blocking)?;
            snapshots.write(&meta, state).map_err(|source| Error::Io { path: dir, source })?;
            stores.database.set_identity(identity, Origin::Join)?;
            LogStore::open(stores.database, latency)
        };
        let mut log = run_blocking(blocking, write).await?;
        // The vote is written last: its sync covers all writes before it.
        let purged = log.purge(first).await;
        let voted = log.save_vote(&Vote::new(leader_id.term, identity.node)).await;
        let closed = run_blocking(blocking, move || {
            log.close();
            Ok(())
        });
        closed.await?;
        let failed = |source| Error::Io { path: options.dir.clone(), source };
        purged.map_err(failed)?;
        voted.map_err(failed)
    }
}

/// Restores the state from the snapshot and the log.
async fn restore(machine: &mut Machine, mut log: LogStore) -> io::Result<()> {
    machine.restore_current()?;
    let next = machine.applied.map_or(0, |id| id.index + 1);
    let end = log.get_log_state().await?.last_log_id.map_or(0, |id| id.index + 1);
    let mut entries = std::pin::pin!(log.entries_stream(next..end).await);
    while let Some(entry) = entries.next().await {
        machine.apply_entry(entry?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
