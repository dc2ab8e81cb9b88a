//! Decides which blocks of the volume are deleted, and when.
//!
//! There are two ways:
//!
//! - *Dead blocks*, which a new checkpoint no longer needs, are deleted as soon as it is the head,
//!   unless a snapshot may need them: those that are older than a snapshot are kept.
//! - A *sweep* finds everything else: the blocks of deleted snapshots and of heads that a restore
//!   replaced, and what crashed writers, absent peers and interrupted moves have left. It runs when
//!   there may be such blocks, and every hour.
//!
//! Both ways end in one queue. Its blocks are deleted when all reads that may use them have ended.
//!
//! Pure: [`sweep`](super::sweep) does the I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use torus_blockstore::{BlockKind, BlockRef, INodeRef, PeerId};
use torus_metadata::{Head, LogPosition, SnapshotId, Volume as Metadata};

use super::Reply;
use super::reads::{Mark, Reads};
use crate::Error;
use crate::checkpoint::{Dead, blocks_of_inode};
use crate::read::ReadGuard;

/// Delay before a sweep is repeated that failed or missed peers, in ticks (fifteen seconds).
const RETRY_TICKS: u32 = 3;
/// Interval of sweeps, in ticks (an hour).
const SWEEP_TICKS: u32 = 720;

/// Why the peers may store blocks that nothing needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Reasons {
    /// A snapshot was deleted, or the last writer left something behind.
    is_urgent: bool,
    /// Dead blocks were kept for a snapshot that may not need them. That is so if it was taken
    /// before a restore of an older one.
    has_kept_blocks: bool,
    /// These peers missed deletions, or have data of a failed append.
    peers: BTreeSet<PeerId>,
}

/// The blocks that only snapshots need, each under the checkpoint of one of them.
pub(super) type Kept = BTreeMap<INodeRef, Vec<BlockRef>>;

/// A sweep to be made.
#[derive(Debug)]
pub(super) struct Sweep {
    /// The heads of the snapshots that keep data.
    pub(super) snapshots: Vec<Head>,
    /// The same for a snapshot that keeps only its map.
    pub(super) map: Option<Head>,
    /// What former sweeps have found.
    pub(super) kept: Kept,
    /// If not empty, the sweep is only useful when one of these peers answers.
    pub(super) awaited: BTreeSet<PeerId>,
    /// To be held while the table of the current head is read, which keeps its blocks.
    pub(super) reader: ReadGuard,
}

/// The result of a sweep.
#[derive(Debug)]
pub(super) struct Swept {
    /// Blocks that nothing needs.
    pub(super) unneeded: Vec<BlockRef>,
    /// Peers that did not list their blocks.
    pub(super) missed: BTreeSet<PeerId>,
    pub(super) kept: Kept,
}

pub(super) struct Reclaimer {
    snapshots: BTreeMap<SnapshotId, Head>,
    /// The one of them that keeps only its map. No such snapshot is taken while the volume is open.
    map: Option<SnapshotId>,
    kept: Kept,
    reads: Reads,
    /// Blocks that the checkpoint in progress no longer needs, but the current head does.
    dead: Vec<BlockRef>,
    /// Blocks that nothing needs, oldest first. Reads that started before the mark may use them.
    queue: VecDeque<(Mark, Vec<BlockRef>)>,
    deletions: usize,
    /// Number of blocks whose deletion has started, but whose space the peers may not report as
    /// free yet.
    unreported: u64,
    reasons: Reasons,
    /// The reasons of the sweep in progress.
    sweeping: Option<Reasons>,
    ticks_to_sweep: u32,
    /// Whether the last sweep was for a checkpoint that waits for space.
    must_repeat: bool,
    /// Callers that wait until there is nothing more to do now.
    waiting: Vec<Reply<bool>>,
}

impl Reclaimer {
    pub(super) fn new(volume: &Metadata) -> Self {
        let snapshots =
            volume.snapshots.iter().map(|snapshot| (snapshot.id, snapshot.head.clone()));
        let is_urgent = !volume.is_clean;
        Self {
            snapshots: snapshots.collect(),
            map: volume.snapshots.iter().find(|it| !it.keeps_data()).map(|it| it.id),
            kept: Kept::new(),
            reads: Reads::default(),
            dead: Vec::new(),
            queue: VecDeque::new(),
            deletions: 0,
            unreported: 0,
            reasons: Reasons { is_urgent, ..Reasons::default() },
            sweeping: None,
            ticks_to_sweep: if is_urgent { 0 } else { SWEEP_TICKS },
            must_repeat: false,
            waiting: Vec::new(),
        }
    }

