//! Accepts writes, zeroings and resizes, in the order in which they arrive.
//!
//! They wait while the buffer is full, a part of the map or of a page is being read, writes are
//! paused for a group snapshot, or the peers are full and space is being freed.

use std::collections::VecDeque;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;
use torus_blockstore::Space;

use super::space::FreeSpace;
use super::unaligned::partial_pages;
use super::{Event, Writer};
use crate::Error;
use crate::overlay::WriteData;
use crate::record::PAGE;
use crate::request::{Reply, Request};

/// Interval of checks for free space while writes wait.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The requests that wait, and what they wait for.
pub(super) struct Admission {
    pub(super) waiting: VecDeque<Request>,
    /// Whether the rest of partially written pages is being read.
    pub(super) is_reading_pages: bool,
    /// Accepted data that peers have not acknowledged, in bytes, from which on writes wait.
    limit: usize,
    pub(super) space: FreeSpace,
    pub(super) is_space_check_scheduled: bool,
}

impl Admission {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            waiting: VecDeque::new(),
            is_reading_pages: false,
            limit,
            space: FreeSpace::new(),
            is_space_check_scheduled: false,
        }
    }

    /// Whether requests wait.
    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether no request waits or is being completed.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_waiting() && !self.is_reading_pages
    }
}

impl Writer {
    /// Accepts a request that changes the volume, or queues it.
    pub(super) fn accept_or_queue(&mut self, request: Request) {
        let is_next = !self.admission.is_waiting() && self.may_accept();
        let queued = if is_next { self.try_accept(request) } else { Some(request) };
        self.admission.waiting.extend(queued);
    }

    /// Accepts the requests that need not wait any more.
    pub(super) fn accept_waiting(&mut self) {
        while self.may_accept()
            && let Some(request) = self.admission.waiting.pop_front()
        {
            if let Some(queued) = self.try_accept(request) {
                return self.admission.waiting.push_front(queued);
            }
        }
    }

    fn may_accept(&self) -> bool {
        let is_paused = self.admission.is_reading_pages || self.are_writes_paused();
        !is_paused && self.buffered() < self.admission.limit
    }

    /// Accepted data that peers have not acknowledged, or that a flush has sent beyond the limit of unsealed blocks, in bytes.
    fn buffered(&self) -> usize {
        self.buffer.writes.bytes() + self.log.unacknowledged().max(self.unsealed_excess())
    }

    /// Tells those who wait with [large writes](crate::Volume::room_for) whether there is room. The other half of the buffer
    /// is for small ones.
    pub(super) fn show_room(&self) {
        let has_room = self.buffered() < self.admission.limit / 2;
        self.status.set_room(has_room || self.stopped.is_some());
    }

    /// Whether writes are paused for a group snapshot.
    pub(super) fn are_writes_paused(&self) -> bool {
        self.tasks.group.is_paused() || self.checkpoints.are_writes_paused()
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
                let missing = partial.iter().filter(|page| !self.map.ready(**page, 1)).count();
                match self.room(if missing == 0 { data.bytes.len() as u64 } else { 0 }) {
                    Poll::Ready(Err(error)) => _ = reply.send(Err(error)),
                    Poll::Ready(Ok(())) if partial.is_empty() => {
                        self.accept_pages(page, data, fua, reply);
                    }
                    Poll::Ready(Ok(())) if missing == 0 => {
                        self.write_unaligned(offset, data.bytes, &partial, fua, reply);
                    }
                    _ => return Some(Request::Write { offset, data, fua, reply }),
                }
            }
            // Allowed on full peers, as it frees space.
            Request::Zero { fua, reply, .. } => {
                self.stamp();
                let kept = self.buffer.zero(page, count);
                self.acknowledge(fua || !kept, reply);
            }
            Request::Resize { size, discard, requester } => {
                if !self.tasks.is_withdrawn(&requester) {
                    self.begin_resize(size, discard, requester);
                }
            }
            _ => unreachable!("only requests that change the volume are queued"),
        }
        None
    }

    /// The reason why a change of these pages is impossible, if there is one. The volume may have
    /// shrunk since the request was made.
    fn range_error(&self, page: u64, count: u32) -> Option<Error> {
        let (size, page_size) = (self.status.size(), u64::from(PAGE));
        let (offset, end) = (page * page_size, (page + u64::from(count)) * page_size);
        if end > size.next_multiple_of(page_size) {
            return Some(Error::OutOfRange { offset, end, size });
        }
        self.paging.error(page, count)
    }

    /// Whether the peers have space for a write. While they are full, it is pending if garbage
    /// collection, deletions, cooling or a history that gives way can free space.
    fn room(&mut self, bytes: u64) -> Poll<Result<(), Error>> {
        if self.space().free == 0 {
            let can_free = self.has_garbage()
                || self.log.time.is_some()
                || self.reclaimer.is_freeing_space()
                || self.admission.space.cools_early;
            if !self.admission.space.may_wait(Instant::now()) || !can_free {
                return Poll::Ready(Err(Error::NoSpace));
            }
        } else if !self.collector.has_victims() || self.admission.space.spend(bytes, Instant::now())
        {
            return Poll::Ready(Ok(()));
        }
        if !self.admission.is_space_check_scheduled {
            self.admission.is_space_check_scheduled = true;
            self.start(tokio::time::sleep(SPACE_CHECK_INTERVAL), |()| Event::SpaceCheckDue);
        }
        Poll::Pending
    }

    /// The free space of the cluster, as of the last few milliseconds.
    pub(super) fn space(&mut self) -> Space {
        let (now, space) = (Instant::now(), &mut self.admission.space);
        let volume = self.cluster.identity.volume;
        if !space.is_outdated(now) {
            return space.newest;
        }
        let found = self.cluster.pool.space(volume);
        space.cools_early = found.free <= found.wanted && self.cluster.can_cool_early();
        if space.report(found, now) {
            tracing::debug!(%volume, free = space.newest.free, "free space on the peers changed");
            self.collector.map_changed();
        }
        self.admission.space.newest
    }

    /// Accepts whole pages. They are acknowledged immediately, or with `fua` when they are durable.
    pub(super) fn accept_pages(&mut self, page: u64, data: WriteData, fua: bool, reply: Reply<()>) {
        let mut kept = true;
        if !data.bytes.is_empty() {
            self.map.written.client += data.bytes.len() as u64;
            self.stamp();
            kept = self.buffer.write(page, data);
        }
        self.acknowledge(fua || !kept, reply);
    }

    fn acknowledge(&mut self, fua: bool, reply: Reply<()>) {
        if fua {
            self.buffer.flush(reply);
        } else {
            // The requester may be gone.
            let _ = reply.send(Ok(()));
        }
    }
}
