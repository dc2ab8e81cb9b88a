//! The storage of a node's log: RocksDB or a simulated disk.
//!
//! This crate defines the bytes; a [`Storage`] only stores them. A simulated storage also
//! determines how long a write takes. The node then runs on a single thread with a simulated clock.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;

/// The error of a library. Only its text and its causes are used.
pub(crate) type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Opens logs.
pub trait Storage: fmt::Debug + Send + Sync + 'static {
    /// Opens the log in a folder, creating it if it is missing. A log can be open only once at a
    /// time. If it has lost synced batches, the error is an [`io::Error`] of the kind `InvalidData`.
    fn open(&self, dir: &Path) -> Result<Box<dyn Records>, Cause>;

    /// Opens a log for reading, even while it is open elsewhere. `None` if there is no log.
    fn peek(&self, dir: &Path) -> Result<Option<Box<dyn Records>>, Cause>;

    /// Whether the folder has a log.
    fn exists(&self, dir: &Path) -> bool;

    /// Moves a log that is not open to the folder `to`, which does not exist.
    fn set_aside(&self, dir: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(dir, to)
    }

    /// The free bytes on the disk of a folder.
    fn free_space(&self, dir: &Path) -> io::Result<u64> {
        let found = rustix::fs::statvfs(dir)?;
        Ok(found.f_bavail.saturating_mul(found.f_frsize))
    }

    /// The latency of a simulated disk. `None`: writes are real and run on a separate thread.
    fn latency(&self) -> Option<Arc<dyn DiskLatency>> {
        None
    }
}

/// One open log: numbered entries and a few named values.
///
/// A batch is written atomically and is visible at once. After a crash the log contains a prefix of
/// the batches, with at least all up to the last synced one.
pub trait Records: Send + Sync {
    fn value(&self, name: &str) -> io::Result<Option<Vec<u8>>>;

    /// The names of all values.
    fn names(&self) -> io::Result<Vec<String>>;

    /// The entries from `from` on, as of this call.
    fn entries(&self, from: u64) -> io::Result<Entries<'_>>;

    fn last_entry(&self) -> io::Result<Option<(u64, Vec<u8>)>>;

    /// Writes a batch; with `sync`, it and all before it are durable on return.
    fn write(&self, batch: &[Change<'_>], sync: bool) -> io::Result<()>;

    /// Checks the files of the log, and returns whether all seem to exist. Called once a second.
    fn tend(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Writes the whole log to new files, because it has lost some; durable on return.
    fn copy(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Switches to the [copy](Self::copy). The log must not have changed since it was made.
    fn switch_to_copy(self: Box<Self>) -> io::Result<Box<dyn Records>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Entries in order, each with its index.
pub type Entries<'a> = Box<dyn Iterator<Item = io::Result<(u64, Vec<u8>)>> + 'a>;

/// One part of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    PutEntry {
        index: u64,
        value: &'a [u8],
    },
    /// Removes the entries `from..=last`.
    RemoveEntries {
        from: u64,
        last: u64,
    },
    PutValue {
        name: &'a str,
        value: &'a [u8],
    },
    RemoveValue {
        name: &'a str,
    },
}

/// The latency of a simulated disk.
pub trait DiskLatency: Send + Sync + 'static {
    /// Resolves when a batch of `size` bytes has reached the disk.
    fn before_write(&self, size: usize) -> BoxFuture<'static, ()>;

    /// Resolves when the disk acknowledges the batch.
    fn after_write(&self) -> BoxFuture<'static, ()>;
}

/// Where blocking work runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Blocking {
    /// On the runtime's threads for blocking work.
    Threads,
    /// In place: it takes no simulated time.
    Inline,
}

impl Blocking {
    pub(crate) fn of(storage: &dyn Storage) -> Self {
        if storage.latency().is_some() { Self::Inline } else { Self::Threads }
    }

    /// Runs `work`. An error means that it panicked or that the runtime is shutting down.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, tokio::task::JoinError> {
        match self {
            Self::Threads => tokio::task::spawn_blocking(work).await,
            Self::Inline => Ok(work()),
        }
    }
}