    /// A guard to be held by a read until it has ended.
    pub(super) fn reader(&self) -> ReadGuard {
        self.reads.begin()
    }

    /// The number of snapshots, if the peers store only blocks that these or the head need.
    pub(super) fn swept_snapshots(&self) -> Option<u64> {
        let is_clean = self.dead.is_empty()
            && self.queue.is_empty()
            && self.deletions == 0
            && self.sweeping.is_none()
            && self.reasons == Reasons::default();
        is_clean.then_some(self.snapshots.len() as u64)
    }

    /// Answers `reply` when there is nothing more to do now, with whether nothing is left for
    /// later.
    pub(super) fn wait(&mut self, reply: Reply<bool>) {
        self.waiting.push(reply);
    }

    /// Answers the callers that wait, if there is nothing more to do now.
    pub(super) fn answer_waiting(&mut self) {
        if !self.is_busy() {
            let is_clean = self.swept_snapshots().is_some();
            for reply in self.waiting.drain(..) {
                // The requester may be gone, here and below.
                let _ = reply.send(Ok(is_clean));
            }
        }
    }

    /// Fails all callers that wait.
    pub(super) fn fail(&mut self, error: &Error) {
        for reply in self.waiting.drain(..) {
            let _ = reply.send(Err(error.clone()));
        }
    }

    fn is_busy(&self) -> bool {
        let is_sweeping = self.sweeping.is_some() || self.ticks_to_sweep == 0;
        is_sweeping || self.deletions > 0 || !self.queue.is_empty()
    }

    /// Whether space is being freed. Includes blocks that wait for the checkpoint in progress, and
    /// deletions that the peers may not have reported yet.
    pub(super) fn is_freeing_space(&self) -> bool {
        self.is_busy() || self.pending_blocks() > 0
    }

    /// Number of blocks whose space the peers are about to report as free.
    pub(super) fn pending_blocks(&self) -> u64 {
        let queued = self.queue.iter().map(|(_, blocks)| blocks.len()).sum::<usize>();
        (self.dead.len() + queued) as u64 + self.unreported
    }

    /// The volume is being closed. Peers that missed deletions are retried once. A sweep for other
    /// reasons is left to the next writer.
    pub(super) fn close(&mut self) {
        if !self.reasons.peers.is_empty() {
            self.ticks_to_sweep = 0;
        }
    }

    /// Whether closing must wait for work in progress. It does not wait for reads, which may never
    /// end.
    pub(super) fn is_closing(&self) -> bool {
        self.deletions > 0 || self.sweeping.is_some()
    }

    /// These peers failed an append. They may hold blocks that no other peer has and that no table
    /// lists.
    pub(super) fn peers_failed(&mut self, peers: &[PeerId]) {
        self.reasons.peers.extend(peers);
        self.ticks_to_sweep = self.ticks_to_sweep.min(RETRY_TICKS);
    }

    /// A snapshot of this head was taken.
    pub(super) fn pin(&mut self, id: SnapshotId, head: &Head) {
        self.snapshots.insert(id, head.clone());
    }

    /// Only this writer takes snapshots; other clients delete them. So a snapshot that the metadata
    /// update does not have yet may be newer than the update, and the update may have snapshots
    /// whose commit was never answered.
    pub(super) fn metadata_changed(&mut self, volume: &Metadata) {
        let exist: BTreeSet<SnapshotId> = volume.snapshots.iter().map(|it| it.id).collect();
        let known = self.snapshots.len();
        self.snapshots.retain(|id, _| exist.contains(id) || *id > volume.last_snapshot_id);
        if self.snapshots.len() < known {
            self.reasons.is_urgent = true;
            self.ticks_to_sweep = 0;
        }
        self.snapshots.extend(volume.snapshots.iter().map(|it| (it.id, it.head.clone())));
    }

    /// The end of the log that snapshots may need.
    pub(super) fn pinned(&self) -> Option<LogPosition> {
        self.snapshots.values().map(|head| head.position).max()
    }

    /// A checkpoint that does not need these blocks is prepared.
    pub(super) fn mark_pending(&mut self, dead: &Dead, block_size: u32) {
        let inodes = dead.inodes.iter();
        let inodes = inodes.flat_map(|(name, length)| blocks_of_inode(*name, *length, block_size));
        let may_be_needed = |block: &BlockRef| {
            let keeps = |id| block.kind == BlockKind::INode || Some(id) != self.map;
            self.snapshots.iter().any(|(id, head)| keeps(*id) && is_before(block, head))
        };
        let (kept, free): (Vec<BlockRef>, Vec<BlockRef>) =
            dead.blocks.iter().copied().chain(inodes).partition(may_be_needed);
        self.reasons.has_kept_blocks |= !kept.is_empty();
        self.dead.extend(free);
    }

