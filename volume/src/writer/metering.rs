//! Counts what only the writer knows.

use std::sync::Arc;

use torus_blockstore::{Complaint, PeerId};
use torus_metadata_core::Meter;

use crate::map::Map;

pub(super) struct Metering {
    meter: Arc<Meter>,
    /// Stored bytes of the map that are counted, or are older than the meter.
    counted: u64,
}

impl Metering {
    pub(super) fn new(meter: Arc<Meter>, map: &Map) -> Self {
        Self { meter, counted: stored(map) }
    }

    pub(super) fn count_cache_hit(&self) {
        self.meter.lock().counters.cache_hits += 1;
    }

    pub(super) fn note_complaints(&self, complaints: Vec<(PeerId, Complaint)>) {
        self.meter.lock().complaints = complaints;
    }

    pub(super) fn count_space(&mut self, map: &Map) {
        let mut reading = self.meter.lock();
        let totals = map.table.totals();
        reading.counters.stored_bytes += stored(map).saturating_sub(self.counted);
        reading.garbage = totals.own_bytes.saturating_sub(totals.live_bytes());
        self.counted = stored(map);
    }
}

fn stored(map: &Map) -> u64 {
    map.written.log + map.written.inodes
}
