//! Lets each part start the work that is due, as far as the [rules](super::rules) allow it.

use std::time::Duration;

use torus_blockstore::{PeerId, Space};
use torus_metadata_core::SnapshotId;

use super::adopting::Adopted;
use super::event::{Event, EventKind};
use super::rules::{Blocker, Work};
use super::{TICK, Writer, checkpoints, collect};
use crate::Error;
use crate::format::{Writing, wanted_format};
use crate::journal::Journal;
use crate::sweep::{Swept, sweep};

/// How often a writer asks for a higher format, in ticks.
const FORMAT_TICKS: u32 = 12;
/// The free space that peers report is at most this old.
const STATUS_LAG: Duration = Duration::from_secs(1);

impl Writer {
    /// Starts whatever can be done next, and answers the requests that are done. No event follows by itself, so a step
    /// comes after those that can make it due.
    pub(super) fn pump(&mut self) {
        if self.phase.takes_changes() {
            // Clients come first. Their records use up the window.
            self.accept_waiting();
            let may_append = self.may(Work::Append);
            self.buffer.send_due(&mut self.cx, may_append, self.admission.is_waiting());
            self.windows.extend_if_due(&self.cx);
            if self.windows.is_check_due() && self.may(Work::Move) {
                self.windows.check(&mut self.cx, self.checkpoints.head());
            }
            // These can ask for a checkpoint.
            self.resizing.continue_shrink(&mut self.cx, self.buffer.writes());
            self.continue_flatten();
            if self.group.is_joining() && self.may(Work::JoinGroup) {
                self.group.report_ready(&self.cx);
            }
            self.continue_adoption();
            self.continue_ordering();
            self.continue_history();
            self.continue_checkpoints();
            // A checkpoint ends `MapAhead`. Copies would make it wait for more records.
            self.collect_garbage();
            // All steps above can close a block.
            self.cx.continue_seals();
            self.reclaim_space();
        }
        let has_room = self.admission.has_room_for_large(&self.cx, self.buffer.writes());
        self.cx.status.set_room(has_room || !self.phase.takes_changes());
        // Last, as every step can need parts of the map.
        self.page_map();
        self.check();
    }

    /// Whether the rules allow this work now.
    pub(super) fn may(&self, work: Work) -> bool {
        !work.blockers().iter().any(|blocker| match blocker {
            Blocker::Stopped => !self.phase.takes_changes(),
            Blocker::Closing => self.phase.is_closing(),
            Blocker::Moving => self.windows.is_moving(),
            Blocker::Checkpointing => self.checkpoints.is_running(),
            Blocker::MapAhead => self.checkpoints.is_map_ahead(),
            Blocker::Recovering => {
                self.checkpoints.is_map_ahead() && self.cx.log.ends_before(self.checkpoints.head())
            }
            Blocker::MapBusy => self.checkpoints.holds_appends(),
            Blocker::SealsBehind => !self.buffer.needs_sync() && self.cx.unsealed_excess() > 0,
        })
    }

    /// Periodic work.
    pub(super) fn tick(&mut self) {
        let volume = self.cx.volume();
        // Only a checkpoint shows the peers what is lost, and what was overwritten since.
        let has_loss = self
            .cx
            .cluster
            .view
            .read()
            .volume(volume, |volume| volume.loss().is_some_and(|loss| !loss.is_acknowledged));
        self.checkpoints.tick(self.cx.map.table.has_dead() || has_loss == Some(true));
        if self.space.cools_early() && self.admission.is_waiting() {
            self.checkpoints.make_due();
        }
        if let Some(metering) = &self.metering {
            metering.note_complaints(self.cx.cluster.pool.complaints(volume));
        }
        self.cx.outgoing.tick();
        self.windows.tick();
        self.reclaimer.tick();
        self.collector.tick();
        self.paging.tick();
        self.adopting.tick();
        self.ticks += 1;
        if self.may(Work::Maintain) {
            self.cx.map.tidy_patches();
            self.history.tick(&mut self.cx.map);
            if self.ticks.is_multiple_of(FORMAT_TICKS) {
                self.raise_format();
            }
        }
        if self.checkpoints.waits_for_branches() && !self.checkpoints.is_running() {
            self.checkpoints.rewrite_sparse_inodes(&mut self.cx);
        }
        self.count_space();
        self.buffer.journal().map(Journal::tick);
    }

