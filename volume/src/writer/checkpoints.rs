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

use torus_blockstore::{INodeIndex, INodeRef, Space};
use torus_metadata_core::{Command, Head, LogPosition, Outcome, Snapshot, SnapshotId};

use super::context::Context;
use super::event::{Event, EventKind};
use super::flush::Buffer;
use super::history::HistoryState;
use super::space::FreeSpace;
use crate::checkpoint::{Dead, MAX_REWRITE, Prepared};
use crate::cluster::Cluster;
use crate::log::Log;
use crate::overlay::{Overlay, Untried};
use crate::record::PAGE;
use crate::request::{NewSnapshot, Reply, Requester};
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
    /// Whether young data wastes space like dead blocks. Only a checkpoint lets it become cold.
    cools_early: bool,
    /// Whether the volume is being closed and has data that no checkpoint has.
    must_close: bool,
}

/// What [`Checkpoints::begin`] needs to know of other parts.
pub(super) struct Inputs {
    /// The volume's size in the metadata, in bytes.
    pub(super) size: u64,
    /// Whether the head has everything that was accepted.
    pub(super) is_head_current: bool,
    pub(super) is_closing: bool,
    /// Whether queued writes must be accepted first.
    pub(super) awaits_writes: bool,
}

/// Decides when checkpoints are made.
pub(super) struct Checkpoints {
    /// The newest committed checkpoint. After a recovery, its position is the start of the new log
    /// until that has a checkpoint.
    head: Head,
    /// Until then, the head that the metadata has, if any.
    recovered_from: Option<Option<Head>>,
    running: Option<Running>,
    /// What waits for the next checkpoint.
    next: Waiting,
    /// Operations that the next checkpoint must include, as the overlay counts them.
    includes: u64,
    /// Bytes of log that the last checkpoint covers.
    covered: u64,
    /// Whether the map has data that the head's checkpoint lacks and no checkpoint was started
    /// since.
    is_map_ahead: bool,
    /// Set if a checkpoint is due although little was written, for example because the log is old or a peer
    /// failed.
    is_due: bool,
    /// No records are written until the map has loaded what the next checkpoint needs, or until the running
    /// one is stored.
    holds_appends: bool,
    /// Whether sparse INodes were rewritten for the last checkpoint before the volume is closed.
    is_last_tidy: bool,
    /// Whether all branches are being loaded, to find what is stored in sparse INodes.
    waits_for_branches: bool,
    /// Ticks since the last checkpoint.
    ticks: u32,
    /// INode indexes that are reserved for checkpoints.
    inodes: VecDeque<INodeIndex>,
    /// Bytes of log between two small checkpoints.
    interval: u64,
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
            holds_appends: false,
            is_last_tidy: false,
            waits_for_branches: false,
            ticks: 0,
            inodes: inodes.into(),
            interval: options.checkpoint_bytes,
        }
    }

    /// The map has data that the checkpoint of `head`, which the metadata has, lacks.
    pub(super) fn recovered_from(&mut self, head: Option<Head>) {
        self.is_map_ahead = true;
        self.recovered_from = Some(head);
    }

    /// The head that the metadata has, if any.
    pub(super) fn committed(&self) -> Option<&Head> {
        self.recovered_from.as_ref().map_or(Some(&self.head), Option::as_ref)
    }

    pub(super) fn head(&self) -> &Head {
        &self.head
    }

    /// A move of the log has committed the same checkpoint with a later position.
    pub(super) fn head_moved(&mut self, head: Head) {
        self.head = head;
    }

    pub(super) fn is_map_ahead(&self) -> bool {
        self.is_map_ahead
    }

    pub(super) fn holds_appends(&self) -> bool {
        self.holds_appends
    }

    pub(super) fn waits_for_branches(&self) -> bool {
        self.waits_for_branches
    }

    /// Asks for a checkpoint as soon as there is anything to store. If there is nothing now, the next write causes one.
    pub(super) fn make_due(&mut self) {
        self.is_due = true;
    }

    /// Asks for a checkpoint, as the map was changed without a record.
    pub(super) fn map_rewritten(&mut self) {
        self.is_map_ahead = true;
        self.is_due = true;
    }

    /// Makes a checkpoint of all writes that were accepted so far.
    pub(super) fn request(&mut self, writes: &Overlay, reply: Reply<()>) {
        self.include(writes);
        self.next.replies.push(reply);
    }

    /// Takes a snapshot of all writes that were accepted so far.
    pub(super) fn request_snapshot(&mut self, writes: &Overlay, snapshot: NewSnapshot) {
        self.include(writes);
        self.next.snapshots.push(snapshot);
    }

    /// Whether snapshots wait for the next checkpoint, and that could begin.
    pub(super) fn has_waiting_snapshots(&self) -> bool {
        !self.next.snapshots.is_empty() && !self.is_running()
    }

    /// Except for the points that other clients have asked for: they cannot read the last seconds without these.
    pub(super) fn refuse_snapshots(&mut self, cx: &Context, error: &Error) {
        let is_rescue = |it: &NewSnapshot| {
            it.name.starts_with(Snapshot::POINT) && matches!(it.requester, Requester::Metadata(_))
        };
        for snapshot in self.next.snapshots.extract_if(.., |it| !is_rescue(it)) {
            cx.answer(snapshot.requester, Err(error.clone()));
        }
    }

    /// The next checkpoint must include all buffered writes.
    pub(super) fn include(&mut self, writes: &Overlay) {
        self.includes = writes.accepted();
    }

    pub(super) fn inodes_reserved(&mut self, inodes: Vec<INodeIndex>) {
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

    /// Whether the newest checkpoint has the whole log.
    pub(super) fn are_complete(&self, log: &Log) -> bool {
        !self.is_running() && !self.is_map_ahead && self.uncovered(log.written()) == 0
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
    fn begun(&mut self, head: Head, size: u64, written: u64) {
        let waiting = std::mem::take(&mut self.next);
        self.running = Some(Running { prepared: None, head, size, waiting });
        self.covered = written;
        self.is_map_ahead = false;
        self.is_due = false;
        self.ticks = 0;
    }

    /// Drops everything that waits for a checkpoint.
    pub(super) fn stop(&mut self) {
        self.running = None;
        self.next = Waiting::default();
    }

    /// Reserves INode indexes ahead, and holds appends while the running checkpoint keeps too much of the map in memory.
    pub(super) fn prepare(&mut self, cx: &mut Context) {
        let kind = EventKind::INodesReserved;
        if self.inodes.is_empty() && !cx.operations.is_running(kind) {
            let reserved = cx.cluster.clone().reserve_inodes(INODES_PER_REQUEST);
            cx.operations.start_exclusive(kind, reserved, Event::INodesReserved);
        }
        // Leaves that this checkpoint stores, or that have changed since, cannot be evicted.
        let limit = cx.options.map_bytes.max(MIN_MAP_BYTES);
        self.holds_appends = self.is_running() && cx.map.memory_after_loads() > limit;
    }

    /// Whether to make a checkpoint now. `must_close` says that the volume is being closed with data that none has.
    pub(super) fn is_due_in(&self, cx: &Context, space: &FreeSpace, must_close: bool) -> bool {
        self.is_due(Progress {
            written: cx.log.written(),
            changed: cx.map.dirty_bytes(),
            has_changes: self.has_map_changed(cx),
            dead: cx.map.table.own_dead() * u64::from(cx.block_size()),
            dead_limit: dead_limit(cx, space),
            cools_early: space.cools_early(),
            must_close,
        })
    }

    fn has_map_changed(&self, cx: &Context) -> bool {
        cx.map.has_changes() || cx.cluster.forwardings.adopted() != self.head.adopted
    }

    /// Whether the head has the whole log, and no change of the map needs a new checkpoint.
    pub(super) fn is_head_current(&self, cx: &Context) -> bool {
        self.are_complete(&cx.log)
            && !(self.is_due && self.has_map_changed(cx))
            // The first head of a clone is its parent's.
            && self.head.volume == cx.volume()
    }

    /// Begins a checkpoint as soon as its writes are in records and the map is ready. Returns whether one must now be
    /// [encoded](Self::encode).
    #[must_use]
    pub(super) fn begin(
        &mut self,
        cx: &mut Context,
        buffer: &mut Buffer,
        history: &HistoryState,
        inputs: Inputs,
    ) -> bool {
        if self.next.is_needed() && inputs.is_head_current {
            self.reuse_head(cx, inputs.size);
            return false;
        }
        if inputs.is_closing {
            self.include(buffer.writes());
        }
        if buffer.writes().taken() < self.includes {
            buffer.append(cx, Untried::Send);
        }
        if buffer.writes().taken() < self.includes || inputs.awaits_writes {
            return false;
        }
        // Usually sparse INodes are rewritten after a checkpoint, for the next one. This may be the only one.
        if inputs.is_closing
            && cx.map.can_checkpoint()
            && !std::mem::replace(&mut self.is_last_tidy, true)
            && cx.map.index().unloaded_branches(0, u64::MAX).is_empty()
        {
            self.rewrite_sparse_inodes(cx);
        }
        if !cx.map.can_checkpoint() {
            self.holds_appends = true;
            return false;
        }
        let Some(block) = cx.log.next_block() else { return false };
        let Some(inode) = self.inodes.pop_front() else { return false };
        if let Some(seal) = cx.log.close_block(&mut cx.map) {
            cx.send(seal);
        }
        cx.send_seals();
        let identity = cx.cluster.identity;
        cx.map.written.log += self.uncovered(cx.log.written());
        let made_ms = (cx.options.wall_clock)();
        cx.map.prepare(INodeRef { volume: identity.volume, inode }, identity.epoch, made_ms);
        let is_point = self.next.snapshots.iter().any(|it| it.name.starts_with(Snapshot::POINT));
        let head = Head {
            volume: identity.volume,
            inode,
            // Known when it is encoded.
            blocks: 0,
            epoch: identity.epoch,
            position: LogPosition { inode: identity.inode, block, offset: 0 },
            used_bytes: cx.map.table.totals().own_pages * u64::from(PAGE),
            adopted: cx.cluster.forwardings.adopted(),
            clock: history.clock_of_checkpoint(cx, is_point),
        };
        self.begun(head, inputs.size, cx.log.written());
        true
    }

    /// Uses the checkpoint of the head for what waits for the next one.
    fn reuse_head(&mut self, cx: &Context, size: u64) {
        let waiting = std::mem::take(&mut self.next);
        let running = Running { prepared: None, head: self.head.clone(), size, waiting };
        let snapshots = running.take_snapshots(&cx.cluster);
        self.running = Some(running);
        cx.operations.start(async move { Ok(snapshots.await) }, Event::CheckpointStored);
    }

    /// Encodes a part of the checkpoint. Requests that have arrived are handled before the next part. After the last one,
    /// it returns the blocks that the checkpoint no longer needs.
    pub(super) fn encode(&mut self, cx: &mut Context) -> Option<&Dead> {
        let running = self.running.as_mut()?;
        let Some(prepared) = cx.map.encode(ENCODED_AT_ONCE) else {
            cx.operations.wake_soon(Event::EncodingDue);
            return None;
        };
        running.head.blocks = (prepared.stream.len() as u64).div_ceil(cx.block_size().into());
        Some(&running.prepared.insert(prepared).dead)
    }

    /// Stores the checkpoint when all blocks that its map refers to are sealed: recovery never
    /// reads blocks before the head, so it would never seal them.
    pub(super) fn store(&mut self, cx: &Context) {
        let Some(running) = &mut self.running else { return };
        let is_sealed = cx.log.is_sealed_before(running.head.position.block);
        let Some(prepared) = running.prepared.take_if(|_| is_sealed) else { return };
        let cluster = cx.cluster.clone();
        let head = running.head.clone();
        let snapshots = running.take_snapshots(&cluster);
        let sealed = cx.log.last_sealed();
        let stored = async move {
            cluster.store(prepared.inode, prepared.stream.into(), head, sealed).await?;
            Ok(snapshots.await)
        };
        cx.operations.start(stored, Event::CheckpointStored);
    }

    /// The checkpoint is the head now. Answers all that waited for it, and returns the new snapshots.
    pub(super) fn stored(
        &mut self,
        cx: &Context,
        taken: Vec<Result<SnapshotId, Error>>,
    ) -> Vec<SnapshotId> {
        let Some(Running { head, waiting, .. }) = self.running.take() else { return Vec::new() };
        self.recovered_from = None;
        self.head = head;
        for reply in waiting.replies {
            // The requester may be gone.
            let _ = reply.send(Ok(()));
        }
        let snapshots = taken.iter().flatten().copied().collect();
        for (snapshot, result) in waiting.snapshots.into_iter().zip(taken) {
            cx.answer(snapshot.requester, result);
        }
        snapshots
    }

    /// Makes the next checkpoint rewrite the live objects of INodes that are mostly garbage.
    pub(super) fn rewrite_sparse_inodes(&mut self, cx: &mut Context) {
        let sparse = cx.map.index().sparse_inodes(cx.block_size());
        self.waits_for_branches =
            !sparse.is_empty() && !cx.map.rewrite_inodes(&sparse, MAX_REWRITE);
    }
}

/// Bytes of dead blocks that justify a checkpoint.
fn dead_limit(cx: &Context, space: &FreeSpace) -> u64 {
    let block_size = u64::from(cx.block_size());
    let stored = cx.map.table.totals().own_blocks * block_size;
    let limit = (stored / 24).max(block_size * cx.cluster.window_blocks / 8);
    let Space { free, wanted, .. } = space.newest();
    if free >= wanted {
        return limit;
    }
    // A checkpoint has a cost too: it can wait while there is room for as much again.
    // The collection of cold garbage stops at that room, and should not have to wait.
    let room = if space.cools_early() { free / 4 } else { free };
    limit.min(room.max(MIN_DEAD_BLOCKS * block_size))
}

#[cfg(test)]
mod tests;
