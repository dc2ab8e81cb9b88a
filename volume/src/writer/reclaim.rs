//! Decides which blocks of the volume are deleted, and when.
//!
//! There are two ways:
//!
//! - *Dead blocks*, which a new checkpoint no longer needs, are deleted as soon as it is the head,
//!   unless a snapshot may need them: those that are older than a snapshot are kept.
//! - A *sweep* finds everything else: the blocks of deleted snapshots and of heads that a restore
//!   replaced, and what crashed writers, absent peers and interrupted moves have left. It runs when
//!   there may be such blocks, and every hour. It also deletes the sources of forwardings.
//!
//! Both ways end in one queue. Its blocks are deleted when all reads that may use them have ended.
//!
//! Pure: `pump.rs` starts the deletions and sweeps that it chooses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use torus_blockstore::{BlockKind, BlockRef, INodeIndex, INodeRef, PeerId, VolumeId};
use torus_metadata_core::{Compaction, Head, SnapshotId, Volume as Metadata};

use super::reads::{Mark, Reads};
use crate::Error;
use crate::block_bits::BlockBits;
use crate::checkpoint::{Dead, blocks_of_inode};
use crate::forwarding::unmarked;
use crate::planted::{InjectedBug, is_planted};
use crate::read::ReadGuard;
use crate::request::Reply;
use crate::snapshot_position::{KeptLog, SnapshotPosition};
use crate::sweep::{DELETED_AT_ONCE, Kept, Scope, Sweep, Swept, open_from};

/// Delay before a sweep is repeated that failed or missed peers, in ticks (fifteen seconds).
const RETRY_TICKS: u32 = 3;
/// Interval of sweeps, in ticks (an hour).
const SWEEP_TICKS: u32 = 720;

/// Deletions that run at the same time.
const DELETIONS_MAX: usize = 16;

/// Why the peers may store blocks that nothing needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Reasons {
    /// Any block may be unneeded, for example as the last writer left something behind.
    is_urgent: bool,
    /// These snapshots were deleted, or forwardings were dropped. A sweep of a few blocks is enough.
    deleted: Option<BTreeSet<SnapshotId>>,
    /// Dead blocks were kept for a snapshot that may not need them. That is so if it was taken
    /// before a restore of an older one.
    has_kept_blocks: bool,
    /// These peers missed deletions, or have data of a failed append.
    peers: BTreeSet<PeerId>,
}

pub(super) struct Reclaimer {
    volume: VolumeId,
    lineage: u64,
    compaction: Compaction,
    /// Compactions from this ID on may not have ended.
    open_from: INodeIndex,
    /// With their checkpoints.
    snapshots: BTreeMap<SnapshotId, (SnapshotPosition, INodeRef)>,
    /// The one of them that keeps only its map. No such snapshot is taken while the volume is open.
    map: Option<SnapshotId>,
    /// What former sweeps have found, and the log that was kept then.
    kept: Kept,
    swept_log: KeptLog,
    log: KeptLog,
    reads: Reads,
    /// Blocks that the checkpoint in progress no longer needs, but the current head does.
    dead: Vec<BlockRef>,
    /// Blocks that nothing needs, oldest first. Reads that started before the mark may use them.
    queue: VecDeque<(Mark, BlockBits)>,
    queued: u64,
    deletions: usize,
    /// Number of blocks that are being deleted, and of those deleted ones that a peer may still report as used.
    deleting: u64,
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
        let is_urgent = !volume.is_clean && volume.unswept.is_empty();
        let deleted = Some(volume.unswept.clone()).filter(|it| !it.is_empty());
        Self {
            volume: volume.id,
            lineage: volume.lineage,
            compaction: volume.compaction.clone(),
            open_from: open_from(volume),
            snapshots: snapshots_of(volume).collect(),
            map: volume.snapshots.iter().find(|it| !it.keeps_data()).map(|it| it.id),
            kept: Kept::new(),
            swept_log: KeptLog::of(volume),
            log: KeptLog::of(volume),
            reads: Reads::default(),
            dead: Vec::new(),
            queue: VecDeque::new(),
            queued: 0,
            deletions: 0,
            deleting: 0,
            unreported: 0,
            reasons: Reasons { is_urgent, deleted, ..Reasons::default() },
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
        let is_sweeping =
            self.sweeping.is_some() || self.ticks_to_sweep == 0 || self.reasons.deleted.is_some();
        is_sweeping || self.deletions > 0 || !self.queue.is_empty()
    }

    /// Whether space is being freed. Includes blocks that wait for the checkpoint in progress, and
    /// deletions that the peers may not have reported yet.
    pub(super) fn is_freeing_space(&self) -> bool {
        self.is_busy() || self.pending_blocks() > 0
    }