    /// The free space of the cluster, as of the last few milliseconds.
    pub(super) fn refresh_space(&mut self) -> Space {
        if self.space.refresh(&self.cx.cluster) {
            self.collector.map_changed();
        }
        self.space.newest()
    }

    pub(super) fn raise_format(&mut self) {
        let writing = Writing {
            is_first: self.is_first_writer,
            has_compressed_tail: false,
            open_for: TICK * self.ticks,
        };
        if let Some(format) = wanted_format(&self.cx.options, self.format, &self.cx.map, writing)
            && !self.cx.operations.is_running(EventKind::FormatRaised)
        {
            let raised = self.cx.cluster.clone().raise_format(format);
            // The writer learns of a lost lock in other ways.
            let event = |_| Event::FormatRaised;
            self.cx.operations.start_exclusive(EventKind::FormatRaised, raised, event);
        }
    }

    fn continue_flatten(&mut self) {
        if self.flattening.is_running()
            && self.may(Work::TrustHead)
            && self.flattening.finish(&mut self.cx, self.checkpoints.head())
        {
            self.checkpoints.map_rewritten();
        }
    }

    fn continue_adoption(&mut self) {
        if !self.adopting.is_due(&self.cx)
            || !self.may(Work::Tidy)
            || self.refresh_space().free == 0
        {
            return;
        }
        // Only its forwarding leads to an original that was compacted. Nothing more is gathered, and a checkpoint seals the copies.
        if self.cx.awaits_adoption() && self.cx.log.needs_originals() {
            return self.checkpoints.make_due();
        }
        if let Some(adopted) = self.adopting.step(&mut self.cx, self.flattening.is_running()) {
            self.collector.map_changed();
            if adopted == Adopted::Own {
                self.checkpoints.make_due();
            }
        }
    }

    fn continue_ordering(&mut self) {
        if !self.scans.wants_chunk(&self.cx) || !self.may_reorder() {
            return;
        }
        let space = self.refresh_space();
        if space.free <= space.wanted || self.history.keeps_log() {
            return self.scans.give_up_ordering();
        }
        self.scans.read_chunk(&mut self.cx, &self.paging, &self.reclaimer);
    }

    pub(super) fn may_reorder(&self) -> bool {
        self.may(Work::Tidy) && self.cx.log.next_block().is_some()
    }

    fn continue_history(&mut self) {
        if self.may(Work::Maintain)
            && let Some(point) = self.history.next_point(&mut self.cx)
        {
            self.snapshot(point);
        }
    }

    /// Begins a checkpoint when one is due, and stores it when its log is sealed.
    fn continue_checkpoints(&mut self) {
        self.checkpoints.prepare(&mut self.cx);
        // The reserve of a full cluster is for what frees space.
        if self.checkpoints.has_waiting_snapshots()
            && !self.is_head_current()
            && self.refresh_space().free == 0
        {
            self.checkpoints.refuse_snapshots(&self.cx, &Error::NoSpace);
        }
        if !self.may(Work::Checkpoint) {
            return;
        }
        let must_close = self.phase.is_closing()
            && !self.collector.is_merging()
            && !(self.checkpoints.are_complete(&self.cx.log) && self.buffer.writes().is_empty());
        if self.checkpoints.is_due_in(&self.cx, &self.space, must_close) {
            let is_closing = self.phase.is_closing();
            let inputs = checkpoints::Inputs {
                size: self.resizing.committed_size(&self.cx),
                is_head_current: self.is_head_current(),
                is_closing,
                // Writes that are paused for a group's snapshot wait for this checkpoint.
                awaits_writes: is_closing
                    && self.admission.is_waiting()
                    && !self.are_writes_paused(),
            };
            if self.checkpoints.begin(&mut self.cx, &mut self.buffer, &self.history, inputs) {
                self.encode_checkpoint();
            }
        }
        self.checkpoints.store(&self.cx);
    }

    /// Whether the head has everything that was accepted, and nothing else needs a new checkpoint.
    fn is_head_current(&self) -> bool {
        self.buffer.writes().is_empty()
            && self.checkpoints.is_head_current(&self.cx)
            && self.history.could_be_point(&self.cx, self.checkpoints.head())
    }

    pub(super) fn encode_checkpoint(&mut self) {
        if let Some(dead) = self.checkpoints.encode(&mut self.cx) {
            self.reclaimer.mark_pending(dead, self.cx.block_size());
        }
    }

