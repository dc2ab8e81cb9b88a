//! The queue of writes, zeroings and resizes that wait. They are accepted in the order in which they arrive.
//!
//! They wait while the buffer is full, a part of the map or of a page is being read, writes are paused for a group
//! snapshot, or the peers are full and space is being freed.

use std::collections::VecDeque;

use super::context::Context;
use crate::overlay::Overlay;
use crate::request::Request;

pub(super) struct Admission {
    waiting: VecDeque<Request>,
    /// Writes wait when this many accepted bytes are not acknowledged by the peers.
    limit: usize,
}

impl Admission {
    pub(super) fn new(limit: usize) -> Self {
        Self { waiting: VecDeque::new(), limit }
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn has_room(&self, cx: &Context, writes: &Overlay) -> bool {
        buffered(cx, writes) < self.limit
    }

    /// Whether there is room for [large writes](crate::Volume::room_for). The other half of the buffer is for small ones.
    pub(super) fn has_room_for_large(&self, cx: &Context, writes: &Overlay) -> bool {
        buffered(cx, writes) < self.limit / 2
    }

    pub(super) fn enqueue(&mut self, request: Request) {
        self.waiting.push_back(request);
    }

    pub(super) fn take_next(&mut self) -> Option<Request> {
        self.waiting.pop_front()
    }

    /// The request that was taken last must wait longer.
    pub(super) fn put_back(&mut self, request: Request) {
        self.waiting.push_front(request);
    }

    pub(super) fn stop(&mut self) {
        self.waiting.clear();
    }
}

fn buffered(cx: &Context, writes: &Overlay) -> usize {
    writes.bytes() + cx.buffered()
}
