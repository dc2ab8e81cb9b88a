//! Sends the seals of full blocks in groups. A seal makes a peer sync, and the flushes of other volumes wait for that.
//!
//! Seals are held back until there are enough, until a flush or a checkpoint needs them, or for a short time.

use std::time::Duration;

use torus_blockstore::{BlockRef, PeerId, Seal};

use super::{Event, Writer};

/// Until a seal is sent, nobody notices that a peer is silent.
const HELD_FOR: Duration = Duration::from_millis(200);
/// So many groups may be unsealed, so that the peers receive blocks while they sync others.
const GROUPS: usize = 4;

pub(super) struct Seals {
    held: Vec<(Vec<PeerId>, BlockRef, Seal)>,
    /// The most blocks that may be unsealed. They count by their size before compression, as the journal has that.
    most_open: usize,
    is_timer_running: bool,
}

impl Seals {
    /// Unsealed blocks stay in memory. They may take as much as the write buffer.
    pub(super) fn new(buffer_bytes: usize, block_size: u32) -> Self {
        let most_open = (buffer_bytes / block_size as usize).clamp(2 * GROUPS, 32 * GROUPS);
        Self { held: Vec::new(), most_open, is_timer_running: false }
    }

    pub(super) fn hold(&mut self, peers: Vec<PeerId>, block: BlockRef, seal: Seal) {
        self.held.push((peers, block, seal));
    }

    /// The blocks are sealed as the log moves to other peers.
    pub(super) fn clear(&mut self) {
        self.held.clear();
    }
}

impl Writer {
    /// By how many bytes the unsealed blocks exceed their limit. A single one never does, as only more records could close it.
    pub(super) fn unsealed_excess(&self) -> usize {
        let blocks = self.log.open_plain_blocks().saturating_sub(self.seals.most_open);
        if self.log.open_blocks() > 1 {
            blocks * self.cluster.identity.block_size as usize
        } else {
            0
        }
    }

    pub(super) fn continue_seals(&mut self) {
        if self.seals.held.is_empty() {
            return;
        }
        if self.seals.held.len() * GROUPS >= self.seals.most_open || self.unsealed_excess() > 0 {
            self.send_seals();
        } else if !std::mem::replace(&mut self.seals.is_timer_running, true) {
            self.start(tokio::time::sleep(HELD_FOR), |()| Event::SealsDue);
        }
    }

    pub(super) fn seals_due(&mut self) {
        self.seals.is_timer_running = false;
        self.send_seals();
    }

    pub(super) fn send_seals(&mut self) {
        for (peers, block, seal) in std::mem::take(&mut self.seals.held) {
            let done = self.cluster.pool.seal(peers, block, self.cluster.identity.epoch, seal);
            self.start(done, move |result| Event::Sealed(block.index, result));
        }
    }
}
