//! Counters of a peer's activity since its start.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use torus_blockstore::ScrubPosition;
use torus_metadata_core::Latency;

/// Counters of the store's operations.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreCounters {
    /// The latency of appends and of writes of whole blocks, without their syncs.
    pub writes: Latency,
    pub syncs: Latency,
    /// The number of requests that failed with a disk error.
    pub errors: u64,
    /// The reads that the disk has failed.
    pub failed_reads: u64,
    /// Damaged copies that were found, by a scrub or by a reader.
    pub damaged: u64,
    pub repaired: u64,
    pub(crate) scrub: ScrubPosition,
}

/// Counters of a peer's incoming data connections.
#[derive(Debug, Default)]
pub struct Traffic {
    pub connections: Count,
    /// The number of requests that have no reply yet.
    pub queue: Count,
    pub received_bytes: Count,
    pub sent_bytes: Count,
}

/// A counter that threads share.
#[derive(Debug, Default)]
pub struct Count(AtomicU64);

impl Count {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, more: u64) {
        self.0.fetch_add(more, Ordering::Relaxed);
    }
}

/// Adds one to a count until it is dropped.
pub(crate) struct Counted {
    pub(crate) traffic: Arc<Traffic>,
    count: fn(&Traffic) -> &Count,
}

impl Counted {
    pub(crate) fn new(traffic: &Arc<Traffic>, count: fn(&Traffic) -> &Count) -> Self {
        count(traffic).add(1);
        Self { traffic: Arc::clone(traffic), count }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        (self.count)(&self.traffic).0.fetch_sub(1, Ordering::Relaxed);
    }
}
