//! Hands each request to the parts that carry it out. Handles send requests through a channel, and other clients through
//! the metadata.

use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;
use torus_metadata_core::{Revision, Task, Volume, VolumeFormat, WriterRequest};

use super::event::{Event, EventKind};
use super::lookup::Lookup;
use super::rules::Phase;
use super::unaligned::{partial_pages, read_and_merge};
use super::{Writer, windows};
use crate::Error;
use crate::format::Present;
use crate::overlay::WriteData;
use crate::record::PAGE;
use crate::request::{Info, NewSnapshot, Reply, Request, Requester};

/// Interval of checks for free space while writes wait.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl Writer {
    /// A requester may be gone, so the results of `send` are ignored here.
    pub(super) fn request(&mut self, request: Request) {
        match request {
            Request::Read { .. }
            | Request::Mapped { .. }
            | Request::Places { .. }
            | Request::Leaves { .. } => self.look_up(request),
            Request::SkipHoles { page, reply } => {
                let found = || Ok(self.lookup().skip_holes(page));
                let _ = reply.send(self.phase.read_error().map_or_else(found, Err));
            }
            Request::Info { reply } => {
                let log_bytes = self.checkpoints.uncovered(self.cx.log.written());
                let _ = reply.send(Ok(Info::of(&self.cx.map, log_bytes)));
            }
            Request::Cluster { reply } => _ = reply.send(Ok(Box::new(self.cx.cluster.clone()))),
            Request::Close { reply } => self.close(reply),
            // The handle gets the error of a dropped request from the status.
            _ if !self.phase.takes_changes() => {}
            Request::CheckFences { reply } => windows::read_fences(&self.cx, reply),
            Request::Flush { reply } => self.buffer.flush(reply),
            Request::Checkpoint { reply } => self.checkpoints.request(self.buffer.writes(), reply),
            Request::Snapshot(snapshot) => self.snapshot(snapshot),
            Request::Flatten { requester } => self.flatten(requester),
            Request::Reclaim { reply } => self.reclaimer.wait(reply),
            Request::Write { .. } | Request::Zero { .. } | Request::Resize { .. } => {
                self.accept_or_queue(request);
            }
        }
    }

    fn lookup(&self) -> Lookup<'_> {
        Lookup::new(&self.cx, self.buffer.writes())
    }

    /// Answers a question about pages when their part of the map is loaded.
    pub(super) fn look_up(&mut self, request: Request) {
        let (page, count) = request.pages();
        if let Some(error) = self.phase.read_error().or_else(|| self.paging.error(page, count)) {
            return request.refuse(error);
        }
        let is_ready = match request {
            Request::Leaves { .. } => self.cx.map.stored_leaves_ready(page, count),
            _ => self.cx.map.ready(page, count),
        };
        if is_ready {
            let is_read = matches!(request, Request::Read { .. });
            self.lookup().answer(request, &self.reclaimer, self.metering.as_ref());
            if is_read && self.scans.note_read(page, count) {
                self.scans.read_ahead(&mut self.cx, self.buffer.writes(), &self.reclaimer, count);
            }
        } else if !matches!(self.phase, Phase::Failed(_)) {
            self.paging.park(request);
        }
    }

    /// Accepts a request that changes the volume, or queues it.
    fn accept_or_queue(&mut self, request: Request) {
        let is_next = !self.admission.is_waiting() && self.may_accept();
        let waiting = if is_next { self.try_accept(request) } else { Some(request) };
        if let Some(request) = waiting {
            self.admission.enqueue(request);
        }
    }

    /// Accepts the requests that need not wait any more.
    pub(super) fn accept_waiting(&mut self) {
        while self.admission.is_waiting()
            && self.may_accept()
            && let Some(request) = self.admission.take_next()
        {
            if let Some(request) = self.try_accept(request) {
                return self.admission.put_back(request);
            }
        }
    }

    fn may_accept(&self) -> bool {
        !self.cx.operations.is_running(EventKind::PagesMerged)
            && !self.are_writes_paused()
            && self.admission.has_room(&self.cx, self.buffer.writes())
    }

    /// Whether writes are paused for a group snapshot.
    pub(super) fn are_writes_paused(&self) -> bool {
        self.group.is_paused() || self.checkpoints.are_writes_paused()
    }

    /// Accepts a request that changes the volume. Returns it if it must wait.
    fn try_accept(&mut self, request: Request) -> Option<Request> {
        let (page, count) = request.pages();
        if let Some(error) = self.range_error(page, count) {
            request.refuse(error);
            return None;
        }
        match request {
            Request::Write { offset, data, fua, reply } => {
                let partial = partial_pages(offset, data.bytes.len());
                // Checks all of them, so that their parts of the map are loaded concurrently.
                let missing = partial.iter().filter(|page| !self.cx.map.ready(**page, 1)).count();
                match self.poll_space(if missing == 0 { data.bytes.len() as u64 } else { 0 }) {
                    Poll::Ready(Err(error)) => _ = reply.send(Err(error)),
                    Poll::Ready(Ok(())) if partial.is_empty() => {
                        self.accept_pages(page, data, fua, reply);
                    }
                    Poll::Ready(Ok(())) if missing == 0 => {
                        let guard = self.reclaimer.reader();
                        let merged = read_and_merge(&self.lookup(), guard, offset, data.bytes);
                        let event = move |pages| Event::PagesMerged { pages, fua, reply };
                        self.cx.operations.start_exclusive(EventKind::PagesMerged, merged, event);
                    }
                    _ => return Some(Request::Write { offset, data, fua, reply }),
                }
            }
            // Allowed on full peers, as it frees space.
            Request::Zero { fua, reply, .. } => {
                self.buffer.stamp(&self.cx, self.resizing.committed_size(&self.cx));
                let is_journaled = self.buffer.zero(page, count);
                self.buffer.acknowledge(fua || !is_journaled, reply);
            }
            Request::Resize { size, discard, requester } => {
                if !self.tasks.is_withdrawn(&requester) {
                    self.resizing.begin(&self.cx, &mut self.buffer, size, discard, requester);
                }
            }
            _ => unreachable!("only requests that change the volume are queued"),
        }
        None
    }

    /// Accepts whole pages. They are acknowledged immediately, or with `fua` when they are durable.
    pub(super) fn accept_pages(&mut self, page: u64, data: WriteData, fua: bool, reply: Reply<()>) {
        let mut is_journaled = true;
        if !data.bytes.is_empty() {
            self.cx.map.written.client += data.bytes.len() as u64;
            self.buffer.stamp(&self.cx, self.resizing.committed_size(&self.cx));
            is_journaled = self.buffer.write(page, data);
        }
        self.buffer.acknowledge(fua || !is_journaled, reply);
    }

    /// Why these pages cannot be changed. The volume may have shrunk since the request was made.
    fn range_error(&self, page: u64, count: u32) -> Option<Error> {
        let size = self.cx.status.size();
        let offset = page * u64::from(PAGE);
        let end = offset + u64::from(count) * u64::from(PAGE);
        if end > size.next_multiple_of(PAGE.into()) {
            return Some(Error::OutOfRange { offset, end, size });
        }
        self.paging.error(page, count)
    }

    /// Whether the peers have space for a write. While they are full, it is pending if garbage
    /// collection, deletions, cooling or a history that gives way can free space.
    fn poll_space(&mut self, bytes: u64) -> Poll<Result<(), Error>> {
        let wait = if self.refresh_space().free == 0 {
            let can_free = self.collector.has_garbage(&self.cx)
                || self.cx.log.time.is_some()
                || self.reclaimer.is_freeing_space()
                || self.space.cools_early();
            if !self.space.may_wait(Instant::now()) || !can_free {
                return Poll::Ready(Err(Error::NoSpace));
            }
            SPACE_CHECK_INTERVAL
        } else if let Err(wait) = self.space.pace.admit(bytes, Instant::now()) {
            wait.min(SPACE_CHECK_INTERVAL)
        } else {
            return Poll::Ready(Ok(()));
        };
        self.cx.operations.wake_after(wait, Event::SpaceCheckDue);
        Poll::Pending
    }

    /// Takes a snapshot of all writes that were accepted so far.
    pub(super) fn snapshot(&mut self, snapshot: NewSnapshot) {
        self.checkpoints.request_snapshot(self.buffer.writes(), snapshot);
    }

    fn flatten(&mut self, requester: Requester<()>) {
        self.flattening.request(requester);
        self.collector.map_changed();
        self.adopting.wake();
    }

    /// The metadata of this volume was changed, by this writer or by other clients.
    pub(super) fn metadata_changed(&mut self, revision: Revision, volume: &Volume) {
        if volume.epoch > self.cx.epoch() && self.phase.takes_changes() {
            return self.fail(Error::TakenOver { newest: volume.epoch });
        }
        // The requests of other epochs are for other writers. A snapshot never changes.
        if volume.epoch != self.cx.epoch() || matches!(self.phase, Phase::ReadOnly) {
            return;
        }
        if !self.are_writes_paused() {
            self.resizing.follow_size(&self.cx, revision, volume.size);
        }
        self.tasks.metadata_changed(volume);
        self.group.metadata_changed(volume);
        self.reclaimer.metadata_changed(volume);
        self.follow_history(volume);
        self.collector.metadata_changed(volume);
        self.cx.cluster.forwardings.follow(volume);
        self.adopting.metadata_changed(volume);
        let former = std::mem::replace(&mut self.format, Present::of(volume));
        self.cx.status.compressor().switch(volume.compresses());
        if volume.format == VolumeFormat::New {
            self.cx.map.allow_patches(self.cx.options.patch_budget());
        }
        if !self.phase.takes_changes() {
            return;
        }
        if volume.is_compressed && !former.is_compressed {
            self.raise_format();
        }
        for request in &volume.requests {
            if self.tasks.prepare(&self.cx, volume, request) {
                self.begin_task(request);
            }
            self.group.follow(request);
        }
    }

    pub(super) fn follow_history(&mut self, volume: &Volume) {
        let kept = self.history.follow(&mut self.cx, volume, self.checkpoints.head());
        self.cx.map.table.keep_log(kept.from);
        self.reclaimer.keep_log(kept);
    }

    /// Begins what another client has requested.
    pub(super) fn begin_task(&mut self, request: &WriterRequest) {
        let WriterRequest { id, task, group, .. } = request.clone();
        tracing::info!(volume = %self.cx.volume(), ?task, "received a request");
        match task {
            Task::Snapshot { name, created_ms } => {
                let requester = Requester::Metadata(id);
                let is_of_group = group.len() > 1;
                let snapshot = NewSnapshot { name, created_ms, requester, is_of_group };
                if is_of_group {
                    self.group.join(&self.cx, id, group.into_iter().collect(), snapshot);
                } else {
                    self.snapshot(snapshot);
                }
            }
            Task::Resize { size, discard } => {
                let requester = Requester::Metadata(id);
                self.accept_or_queue(Request::Resize { size, discard, requester });
            }
            Task::Flatten => self.flatten(Requester::Metadata(id)),
        }
    }
}
