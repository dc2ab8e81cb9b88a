//! Checkpoints: when one is made, and the snapshots of it.
//!
//! 1. A checkpoint is [due](Checkpoints::is_due) after a part of the log, after some time, or when
//!    somebody waits for it.
//! 2. It is begun when all writes that it must include are in records. The open block is closed, and
//!    the map encodes its changes as an INode, a part at a time, so that no request waits for long.
//! 3. It is stored when all blocks that it refers to are sealed. Then the head moves to it, its
//!    snapshots are committed, and blocks that it no longer needs can be deleted.
//!
//! If nothing was written since the head, its checkpoint is used again. So snapshots of an unchanged
//! volume take no space, and are possible on a full cluster. Others are refused there: the reserve is
//! for what frees space.

use std::collections::VecDeque;

use torus_blockstore::{INodeIndex, INodeRef};
use torus_metadata_core::{Command, Head, LogPosition, Outcome, Snapshot, SnapshotId};

use super::{Event, Writer};
use crate::checkpoint::{MAX_REWRITE, Prepared};
use crate::cluster::Cluster;
use crate::overlay::{Overlay, Untried};
use crate::record::PAGE;
use crate::request::{NewSnapshot, Reply};
use crate::{Error, Options};

/// INode indexes that are reserved at once.
const INODES_PER_REQUEST: u64 = 16;
/// Longest time between checkpoints if anything was written, in ticks (ten minutes).
const MAX_TICKS: u32 = 120;
/// Time until a checkpoint if there are dead blocks, in ticks (twenty seconds).
const DEAD_TICKS: u32 = 4;
/// Dead blocks that justify a checkpoint while the peers are full.
const MIN_DEAD_BLOCKS: u64 = 8;
/// Bytes of a checkpoint that are encoded before other requests are handled. It takes about 0.2 ms.
pub(crate) const ENCODED_AT_ONCE: usize = 128 << 10;
/// A smaller limit for the map's memory does not pause writes, as it would do so at every checkpoint.
const MIN_MAP_BYTES: usize = 256 << 10;

/// What waits for a checkpoint.
#[derive(Default)]
struct Waiting {
    replies: Vec<Reply<()>>,
    snapshots: Vec<NewSnapshot>,
}

impl Waiting {
    fn is_needed(&self) -> bool {
        !(self.replies.is_empty() && self.snapshots.is_empty())
    }
}

/// A checkpoint in progress.
struct Running {
    /// `None` while it is being encoded, and when it is being stored.
    prepared: Option<Prepared>,
    head: Head,
    /// The volume's size in bytes when the checkpoint was prepared.
    size: u64,
    waiting: Waiting,
}

impl Running {
    /// Commits the snapshots that wait for this checkpoint, which must be the head then.
    fn take_snapshots(
        &self,
        cluster: &Cluster,
    ) -> impl Future<Output = Vec<Result<SnapshotId, Error>>> + Send + use<> {
        let commit = |snapshot: &NewSnapshot| Command::CommitSnapshot {
            volume: cluster.identity.volume,
            epoch: cluster.identity.epoch,
            name: snapshot.name.clone(),
            size: self.size,
            created_ms: snapshot.created_ms,
            request: snapshot.requester.in_metadata(),
        };
        let commands: Vec<Command> = self.waiting.snapshots.iter().map(commit).collect();
        let cluster = cluster.clone();
        async move {
            let mut taken = Vec::new();
            for command in commands {
                taken.push(cluster.execute(command).await.map(|applied| match applied.outcome {
                    Outcome::Snapshot(id) => id,
                    other => unreachable!("CommitSnapshot answered {other:?}"),
                }));
            }
            taken
        }
    }
}

/// The progress of the volume, on which the next checkpoint depends. Sizes are in bytes.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// All records so far.
    written: u64,
    /// Changed leaves of the map.
    changed: u64,
    /// Whether there is anything to store, also if nothing was written.
    has_changes: bool,
    /// Dead blocks.
    dead: u64,
    /// Dead blocks that justify a checkpoint.
    dead_limit: u64,
    /// Then young data wastes space like dead blocks, and only a checkpoint lets it become cold.
    cools_early: bool,
    /// Whether the volume is being closed and has data that no checkpoint has.
    must_close: bool,
}

