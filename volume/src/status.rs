//! What the handles of a volume know without asking its task.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, watch};

use crate::Error;
use crate::compression::Compressor;

/// The most bytes of large writes that enter the buffer at a time, in KiB.
const LARGE_WRITES: u32 = 4 << 10;

/// Clones share the state.
#[derive(Clone, Debug)]
pub(crate) struct Status(Arc<SharedStatus>);

#[derive(Debug)]
struct SharedStatus {
    /// In bytes.
    size: AtomicU64,
    unanswered: Mutex<Error>,
    has_failed: watch::Sender<bool>,
    /// Whether the buffer has room for large writes.
    has_room: watch::Sender<bool>,
    large_writes: Semaphore,
    compressor: Compressor,
}

impl Status {
    /// `unanswered` is the error of requests that the task drops without an answer.
    pub(crate) fn new(size: u64, unanswered: Error) -> Self {
        Self(Arc::new(SharedStatus {
            size: AtomicU64::new(size),
            unanswered: Mutex::new(unanswered),
            has_failed: watch::Sender::new(false),
            has_room: watch::Sender::new(true),
            large_writes: Semaphore::new(LARGE_WRITES as usize),
            compressor: Compressor::default(),
        }))
    }

    pub(crate) fn size(&self) -> u64 {
        self.0.size.load(Ordering::Acquire)
    }

    pub(crate) fn set_size(&self, size: u64) {
        self.0.size.store(size, Ordering::Release);
    }

    pub(crate) fn compressor(&self) -> &Compressor {
        &self.0.compressor
    }

    pub(crate) fn set_room(&self, has_room: bool) {
        self.0.has_room.send_if_modified(|known| std::mem::replace(known, has_room) != has_room);
    }

    /// Waits until the buffer has room for a large write of this many bytes, and reserves it.
    pub(crate) async fn room_for(&self, length: usize) -> Option<SemaphorePermit<'_>> {
        let size = u32::try_from(length >> 10).map_or(LARGE_WRITES, |size| size.min(LARGE_WRITES));
        let reserved = self.0.large_writes.acquire_many(size).await.ok();
        // Neither the semaphore nor the channel is ever closed, so this cannot fail.
        drop(self.0.has_room.subscribe().wait_for(|has_room| *has_room).await);
        reserved
    }

    /// The error of requests that the task dropped.
    pub(crate) fn unanswered(&self) -> Error {
        self.0.unanswered.lock().clone()
    }

    pub(crate) fn set_unanswered(&self, error: Error) {
        *self.0.unanswered.lock() = error;
    }

    /// The volume has failed with this error.
    pub(crate) fn fail(&self, error: Error) {
        self.set_unanswered(error);
        self.0.has_failed.send_replace(true);
    }

    pub(crate) fn has_failed(&self) -> bool {
        *self.0.has_failed.borrow()
    }

    /// Waits until the volume has failed.
    pub(crate) async fn failed(&self) -> Error {
        // The sender lives as long as `self`, so this cannot fail.
        drop(self.0.has_failed.subscribe().wait_for(|has_failed| *has_failed).await);
        self.unanswered()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn large_writes_wait_for_room_and_for_each_other() {
        let status = Status::new(0, Error::Closed);
        let room = || status.room_for(3 << 20).now_or_never().flatten();
        let first = room().expect("the buffer is empty");
        assert!(room().is_none(), "two are too much at once");
        drop(first);
        status.set_room(false);
        assert!(room().is_none());
        status.set_room(true);
        assert!(room().is_some());
        assert!(status.room_for(usize::MAX).now_or_never().is_some(), "the largest one may enter");
    }
}
