//! What a writer has sent, or holds back.

use tokio::sync::oneshot;

use super::flight::Flight;
use super::lanes::Lanes;
use super::seals::Seals;
use crate::Options;

/// The bytes that may always be in flight to each peer.
const FLIGHT_LEAST: usize = 1 << 20;

pub(super) struct Outgoing {
    pub(super) flight: Flight,
    pub(super) seals: Seals,
    pub(super) lanes: Lanes,
    /// Says whether the last delegated append has succeeded.
    pub(super) last_delegated: Option<oneshot::Receiver<bool>>,
}

impl Outgoing {
    pub(super) fn new(options: &Options, block_size: u32) -> Self {
        Self {
            flight: Flight::new(FLIGHT_LEAST, options.buffer_bytes / 2),
            seals: Seals::new(options.buffer_bytes, block_size),
            lanes: Lanes::new(options.buffer_bytes / 2),
            last_delegated: None,
        }
    }

    pub(super) fn tick(&mut self) {
        self.flight.restart();
        self.lanes.tick();
    }

    /// Drops what is held back. For a log that moves, as that stores and seals its blocks, or that has failed.
    pub(super) fn drop_held(&mut self) {
        self.seals.take(|_| true);
        self.lanes.clear();
        self.last_delegated = None;
    }
}