/// Decides when checkpoints are made.
pub(super) struct Checkpoints {
    /// The newest one that is committed. After a recovery, its position is the start of the new log
    /// until that has a checkpoint.
    pub(super) head: Head,
    /// Until then, the head that the metadata has, if any.
    recovered_from: Option<Option<Head>>,
    running: Option<Running>,
    /// What waits for the next one.
    next: Waiting,
    /// Operations that the next one must include, as the overlay counts them.
    includes: u64,
    /// Bytes of log that the last one covers.
    covered: u64,
    /// Whether the map has data that the head's checkpoint lacks and no checkpoint was started
    /// since.
    pub(super) is_map_ahead: bool,
    /// Set if one is due although little was written, for example because the log is old or a peer
    /// failed.
    pub(super) is_due: bool,
    /// No records are written until the map has loaded what the next one needs, or until the running
    /// one is stored.
    pub(super) is_append_paused: bool,
    /// Whether sparse INodes were rewritten for the last one before the volume is closed.
    is_last_tidy: bool,
    /// Whether all branches are being loaded, to find what is stored in sparse INodes.
    pub(super) waits_for_branches: bool,
    /// Ticks since the last one.
    ticks: u32,
    /// Reserved indexes for the next ones.
    pub(super) inodes: VecDeque<INodeIndex>,
    are_inodes_requested: bool,
    /// Bytes of log between two small ones.
    interval: u64,
    wall_clock: fn() -> u64,
}

impl Checkpoints {
    pub(super) fn new(head: Head, inodes: Vec<INodeIndex>, options: &Options) -> Self {
        Self {
            head,
            recovered_from: None,
            running: None,
            next: Waiting::default(),
            includes: 0,
            covered: 0,
            is_map_ahead: false,
            is_due: false,
            is_append_paused: false,
            is_last_tidy: false,
            waits_for_branches: false,
            ticks: 0,
            inodes: inodes.into(),
            are_inodes_requested: false,
            interval: options.checkpoint_bytes,
            wall_clock: options.wall_clock,
        }
    }

    /// The map has data that the checkpoint of `head`, which the metadata has, lacks.
    pub(super) fn recovered_from(&mut self, head: Option<Head>) {
        (self.is_map_ahead, self.recovered_from) = (true, Some(head));
    }

    /// The head that the metadata has, if any.
    pub(super) fn committed(&self) -> Option<Head> {
        self.recovered_from.clone().unwrap_or_else(|| Some(self.head.clone()))
    }

    /// The next checkpoint must include all buffered writes.
    pub(super) fn include(&mut self, writes: &Overlay) {
        self.includes = writes.accepted();
    }

    pub(super) fn inodes_reserved(&mut self, inodes: Vec<INodeIndex>) {
        self.are_inodes_requested = false;
        self.inodes.extend(inodes);
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// The INode of the checkpoint in progress.
    pub(super) fn running_inode(&self) -> Option<INodeRef> {
        self.running.as_ref().map(|running| running.head.inode_ref())
    }

    /// Bytes of log that no checkpoint covers, of all that was `written`.
    pub(super) fn uncovered(&self, written: u64) -> u64 {
        written - self.covered
    }

    /// Whether the newest checkpoint has everything that was `written`.
    pub(super) fn are_complete(&self, written: u64) -> bool {
        !self.is_running() && !self.is_map_ahead && self.uncovered(written) == 0
    }

    /// Whether writes are paused until the next checkpoint is prepared.
    pub(super) fn are_writes_paused(&self) -> bool {
        self.next.snapshots.iter().any(|snapshot| snapshot.is_of_group)
    }

    /// Whether to make a checkpoint now.
    fn is_due(&self, now: Progress) -> bool {
        let behind = self.uncovered(now.written);
        // It is longer if the checkpoint itself is large, for example after random writes to many
        // leaves, but limited to bound the time of a recovery.
        let interval = (4 * now.changed).clamp(self.interval, 4 * self.interval);
        let is_late = self.is_due && (behind > 0 || self.is_map_ahead || now.has_changes);
        let is_wanted = is_late || now.must_close || self.next.is_needed();
        let wasted = if now.cools_early { now.dead.max(behind) } else { now.dead };
        !self.is_running() && (is_wanted || behind >= interval || wasted >= now.dead_limit)
    }

    pub(super) fn tick(&mut self, is_urgent: bool) {
        self.ticks += 1;
        self.is_due |= self.ticks >= MAX_TICKS || (is_urgent && self.ticks >= DEAD_TICKS);
    }

    /// A checkpoint of everything that was `written` is begun.
    fn begin(&mut self, head: Head, size: u64, written: u64) {
        let waiting = std::mem::take(&mut self.next);
        self.running = Some(Running { prepared: None, head, size, waiting });
        self.covered = written;
        (self.is_map_ahead, self.is_due, self.ticks) = (false, false, 0);
    }

    /// Drops everything that waits for a checkpoint.
    pub(super) fn stop(&mut self) {
        (self.running, self.next) = Default::default();
    }
}

impl Writer {
    /// Makes a checkpoint of all writes that were accepted so far.
    pub(super) fn checkpoint(&mut self, reply: Reply<()>) {
        self.checkpoints.include(&self.buffer.writes);
        self.checkpoints.next.replies.push(reply);
    }

