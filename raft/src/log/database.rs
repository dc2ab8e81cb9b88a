//! An open log, with its format version and the identity of its node.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::RwLock;
use prost::Message;

use crate::config::LogId;
use crate::error::{DecodeError, Divergence, Error};
use crate::identity::Identity;
use crate::storage::{Cause, Change, Records, Storage};
use crate::wire::{self, proto};

const FORMAT: &str = "format";
const IDENTITY: &str = "identity";
pub(super) const VOTE: &str = "vote";
pub(super) const PURGED: &str = "purged";
pub(super) const COMMITTED: &str = "committed";
pub(super) const LOST: &str = "lost";
pub(super) const DIVERGED: &str = "diverged";
pub(super) const LANDMARKS: &str = "landmarks";

const FORMAT_VERSION: u32 = 1;

/// The information that is read from a node's folder before the node starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peeked {
    pub identity: Identity,
    /// Why the start will discard the log and the state, if it will.
    pub divergence: Option<Divergence>,
}

/// How a node was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The node created the group, so it may initialize an empty log.
    Bootstrap,
    /// The node joined a group and receives its log from the leader.
    Join,
}

/// An open log. It can be closed while others still have references to it, because the shutdown of
/// a node must release the folder although some of openraft's tasks end later.
pub(crate) struct Database {
    dir: PathBuf,
    records: RwLock<Option<Box<dyn Records>>>,
}

impl Database {
    /// Opens the log in `dir`, creating it if it is missing.
    pub(crate) fn open(storage: &dyn Storage, dir: &Path) -> Result<Self, Error> {
        std::fs::create_dir_all(dir)
            .map_err(|source| Error::Io { path: dir.to_owned(), source })?;
        let records = storage.open(dir).map_err(|source| log_error(dir, source))?;
        let this = Self { dir: dir.to_owned(), records: RwLock::new(Some(records)) };
        if !this.has_format()? {
            this.put_synced(FORMAT, &FORMAT_VERSION.to_le_bytes())?;
        }
        Ok(this)
    }

    /// Reads the log in `dir` without the lock that a running node holds. `None` if there is none, or it has no identity.
    pub(crate) fn peek(storage: &dyn Storage, dir: &Path) -> Result<Option<Peeked>, Error> {
        let records = storage.peek(dir).map_err(|source| log_error(dir, source))?;
        let Some(records) = records else { return Ok(None) };
        let this = Self { dir: dir.to_owned(), records: RwLock::new(Some(records)) };
        this.has_format()?;
        let Some((identity, _)) = this.identity()? else { return Ok(None) };
        Ok(Some(Peeked { identity, divergence: this.divergence()?.map(Into::into) }))
    }

    /// Whether nothing but the format was ever written.
    pub(crate) fn is_pristine(&self) -> Result<bool, Error> {
        self.with(|open| {
            Ok(open.last_entry()?.is_none() && open.names()?.iter().all(|name| name == FORMAT))
        })
        .map_err(|source| self.unreadable(source))
    }

    pub(crate) fn identity(&self) -> Result<Option<(Identity, Origin)>, Error> {
        self.with(|open| {
            let Some(bytes) = open.value(IDENTITY)? else { return Ok(None) };
            let stored: proto::Identity = wire::decode(bytes.as_slice())?;
            let invalid = |field| io::Error::from(DecodeError::Invalid { field });
            let cluster = stored.cluster.as_ref().try_into().map_err(|_| invalid("cluster"))?;
            let group = match stored.group.is_empty() {
                true => cluster,
                false => stored.group.as_ref().try_into().map_err(|_| invalid("group"))?,
            };
            let origin = if stored.founder { Origin::Bootstrap } else { Origin::Join };
            Ok(Some((Identity { cluster, group, node: stored.node }, origin)))
        })
        .map_err(|source| self.unreadable(source))
    }

