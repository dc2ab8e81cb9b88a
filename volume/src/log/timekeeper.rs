//! Keeps the [`Clock`] of a log that has [clock records](ClockRecord). Pure.

use torus_metadata_core::Clock;

use crate::record::{ClockRecord, ExtentKind, Header, PAGE, RecordExtent, Stamp};

/// The clock at the end of a log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timekeeper {
    pub(crate) clock: Clock,
    /// The size of the volume, in bytes.
    pub(crate) size: u64,
}

impl Timekeeper {
    /// The clock record for the next writes. If the wall clock goes back, the timestamp stays until it has caught up.
    pub(super) fn record(&mut self, stamp: Option<Stamp>) -> ClockRecord {
        if let Some(Stamp { second, size }) = stamp {
            self.clock.second = self.clock.second.max(second);
            self.size = size;
        }
        let Clock { second, written, trimmed, .. } = self.clock;
        ClockRecord { stamp: Stamp { second, size: self.size }, written, trimmed }
    }

    /// Adds a record of a client's writes to the totals.
    pub(super) fn count(&mut self, extents: &[RecordExtent]) {
        for extent in extents {
            let total = match extent.kind {
                ExtentKind::Data => &mut self.clock.written,
                ExtentKind::Zero => &mut self.clock.trimmed,
            };
            *total = total.saturating_add(u64::from(extent.count) * u64::from(PAGE));
        }
    }

    /// Advances the clock past a block that a recovery has found.
    pub(crate) fn pass(&mut self, headers: &[Header]) {
        self.clock.blocks += 1;
        for header in headers {
            if let Some(record) = &header.clock {
                self.record(Some(record.stamp));
                self.clock.written = record.written;
                self.clock.trimmed = record.trimmed;
            }
            self.count(&header.extents);
        }
    }
}
