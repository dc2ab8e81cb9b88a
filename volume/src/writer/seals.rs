//! Groups the seals of full blocks. A seal makes a peer sync, and the flushes of other volumes wait for that. Pure.
//!
//! Seals are held back until there are enough, until a flush or a checkpoint needs them, or for a short time.

use std::time::Duration;

use torus_blockstore::{BlockIndex, BlockRef, PeerId, Seal};

use crate::log::{Log, PoolOp};

/// The longest time for which a seal is held back. Until it is sent, nobody notices that a peer is silent.
pub(super) const HELD_FOR: Duration = Duration::from_millis(200);
/// So many groups may be unsealed, so that the peers receive blocks while they sync others.
const GROUPS: usize = 4;

pub(super) struct Seals {
    held: Vec<(Vec<PeerId>, BlockRef, Seal)>,
    /// The most blocks that may be unsealed. They count by their size before compression, as the journal has that.
    most_open: usize,
}

impl Seals {
    /// Unsealed blocks stay in memory. They may take as much as the write buffer.
    pub(super) fn new(buffer_bytes: usize, block_size: u32) -> Self {
        let most_open = (buffer_bytes / block_size as usize).clamp(2 * GROUPS, 32 * GROUPS);
        Self { held: Vec::new(), most_open }
    }

    pub(super) fn hold(&mut self, peers: Vec<PeerId>, block: BlockRef, seal: Seal) {
        self.held.push((peers, block, seal));
    }

    /// Takes the seals of the blocks that are ready.
    pub(super) fn take(&mut self, is_ready: impl Fn(BlockIndex) -> bool) -> Vec<PoolOp> {
        let ready = self.held.extract_if(.., |(_, block, _)| is_ready(block.index));
        ready.map(|(peers, block, seal)| PoolOp::Seal { peers, block, seal }).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn are_due(&self, log: &Log, is_ready: impl Fn(BlockIndex) -> bool) -> bool {
        let ready = self.held.iter().filter(|(_, block, _)| is_ready(block.index)).count();
        ready > 0 && (ready * GROUPS >= self.most_open || self.excess(log) > 0)
    }

    /// By how many blocks the unsealed ones exceed their limit. A single one never does, as only more records could close it.
    pub(super) fn excess(&self, log: &Log) -> usize {
        match log.open_blocks() {
            0 | 1 => 0,
            _ => log.open_plain_blocks().saturating_sub(self.most_open),
        }
    }
}