    /// The checkpoint is the head now.
    pub(super) fn checkpoint_committed(&mut self) {
        let dead = std::mem::take(&mut self.dead);
        self.delete(dead);
        if std::mem::take(&mut self.must_repeat) {
            self.ticks_to_sweep = 0;
        }
    }

    /// Deletes blocks that reads from now on cannot find.
    fn delete(&mut self, blocks: Vec<BlockRef>) {
        if !blocks.is_empty() {
            self.queue.push_back((self.reads.mark(), blocks));
        }
    }

    /// Takes the blocks from the queue that no read can use.
    pub(super) fn next_deletion(&mut self) -> Option<Vec<BlockRef>> {
        let mut blocks = Vec::new();
        while let Some((mark, next)) = self.queue.front_mut()
            && self.reads.is_passed(*mark)
        {
            blocks.append(next);
            self.queue.pop_front();
        }
        if blocks.is_empty() {
            return None;
        }
        self.deletions += 1;
        self.unreported += blocks.len() as u64;
        Some(blocks)
    }

    /// A deletion has ended, except on these peers.
    pub(super) fn deleted(&mut self, failed: &[PeerId]) {
        self.deletions -= 1;
        if !failed.is_empty() {
            self.peers_failed(failed);
        }
    }

    /// The peers have reported the space of this many deleted blocks.
    pub(super) fn reported(&mut self, blocks: u64) {
        self.unreported -= blocks;
    }

    pub(super) fn tick(&mut self) {
        self.ticks_to_sweep = self.ticks_to_sweep.saturating_sub(1);
    }

    /// Starts a sweep if one is due. One that is not `final` frees what it can for a checkpoint that waits
    /// for space, and is repeated after that.
    pub(super) fn begin_sweep(&mut self, is_closing: bool, is_final: bool) -> Option<Sweep> {
        let awaited = match self.reasons.is_urgent {
            true => BTreeSet::new(),
            false => self.reasons.peers.clone(),
        };
        let is_useful = !is_closing || !awaited.is_empty() || !is_final;
        if self.ticks_to_sweep > 0 || !is_useful || self.sweeping.is_some() {
            return None;
        }
        self.sweeping = Some(self.reasons.clone());
        (self.ticks_to_sweep, self.must_repeat) = (RETRY_TICKS, !is_final);
        if is_final {
            (self.reasons, self.ticks_to_sweep) = (Reasons::default(), SWEEP_TICKS);
        }
        let exist: BTreeSet<_> = self.snapshots.values().map(Head::inode_ref).collect();
        self.kept.retain(|checkpoint, _| exist.contains(checkpoint));
        let mut snapshots = self.snapshots.clone();
        let map = self.map.and_then(|id| snapshots.remove(&id));
        Some(Sweep {
            snapshots: snapshots.into_values().collect(),
            map,
            kept: self.kept.clone(),
            awaited,
            reader: self.reader(),
        })
    }

    /// The sweep has ended. Without a result, it is repeated later.
    pub(super) fn swept(&mut self, result: Option<Swept>) {
        let Some(before) = self.sweeping.take() else { return };
        let missed = match result {
            Some(Swept { unneeded, missed, kept }) => {
                self.kept = kept;
                self.delete(unneeded);
                missed
            }
            None => {
                self.reasons.is_urgent |= before.is_urgent;
                self.reasons.has_kept_blocks |= before.has_kept_blocks;
                self.ticks_to_sweep = self.ticks_to_sweep.min(RETRY_TICKS);
                before.peers
            }
        };
        if !missed.is_empty() {
            self.reasons.peers.extend(missed);
            self.ticks_to_sweep = self.ticks_to_sweep.min(RETRY_TICKS);
        }
    }
}

/// Whether the block was written before the checkpoint of this head. Only then may the head need
/// it. Later blocks belong to the log after it, to later checkpoints, or to a later writer.
pub(super) fn is_before(block: &BlockRef, head: &Head) -> bool {
    let LogPosition { inode, block: index, .. } = head.position;
    match block.kind {
        BlockKind::Data => (block.inode, block.index) < (inode, index),
        BlockKind::INode => {
            block.inode < inode || (head.volume == block.volume && block.inode <= head.inode)
        }
    }
}

#[cfg(test)]
mod tests;