    /// Number of blocks whose space the peers are about to report as free.
    pub(super) fn pending_blocks(&self) -> u64 {
        self.undeleted_blocks() + self.unreported
    }

    /// The same without those that are deleted. A peer that works reports them within a round trip.
    pub(super) fn undeleted_blocks(&self) -> u64 {
        self.dead.len() as u64 + self.queued + self.deleting
    }

    /// The volume is being closed. Peers that missed deletions are retried once. A sweep for other
    /// reasons is left to the next writer.
    pub(super) fn close(&mut self) {
        if !self.reasons.peers.is_empty() {
            self.ticks_to_sweep = 0;
        }
    }

    /// Whether closing must wait for deletions. It does not wait for reads, which may never end.
    pub(super) fn is_deleting(&self) -> bool {
        self.deletions > 0
    }

    pub(super) fn is_sweeping(&self) -> bool {
        self.sweeping.is_some()
    }

    /// These peers failed an append. They may hold blocks that no other peer has and that no table
    /// lists.
    pub(super) fn peers_failed(&mut self, peers: &[PeerId]) {
        self.reasons.peers.extend(peers);
        self.ticks_to_sweep = self.ticks_to_sweep.min(RETRY_TICKS);
    }

    /// A snapshot of this head was taken.
    pub(super) fn pin(&mut self, id: SnapshotId, head: &Head) {
        self.snapshots.insert(
            id,
            (SnapshotPosition::new(self.volume, id, head, self.lineage), head.inode_ref()),
        );
    }

    /// Only this writer takes snapshots; other clients delete them. So a snapshot that the metadata
    /// update does not have yet may be newer than the update, and the update may have snapshots
    /// whose commit was never answered.
    pub(super) fn metadata_changed(&mut self, volume: &Metadata) {
        let exist: BTreeSet<SnapshotId> = volume.snapshots.iter().map(|it| it.id).collect();
        let is_deleted = |id: &SnapshotId| !exist.contains(id) && *id <= volume.last_snapshot_id;
        let deleted: BTreeSet<_> = self.snapshots.keys().copied().filter(is_deleted).collect();
        self.snapshots.retain(|id, _| !deleted.contains(id));
        self.snapshots.extend(snapshots_of(volume));
        let old = std::mem::replace(&mut self.compaction, volume.compaction.clone());
        let new = &volume.compaction;
        self.lineage = volume.lineage;
        self.open_from = open_from(volume);
        let has_compacted = new.forwardings.iter().any(|it| !old.forwardings.contains(it))
            || old.running.is_some_and(|id| new.running != Some(id))
            || old.lost_after != new.lost_after;
        let is_unknown = self.lineage == 0 || self.map.take_if(|id| deleted.contains(id)).is_some();
        if has_compacted || (is_unknown && !deleted.is_empty()) {
            self.reasons.is_urgent = true;
            self.ticks_to_sweep = 0;
        } else if !deleted.is_empty() || new.forwardings.len() < old.forwardings.len() {
            self.reasons.deleted.get_or_insert_default().extend(deleted);
        }
    }

    /// The history keeps this log from now on. A sweep frees what it no longer keeps.
    pub(super) fn keep_log(&mut self, log: KeptLog) {
        let former = std::mem::replace(&mut self.log, log);
        if former.held.iter().any(|it| !self.log.held.contains(it)) {
            (self.reasons.is_urgent, self.ticks_to_sweep) = (true, 0);
        }
        match (former.from, self.log.from) {
            (Some(_), None) => (self.reasons.is_urgent, self.ticks_to_sweep) = (true, 0),
            (Some(old), Some(new)) if old < new => {
                // A sweep for a snapshot looks at the blocks between it and the one before.
                let moments = self.snapshots.values().map(|(moment, _)| moment);
                let passed = moments.filter(|it| old < it.position && it.position <= new);
                self.reasons.deleted.get_or_insert_default().extend(passed.map(|it| it.id));
            }
            _ => {}
        }
    }

    /// The newest snapshot. Any block before it may be needed.
    pub(super) fn pinned(&self) -> Option<SnapshotPosition> {
        self.snapshots.last_key_value().map(|(_, (moment, _))| *moment)
    }

    /// A checkpoint that does not need these blocks is prepared.
    pub(super) fn mark_pending(&mut self, dead: &Dead, block_size: u32) {
        let inodes = dead.inodes.iter();
        let inodes = inodes.flat_map(|(name, length)| blocks_of_inode(*name, *length, block_size));
        let pinned = self.pinned();
        let with_data = self.snapshots.iter().rfind(|(id, _)| Some(**id) != self.map);
        let is_forwarded = |block| {
            self.compaction.forwardings.iter().any(|it| Some(it.id) == unmarked(block))
                && !is_planted(InjectedBug::ForwardingTarget)
        };
        let may_be_needed = |block: &BlockRef| {
            let keeper = if block.kind == BlockKind::INode {
                pinned
            } else {
                with_data.map(|(_, (moment, _))| *moment)
            };
            keeper.is_some_and(|it| it.follows(*block)) || is_forwarded(*block)
        };
        let (kept, free): (Vec<BlockRef>, Vec<BlockRef>) =
            dead.blocks.iter().copied().chain(inodes).partition(may_be_needed);
        let is_certain =
            self.map.is_none() && pinned.is_none_or(|it| it.continues_in(self.lineage));
        self.reasons.has_kept_blocks |= !kept.is_empty() && !is_certain;
        self.dead.extend(free);
    }