    /// Stores the identity; durable on return.
    pub(crate) fn set_identity(&self, identity: Identity, by: Origin) -> Result<(), Error> {
        let stored = proto::Identity {
            cluster: identity.cluster.to_vec().into(),
            node: identity.node,
            founder: by == Origin::Bootstrap,
            group: identity.group.to_vec().into(),
        };
        self.put_synced(IDENTITY, &stored.encode_to_vec())
    }

    /// The recorded divergence, if the log has to be discarded.
    pub(crate) fn divergence(&self) -> Result<Option<proto::Divergence>, Error> {
        self.with(|open| message(open, DIVERGED)).map_err(|source| self.unreadable(source))
    }

    /// Removes all entries; durable on return. The node does not vote until its log reaches `end`, or else its former end.
    pub(crate) fn discard(&self, end: Option<LogId>) -> Result<(), Error> {
        let discard = |open: &dyn Records| {
            let mut batch = Vec::from(
                [PURGED, COMMITTED, LANDMARKS, DIVERGED].map(|name| Change::RemoveValue { name }),
            );
            let mut promised = log_id(open, PURGED)?.max(log_id(open, LOST)?);
            if let Some((last, entry)) = open.last_entry()? {
                let entry: proto::Entry = wire::decode(entry.as_slice())?;
                promised = promised.max(entry.id.map(Into::into));
                batch.push(Change::RemoveEntries { from: 0, last });
            }
            let lost = end.or(promised).map(|id| proto::LogId::from(id).encode_to_vec());
            batch.extend(lost.as_deref().map(|value| Change::PutValue { name: LOST, value }));
            open.write(&batch, true)
        };
        self.with(discard).map_err(|source| self.unreadable(source))
    }

    /// Runs `action` on the open log; fails once it is closed.
    pub(super) fn with<T>(
        &self,
        action: impl FnOnce(&dyn Records) -> io::Result<T>,
    ) -> io::Result<T> {
        let guard = self.records.read();
        action(guard.as_deref().ok_or_else(|| io::Error::other("the log is closed"))?)
    }

    /// Writes the log to new files. Reads and writes wait meanwhile. An error after the copy leaves the log closed.
    pub(super) fn rewrite(&self) -> io::Result<()> {
        let mut records = self.records.write();
        records.iter().try_for_each(|open| open.copy())?;
        *records = records.take().map(Records::switch_to_copy).transpose()?;
        Ok(())
    }

    /// Closes the files and releases the folder, after the reads in progress.
    pub(crate) fn close(&self) {
        drop(self.records.write().take());
    }

    /// Checks the format version. Returns whether there is one: a new log has none.
    fn has_format(&self) -> Result<bool, Error> {
        let found = self.with(|open| open.value(FORMAT)).map_err(|err| self.unreadable(err))?;
        let Some(found) = found else { return Ok(false) };
        match found.try_into().map(u32::from_le_bytes) {
            Ok(FORMAT_VERSION) => Ok(true),
            Ok(found) => Err(Error::Format { dir: self.dir.clone(), found, known: FORMAT_VERSION }),
            Err(_) => Err(self.unreadable(DecodeError::Invalid { field: "format" }.into())),
        }
    }

    fn put_synced(&self, name: &str, value: &[u8]) -> Result<(), Error> {
        self.with(|open| open.write(&[Change::PutValue { name, value }], true))
            .map_err(|source| self.unreadable(source))
    }

    pub(super) fn unreadable(&self, source: io::Error) -> Error {
        log_error(&self.dir, source.into())
    }
}

/// Reads and decodes the value stored under `name`, if there is one.
pub(super) fn message<M: Message + Default>(
    open: &dyn Records,
    name: &str,
) -> io::Result<Option<M>> {
    Ok(open.value(name)?.map(|bytes| wire::decode(bytes.as_slice())).transpose()?)
}

pub(super) fn log_id(open: &dyn Records, name: &str) -> io::Result<Option<LogId>> {
    Ok(message::<proto::LogId>(open, name)?.map(Into::into))
}

fn log_error(dir: &Path, source: Cause) -> Error {
    Error::Log { dir: dir.to_owned(), source }
}
