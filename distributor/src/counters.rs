//! What a peer has done since its start.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use torus_blockstore::ScrubPosition;
use torus_metadata_core::Latency;

/// The work of the store.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreCounters {
    /// Appends and whole blocks, without their syncs.
    pub writes: Latency,
    pub syncs: Latency,
    /// Requests that the disk has failed.
    pub errors: u64,
    /// Damaged copies that were found, by a scrub or by a reader.
    pub damaged: u64,
    pub repaired: u64,
    pub(crate) scrub: ScrubPosition,
}

/// The data connections that others have made to this peer.
#[derive(Debug, Default)]
pub struct Traffic {
    pub connections: Count,
    /// Requests without a reply.
    pub queue: Count,
    pub received_bytes: Count,
    pub sent_bytes: Count,
}

/// A number that threads share.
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