    /// The checkpoint is the head now. `taken` has the results of its snapshots.
    pub(super) fn checkpoint_stored(&mut self, taken: Vec<Result<SnapshotId, Error>>) {
        // The volume may have failed meanwhile.
        if !self.checkpoints.is_running() {
            return;
        }
        self.buffer.log_committed();
        for snapshot in self.checkpoints.stored(&self.cx, taken) {
            self.reclaimer.pin(snapshot, self.checkpoints.head());
        }
        self.reclaimer.checkpoint_committed();
        self.paging.checkpoint_stored();
        self.collector.checkpoint_stored();
        self.cx.map.tidy_patches();
        self.raise_format();
        self.checkpoints.rewrite_sparse_inodes(&mut self.cx);
    }

    fn collect_garbage(&mut self) {
        let is_over = self.phase.is_closing() && !self.collector.merges_before_close();
        if is_over || !self.may(Work::Collect) {
            return;
        }
        let inputs = self.collector_inputs();
        while self.collector.has_read_victims()
            && self.may(Work::Append)
            && self.collector.copy_next(&mut self.cx, &self.paging, inputs)
        {}
        self.refresh_space();
        self.collector.read_victims(&mut self.cx, &mut self.space, inputs);
    }

    pub(super) fn collector_inputs(&self) -> collect::Inputs {
        let is_flattening = self.flattening.is_running();
        collect::Inputs {
            pinned: self.reclaimer.pinned(),
            undeleted_blocks: self.reclaimer.undeleted_blocks(),
            pending_blocks: self.reclaimer.pending_blocks(),
            keeps_log: self.history.keeps_log(),
            is_closing: self.phase.is_closing(),
            is_ordering: self.scans.is_ordering(&self.cx),
            is_flattening,
            awaits_adoption: is_flattening && self.adopting.next(&self.cx, true).is_some(),
        }
    }

    /// Starts the deletions and the sweep that the reclaimer chooses.
    ///
    /// On a full cluster, a checkpoint may have to wait until a sweep has freed space: that of a recovery, without which
    /// the volume does not open, or the last one, without which it does not close. So sweeps do not wait for checkpoints
    /// then. They use the head of the metadata, which is older than this writer's log, and are repeated with the next one.
    fn reclaim_space(&mut self) {
        if let Some(blocks) = self.reclaimer.next_deletion() {
            self.check_deletion(&blocks);
            let cluster = self.cx.cluster.clone();
            let count = blocks.len() as u64;
            let freed = async move { cluster.free(blocks).await };
            self.cx.operations.start(freed, move |failed| Event::Deleted(count, failed));
        }
        let is_final = self.may(Work::TrustHead);
        if (is_final || self.refresh_space().free == 0)
            && let Some(head) = self.checkpoints.committed()
            && let Some(plan) = self.reclaimer.begin_sweep(self.phase.is_closing(), is_final)
        {
            let cluster = self.cx.cluster.clone();
            let head = head.clone();
            self.cx
                .operations
                .start(async move { sweep(&cluster, &head, plan).await }, Event::Swept);
        }
        self.reclaimer.answer_waiting();
    }

    pub(super) fn deleted(&mut self, count: u64, failed: &[PeerId]) {
        self.reclaimer.deleted(count, failed);
        let reported = tokio::time::sleep(STATUS_LAG);
        self.cx.operations.start(reported, move |()| Event::SpaceReported(count));
    }

    pub(super) fn swept(&mut self, result: Result<Option<Swept>, Error>) {
        let volume = self.cx.volume();
        let swept = result.unwrap_or_else(|error| {
            tracing::info!(%volume, %error, "cannot find unneeded blocks yet; retrying later");
            None
        });
        if let Some(Swept { unneeded, .. }) = &swept {
            if !unneeded.is_empty() {
                tracing::info!(%volume, count = unneeded.len(), "deleting unneeded blocks");
            }
            // Garbage collection can copy the blocks that a deleted snapshot pinned.
            self.collector.map_changed();
        }
        self.reclaimer.swept(swept);
    }

    /// Loads the parts of the map that are needed, and evicts others.
    fn page_map(&mut self) {
        self.paging.start_loads(&mut self.cx);
        let needs_all_branches = self.checkpoints.is_running()
            || self.checkpoints.waits_for_branches()
            || self.flattening.is_running()
            || self.resizing.is_shrinking();
        if !needs_all_branches {
            self.paging.unload_branches(&mut self.cx.map);
        }
        if self.paging.evict(&mut self.cx.map, self.checkpoints.running_inode()) {
            self.checkpoints.make_due();
        }
    }
}
