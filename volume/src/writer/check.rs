//! The invariants of the writer. A broken one [stops this volume](crate::Error::Bug) before it can damage data.

use std::collections::BTreeSet;

use torus_blockstore::{BlockKind, BlockRef};
use torus_metadata_core::Head;

use super::Writer;
use crate::snapshot_position::{KeptLog, is_before};

/// How much of the map's memory is checked for each record, on average.
const MAP_BYTES_PER_RECORD: usize = 4096;

impl Writer {
    /// Runs after every event.
    pub(super) fn check(&self) {
        let log = &self.cx.log;
        if self.windows.is_moving() {
            assert!(!log.takes_records(), "the log takes records while it moves");
        }
        // A recovery reads no block before the head, so it would never seal one.
        let Head { position, .. } = self.checkpoints.head();
        assert!(log.is_sealed_before(position.block), "the head has passed an unsealed block");
        if torus_base::is_checking!() {
            log.check(self.windows.end());
            // A pass over a large map after each event would take quadratic time.
            let stride = 1 + self.cx.map.memory() / MAP_BYTES_PER_RECORD;
            if log.sequence().is_multiple_of(stride as u64) {
                self.cx.map.check();
            }
        }
    }

    /// Runs before blocks are deleted. The reclaimer and the sweep are the only judges of what snapshots need: a check of
    /// that would have to read their block tables from the peers.
    pub(super) fn check_deletion(&self, blocks: &[BlockRef]) {
        let identity = self.cx.cluster.identity;
        let head = self.checkpoints.head();
        for block in blocks {
            assert_eq!(block.volume, identity.volume, "{block} belongs to another volume");
            let is_of_head = block.kind == BlockKind::INode
                && self
                    .checkpoints
                    .committed()
                    .is_some_and(|head| head.volume == block.volume && head.inode == block.inode);
            assert!(!is_of_head, "{block} is a part of the head");
            let is_of_log = block.kind == BlockKind::Data && block.inode == identity.inode;
            assert!(!is_of_log || is_before(*block, head), "{block} is in the log after the head");
        }
        if torus_base::is_checking!() {
            self.check_unneeded(blocks.iter().collect());
        }
    }

    fn check_unneeded(&self, blocks: BTreeSet<&BlockRef>) {
        let volume = self.cx.volume();
        if let Some(kept) = self.cx.cluster.view.read().volume(volume, KeptLog::of) {
            // Former generations have blocks that a crash has left, which are no part of the log.
            let inode = self.cx.cluster.identity.inode;
            let block = blocks.iter().find(|block| block.inode == inode && kept.has(***block));
            assert_eq!(block, None, "the history keeps a block that is deleted");
        }
        // The table names the sources of a forwarding until the map has adopted it.
        if !self.cx.awaits_adoption() {
            for (_, entry) in self.cx.map.table.iter().filter(|(_, entry)| entry.live > 0) {
                assert!(!blocks.contains(&entry.block), "the map still names {entry:?}");
            }
        }
    }
}