    /// Takes a snapshot of all writes that were accepted so far.
    pub(super) fn snapshot(&mut self, snapshot: NewSnapshot) {
        self.checkpoints.include(&self.buffer.writes);
        self.checkpoints.next.snapshots.push(snapshot);
    }

    /// Prepares a checkpoint when one is due, and stores it when its log is durable.
    pub(super) fn continue_checkpoints(&mut self) {
        if self.checkpoints.inodes.is_empty() && !self.checkpoints.are_inodes_requested {
            self.checkpoints.are_inodes_requested = true;
            let reserved = self.cluster.clone().reserve_inodes(INODES_PER_REQUEST);
            self.start(reserved, Event::INodesReserved);
        }
        // Leaves that this checkpoint stores, or that have changed since, cannot be evicted.
        self.checkpoints.is_append_paused = self.checkpoints.is_running()
            && self.map.memory_after_loads() > self.paging.limit.max(MIN_MAP_BYTES);
        let has_snapshots = !self.checkpoints.next.snapshots.is_empty();
        let is_next = !self.checkpoints.is_running() && !self.is_head_current();
        if has_snapshots && is_next && self.space().free == 0 {
            for snapshot in std::mem::take(&mut self.checkpoints.next.snapshots) {
                self.answer(snapshot.requester, Err(Error::NoSpace));
            }
        }
        let written = self.log.written();
        let progress = Progress {
            written,
            changed: self.map.dirty_bytes(),
            has_changes: self.has_map_changed(),
            dead: self.map.table.own_dead() * u64::from(self.cluster.identity.block_size),
            dead_limit: self.dead_limit(),
            cools_early: self.admission.space.cools_early,
            must_close: self.closing.is_some()
                && !self.collector.is_merging()
                && !(self.checkpoints.are_complete(written) && self.buffer.writes.is_empty()),
        };
        if !self.windows.is_moving() && self.checkpoints.is_due(progress) {
            self.prepare_checkpoint();
        }
        self.store_checkpoint();
    }

    /// Bytes of dead blocks that justify a checkpoint.
    fn dead_limit(&self) -> u64 {
        let block_size = u64::from(self.cluster.identity.block_size);
        let stored = self.map.table.totals().own_blocks * block_size;
        let limit = (stored / 24).max(block_size * self.cluster.window_blocks / 8);
        let space = self.admission.space.newest;
        if space.free >= space.wanted {
            return limit;
        }
        // A checkpoint has a cost too: it can wait while there is room for as much again.
        // The collection of cold garbage stops at that room, and should not have to wait.
        let room = if self.admission.space.cools_early { space.free / 4 } else { space.free };
        limit.min(room.max(MIN_DEAD_BLOCKS * block_size))
    }

    fn has_map_changed(&self) -> bool {
        self.map.has_changes()
            || self.cluster.forwardings.adopted() != self.checkpoints.head.adopted
    }

    /// Whether the head has everything that was accepted, and nothing else needs a new checkpoint.
    fn is_head_current(&self) -> bool {
        self.buffer.writes.is_empty()
            && self.checkpoints.are_complete(self.log.written())
            && !(self.checkpoints.is_due && self.has_map_changed())
            && self.has_head_right_clock()
            // The first head of a clone is its parent's.
            && self.checkpoints.head.volume == self.cluster.identity.volume
    }

    fn prepare_checkpoint(&mut self) {
        if self.checkpoints.next.is_needed() && self.is_head_current() {
            return self.reuse_checkpoint();
        }
        let is_closing = self.closing.is_some();
        if is_closing {
            self.checkpoints.include(&self.buffer.writes);
        }
        if self.buffer.writes.taken() < self.checkpoints.includes {
            self.append(Untried::Send);
        }
        // Writes that are paused for a group's snapshot wait for this checkpoint, so it must not
        // wait for them.
        let is_too_early = is_closing && self.admission.is_waiting() && !self.are_writes_paused();
        if self.buffer.writes.taken() < self.checkpoints.includes || is_too_early {
            return;
        }
        // Usually that is done after a checkpoint, for the next one. Here it may be the only one.
        if is_closing
            && self.map.can_checkpoint()
            && !std::mem::replace(&mut self.checkpoints.is_last_tidy, true)
            && self.map.index().unloaded_branches(0, u64::MAX).is_empty()
        {
            self.rewrite_sparse_inodes();
        }
        if !self.map.can_checkpoint() {
            self.checkpoints.is_append_paused = true;
            return;
        }
        let Some(next) = self.log.next_block() else { return };
        let Some(inode) = self.checkpoints.inodes.pop_front() else { return };
        if let Some(seal) = self.log.close_block(&mut self.map) {
            self.send(seal);
        }
        self.send_seals();
        let (identity, written) = (self.cluster.identity, self.log.written());
        let inode_ref = INodeRef { volume: identity.volume, inode };
        self.map.written.log += self.checkpoints.uncovered(written);
        let made_ms = (self.checkpoints.wall_clock)();
        self.map.prepare(inode_ref, identity.epoch, made_ms);
        let mut snapshots = self.checkpoints.next.snapshots.iter();
        let is_point = snapshots.any(|it| it.name.starts_with(Snapshot::POINT));
        let head = Head {
            volume: identity.volume,
            inode,
            // Known when it is encoded.
            blocks: 0,
            epoch: identity.epoch,
            position: LogPosition { inode: identity.inode, block: next, offset: 0 },
            used_bytes: self.map.table.totals().own_pages * u64::from(PAGE),
            adopted: self.cluster.forwardings.adopted(),
            clock: self.clock_of_checkpoint(is_point),
        };
        let size = self.committed_size();
        self.checkpoints.begin(head, size, written);
        self.encode_checkpoint();
    }

