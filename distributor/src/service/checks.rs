//! Syncs and checks the disk, and keeps track of how long that takes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use torus_blockstore::Error;

use super::disk_times::DiskTimes;
use super::failure::to_refusal;
use super::{Due, StoreService};
use crate::protocol::PADDING;
use crate::{Attempt, Refusal, Response};

/// Up to this many bytes written between two checks are assumed not to delay reads.
const LIGHT_WRITES: u64 = 16 << 20;

#[derive(Debug, Default)]
pub(super) struct Timers {
    pub(super) syncs: Mutex<DiskTimes>,
    pub(super) reads: Mutex<DiskTimes>,
    /// The bytes written since the last check.
    written_bytes: AtomicU64,
    write_back: Notify,
}

impl Timers {
    pub(super) fn count_written(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl StoreService {
    /// Performs an operation on the disk itself, whatever is cached. Blocks the thread.
    pub fn attempt(&self, attempt: Attempt) -> Result<(), Refusal> {
        let unless_full =
            |error: Error| if error.is_out_of_space() { Refusal::Full } else { self.refuse(error) };
        match attempt {
            Attempt::Read => self
                .store
                .check_reads()
                .map_err(to_refusal)
                .inspect_err(|_| self.counters().failed_reads += 1),
            Attempt::Sync => self.store.check_syncs().map_err(|error| self.refuse(error)),
            Attempt::StartIntentLog => self.store.start_intent_log().map_err(unless_full),
            Attempt::RecordSyncedLengths => self.store.record_synced_lengths().map_err(unless_full),
            Attempt::WriteBack => self.count_failure(self.store.write_back()),
            Attempt::Stamp(stamp) => {
                self.sync()?;
                self.store.save_stamp(stamp).map_err(to_refusal)
            }
            Attempt::StoreFences => self.fences.store().map_err(|error| self.refuse(error)),
            Attempt::Fence(volume, epoch) => {
                self.fences.raise(volume, epoch).map(drop).map_err(|error| self.refuse(error))
            }
        }
    }

    /// Times a check of the disk. The sync is the last check of a round, so it resets the count of written bytes.
    pub(crate) async fn time_check<T>(
        &self,
        attempt: Attempt,
        check: impl Future<Output = T>,
    ) -> T {
        let Timers { syncs, reads, written_bytes, .. } = &self.timers;
        let times = if attempt == Attempt::Read { reads } else { syncs };
        times.lock().begin_check(Instant::now());
        let result = check.await;
        let bytes = match attempt {
            Attempt::Read => written_bytes.load(Ordering::Relaxed).saturating_sub(LIGHT_WRITES),
            _ => written_bytes.swap(0, Ordering::Relaxed),
        };
        times.lock().end_check(bytes, Instant::now());
        result
    }

    /// Syncs the store. Replies that are due [`Due::AfterSync`] can then be sent.
    pub fn sync(&self) -> Result<(), Refusal> {
        self.sync_through(self.store.next_sync())
    }

    /// Like [`sync`](Self::sync), for the replies that wait for the sync with this number.
    pub(crate) fn sync_through(&self, number: u64) -> Result<(), Refusal> {
        self.count_failure(self.store.sync_through(number))?;
        if self.store.is_write_back_due() {
            self.timers.write_back.notify_waiters();
        }
        Ok(())
    }

    /// Returns when a sync finds that the store needs a write-back.
    pub(crate) async fn write_back_due(&self) {
        self.timers.write_back.notified().await;
    }

    pub(super) fn count_failure(&self, synced: Result<(), Error>) -> Result<(), Refusal> {
        synced.map_err(|error| self.refuse(error)).inspect_err(|_| self.counters().errors += 1)
    }

    /// Counts a sync that requests have waited for. It is public for the simulation.
    #[doc(hidden)]
    pub fn record_sync(&self, took: Duration) {
        self.counters().syncs.record(took);
        self.timers.syncs.lock().record(took);
    }

    /// Counts a read that was not cached.
    pub(crate) fn record_read(&self, took: Duration) {
        self.timers.reads.lock().record(took);
    }

    /// Answers a probe. The probes of all clients share their syncs, so they hold no threads while the disk hangs.
    pub(super) fn probe(&self, sync: bool) -> (Response, Due) {
        if sync {
            self.store.force_next_sync();
        }
        (Response::Data(Bytes::from_static(&PADDING)), if sync { Due::AfterSync } else { Due::Now })
    }
}
