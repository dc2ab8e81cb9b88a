//! Monitors the free space in the file system of the log.
//!
//! A failed write makes the log unusable, so the disk must never become completely full. Commands
//! are rejected while some space is left, and so are snapshots that do not fit. The rest is for
//! what Raft itself writes, which is little.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::storage::Storage;

/// Bytes that must be free for commands and snapshots. 24 MiB of them are for the log's memtables,
/// which are written to disk when they are full.
const RESERVE: u64 = 64 << 20;
/// Bytes that must be free for any entry. It is less than [`RESERVE`], because a new leader has to
/// write an entry too.
const MIN_RESERVE: u64 = RESERVE / 2;
/// How long a measurement is used.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The free space in the file system of a folder.
#[derive(Debug)]
pub(crate) struct Space {
    storage: Arc<dyn Storage>,
    dir: PathBuf,
    /// The free bytes, and when to measure them again.
    free: Mutex<(u64, Option<Instant>)>,
}

impl Space {
    pub(crate) fn of(storage: Arc<dyn Storage>, dir: PathBuf) -> Arc<Self> {
        Arc::new(Self { storage, dir, free: Mutex::new((u64::MAX, None)) })
    }

    /// Whether there is too little space for commands.
    pub(crate) fn is_low(&self) -> bool {
        !self.has_room(0)
    }

    /// Whether there is too little space for any entry.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.free() < MIN_RESERVE
    }

    /// Whether there is room for a file of `size` bytes.
    pub(crate) fn has_room(&self, size: u64) -> bool {
        self.free() >= RESERVE.saturating_add(size)
    }

    fn free(&self) -> u64 {
        let (free, due) = &mut *self.free.lock();
        let now = Instant::now();
        if due.is_none_or(|due| due <= now) {
            *due = Some(now + CHECK_INTERVAL);
            self.update(free);
        }
        *free
    }

    fn update(&self, known: &mut u64) {
        let free = match self.storage.free_space(&self.dir) {
            Ok(free) => free,
            Err(error) => {
                // If the disk has failed, its writes report that.
                tracing::debug!(%error, "cannot determine the free space of the log's disk");
                return;
            }
        };
        let was_low = std::mem::replace(known, free) < RESERVE;
        let is_low = free < RESERVE;
        if was_low == is_low {
            return;
        }
        let dir = self.dir.display();
        if is_low {
            tracing::error!(%dir, free, "the disk of the Raft log is full; commands are rejected");
        } else {
            tracing::info!(%dir, free, "the disk of the Raft log has free space again");
        }
    }
}
