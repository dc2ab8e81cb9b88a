//! The I/O and the timers that the writer has started. Each ends with an [`Event`].

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, Next, StreamExt};
use strum::EnumCount;

use super::event::{Event, EventKind};

type Running = FuturesUnordered<BoxFuture<'static, Event>>;

pub(super) struct Operations {
    running: Running,
    /// For each kind of event, whether an [exclusive](Self::start_exclusive) operation is running that ends with it.
    exclusive: [bool; EventKind::COUNT],
}

impl Operations {
    pub(super) fn new() -> Self {
        Self { running: Running::new(), exclusive: [false; EventKind::COUNT] }
    }

    /// Starts an operation. Its result comes back as an event.
    pub(super) fn start<T>(
        &self,
        operation: impl Future<Output = T> + Send + 'static,
        event: impl FnOnce(T) -> Event + Send + 'static,
    ) {
        self.running.push(operation.map(event).boxed());
    }

    /// Starts an operation of which only one may run at a time. It must end with an event of this kind.
    pub(super) fn start_exclusive<T>(
        &mut self,
        kind: EventKind,
        operation: impl Future<Output = T> + Send + 'static,
        event: impl FnOnce(T) -> Event + Send + 'static,
    ) {
        assert!(!self.is_running(kind), "two operations wait for {kind:?}");
        self.exclusive[kind as usize] = true;
        self.start(operation, move |result| {
            let event = event(result);
            assert_eq!(EventKind::from(&event), kind, "an operation has ended with another event");
            event
        });
    }

    /// Whether an exclusive operation of this kind was started, and the writer has not taken its event yet.
    pub(super) fn is_running(&self, kind: EventKind) -> bool {
        self.exclusive[kind as usize]
    }

    /// Delivers an event after a delay, unless one of its kind is on its way.
    pub(super) fn wake_after(&mut self, delay: Duration, event: Event) {
        let kind = EventKind::from(&event);
        if !self.is_running(kind) {
            self.start_exclusive(kind, tokio::time::sleep(delay), |()| event);
        }
    }

    /// Delivers an event when other tasks have run, unless one of its kind is on its way.
    pub(super) fn wake_soon(&mut self, event: Event) {
        let kind = EventKind::from(&event);
        if !self.is_running(kind) {
            self.start_exclusive(kind, tokio::task::yield_now(), |()| event);
        }
    }

    /// Waits until an operation ends.
    pub(super) fn next(&mut self) -> Next<'_, Running> {
        self.running.next()
    }

    /// The writer takes this event.
    pub(super) fn ended(&mut self, event: &Event) {
        self.exclusive[EventKind::from(event) as usize] = false;
    }
}