    /// Encodes a part of the checkpoint. Requests that have arrived are handled before the next part.
    pub(super) fn encode_checkpoint(&mut self) {
        let Some(running) = &mut self.checkpoints.running else { return };
        let Some(prepared) = self.map.encode(ENCODED_AT_ONCE) else {
            return self.start(tokio::task::yield_now(), |()| Event::EncodingDue);
        };
        let block_size = self.cluster.identity.block_size;
        running.head.blocks = (prepared.stream.len() as u64).div_ceil(block_size.into());
        self.reclaimer.mark_pending(&prepared.dead, block_size);
        running.prepared = Some(prepared);
    }

    /// Stores the checkpoint when all blocks that its map refers to are sealed: recovery never
    /// reads blocks before the head, so it would never seal them.
    fn store_checkpoint(&mut self) {
        let Some(running) = &mut self.checkpoints.running else { return };
        // While the log moves, a late answer to an old seal must not move the head past the unsealed
        // blocks: the window that says where they end must be committed first.
        if self.windows.is_moving() || !self.log.is_sealed_before(running.head.position.block) {
            return;
        }
        let Some(prepared) = running.prepared.take() else { return };
        let (cluster, head) = (self.cluster.clone(), running.head.clone());
        let (snapshots, sealed) = (running.take_snapshots(&cluster), self.log.last_sealed());
        let stored = async move {
            cluster.store(prepared.inode, prepared.stream.into(), head, sealed).await?;
            Ok(snapshots.await)
        };
        self.start(stored, Event::CheckpointStored);
    }

    /// Uses the checkpoint of the head for what waits for the next one.
    fn reuse_checkpoint(&mut self) {
        let (head, size) = (self.checkpoints.head.clone(), self.committed_size());
        let waiting = std::mem::take(&mut self.checkpoints.next);
        let running = Running { prepared: None, head, size, waiting };
        let snapshots = running.take_snapshots(&self.cluster);
        self.checkpoints.running = Some(running);
        self.start(async move { Ok(snapshots.await) }, Event::CheckpointStored);
    }

    /// The checkpoint is the head now; with the results of its snapshots.
    pub(super) fn checkpoint_stored(&mut self, taken: Vec<Result<SnapshotId, Error>>) {
        let Some(Running { head, waiting, .. }) = self.checkpoints.running.take() else { return };
        self.checkpoints.recovered_from = None;
        self.checkpoints.head = head;
        if let Some(journal) = &mut self.buffer.journal {
            journal.log_committed();
        }
        for reply in waiting.replies {
            // The requester may be gone.
            let _ = reply.send(Ok(()));
        }
        for (snapshot, result) in waiting.snapshots.into_iter().zip(taken) {
            if let Ok(id) = result {
                self.reclaimer.pin(id, &self.checkpoints.head);
            }
            self.answer(snapshot.requester, result);
        }
        self.reclaimer.checkpoint_committed();
        self.paging.checkpoint_stored();
        self.collector.checkpoint_stored();
        self.map.tidy_patches();
        self.raise_format();
        self.rewrite_sparse_inodes();
    }

    /// Makes the next checkpoint rewrite the live objects of INodes that are mostly garbage.
    pub(super) fn rewrite_sparse_inodes(&mut self) {
        let sparse = self.map.index().sparse_inodes(self.cluster.identity.block_size);
        self.checkpoints.waits_for_branches =
            !sparse.is_empty() && !self.map.rewrite_inodes(&sparse, MAX_REWRITE);
    }
}

#[cfg(test)]
mod tests;