    /// The checkpoint is the head now.
    pub(super) fn checkpoint_committed(&mut self) {
        let dead = std::mem::take(&mut self.dead);
        self.delete(dead.into_iter().collect());
        if std::mem::take(&mut self.must_repeat) {
            self.ticks_to_sweep = 0;
        }
    }

    /// Deletes blocks that reads from now on cannot find.
    fn delete(&mut self, blocks: BlockBits) {
        if !blocks.is_empty() {
            self.queued += blocks.len();
            self.queue.push_back((self.reads.mark(), blocks));
        }
    }

    /// Takes the blocks from the queue that no read can use.
    pub(super) fn next_deletion(&mut self) -> Option<Vec<BlockRef>> {
        let mut blocks = Vec::new();
        while let Some((mark, next)) = self.queue.front_mut()
            && self.reads.is_passed(*mark)
            && self.deletions < DELETIONS_MAX
            && blocks.len() < DELETED_AT_ONCE
        {
            let start = blocks.len();
            blocks.extend(next.iter().take(DELETED_AT_ONCE));
            blocks[start..].iter().for_each(|block| _ = next.remove(*block));
            if next.is_empty() {
                self.queue.pop_front();
            }
        }
        if blocks.is_empty() {
            return None;
        }
        self.deletions += 1;
        self.queued -= blocks.len() as u64;
        self.deleting += blocks.len() as u64;
        Some(blocks)
    }

    /// A deletion of `count` blocks has ended, except on these peers.
    pub(super) fn deleted(&mut self, count: u64, failed: &[PeerId]) {
        self.deleting -= count;
        self.unreported += count;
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
        if self.sweeping.is_some() {
            return None;
        }
        let is_partial = is_final && self.ticks_to_sweep > 0;
        if !is_partial && self.reasons.deleted.take().is_some() {
            self.reasons.is_urgent = true;
            self.ticks_to_sweep = 0;
        }
        let awaited = match self.reasons.is_urgent || is_partial {
            true => BTreeSet::new(),
            false => self.reasons.peers.clone(),
        };
        let is_useful = !is_closing || !awaited.is_empty() || !is_final;
        let is_due =
            if is_partial { self.reasons.deleted.is_some() } else { self.ticks_to_sweep == 0 };
        if !is_due || !is_useful {
            return None;
        }
        let mut snapshots = self.snapshots.clone();
        let map = self.map.and_then(|id| snapshots.remove(&id)).map(|(_, checkpoint)| checkpoint);
        let moments: Vec<_> = snapshots.values().map(|(moment, _)| *moment).collect();
        let deleted = self.reasons.deleted.take();
        let scope =
            deleted.map_or_else(Scope::all, |ids| Scope::of_deleted(&ids, &moments, self.lineage));
        if is_partial {
            // If it fails, a whole sweep follows.
            self.sweeping = Some(Reasons { is_urgent: true, ..Reasons::default() });
        } else {
            self.sweeping = Some(self.reasons.clone());
            self.ticks_to_sweep = RETRY_TICKS;
            self.must_repeat = !is_final;
            if is_final {
                self.reasons = Reasons::default();
                self.ticks_to_sweep = SWEEP_TICKS;
            }
        }
        let exist: BTreeSet<_> =
            self.snapshots.values().map(|(_, checkpoint)| checkpoint).collect();
        let has_same_log = std::mem::replace(&mut self.swept_log, self.log.clone()) == self.log;
        self.kept.retain(|checkpoint, _| has_same_log && exist.contains(checkpoint));
        Some(Sweep {
            scope,
            log: self.log.clone(),
            snapshots: snapshots.into_values().collect(),
            map,
            forwardings: self.compaction.forwardings.clone(),
            // The metadata may have a newer head, for which it has dropped a forwarding.
            open_from: if is_final { self.open_from } else { INodeIndex(0) },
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

fn snapshots_of(
    volume: &Metadata,
) -> impl Iterator<Item = (SnapshotId, (SnapshotPosition, INodeRef))> {
    volume
        .snapshots
        .iter()
        .map(|it| (it.id, (SnapshotPosition::of(volume.id, it), it.head.inode_ref())))
}

#[cfg(test)]
mod tests;
