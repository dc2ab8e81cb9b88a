//! The transmission phase of a connection. A single task receives requests, executes them and sends
//! the replies.
//!
//! There are no tasks or channels per request. The task receives the available data, starts all
//! requests in it, sends all replies in one call, and sleeps until the socket or a request in
//! flight wakes it. Requests that complete at once are not queued.
//!
//! Limits: [`MAX_REQUESTS`] requests and [`MAX_BYTES`] bytes in flight, and [`MAX_UNSENT`] bytes of
//! unsent replies. At a limit the task stops reading from the socket, so that the client has to
//! wait. Memory for a payload is reserved after its length is validated and before it is received.
//! The kernel, which is trusted, may exceed the limits for bytes while its requests wait for long.
//!
//! After the start of a shutdown, no request is received. QEMU and the kernel repeat requests
//! without a reply on their next connection, but pass on every error, even `ESHUTDOWN`, as a disk
//! error. For clients that do not connect again, a connection can be [parked](park) instead.

mod park;
mod reply;
mod stalls;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use stalls::Stalls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;
use tokio_util::io::poll_read_buf;
use tokio_util::sync::CancellationToken;

use crate::check::{Command, ConnectionParams, check};
use crate::inbox::Inbox;
use crate::migration::ThreadMigration;
use crate::outbox::Outbox;
use crate::parked::Backlog;
use crate::pending::{Finished, Outcome, PendingRequest, RequestInfo};
use crate::reservation::{Budget, Reservation};
use crate::siblings::Member;
use crate::wire::reply::RequestId;
use crate::wire::request::{BadMagic, RequestHeader};
use crate::{Errno, Export, Progress};

/// The largest number of requests in flight.
pub(crate) const MAX_REQUESTS: usize = 128;
/// The largest number of bytes in flight: payloads of writes, and data of reads until it is sent.
pub(crate) const MAX_BYTES: u64 = 64 << 20;
/// No further request is processed while more reply bytes than this are unsent.
const MAX_UNSENT: usize = 4 << 20;

/// The limits of a connection, and the shutdown signal of its server.
pub(crate) struct Settings<'e> {
    pub(crate) shutdown: &'e CancellationToken,
    /// Whether a shutdown ends with [`End::Parked`].
    pub(crate) parks: bool,
    pub(crate) migration: &'e ThreadMigration,
    pub(crate) budget: Budget,
    /// See [`ServerOptions::stall_timeout`](crate::ServerOptions::stall_timeout).
    pub(crate) stall_timeout: Option<Duration>,
    /// See [`ServerOptions::drain_timeout`](crate::ServerOptions::drain_timeout).
    pub(crate) drain_timeout: Duration,
    /// The place among the connections to the same export, unless there is only this one.
    pub(crate) member: Option<Member>,
    /// For the kernel's client: how the requests of its device get on.
    pub(crate) progress: Option<Progress>,
}

/// The reason for the end of the transmission.
#[derive(Debug, thiserror::Error)]
pub(crate) enum End {
    #[error("the client disconnected")]
    Disconnected,
    #[error("the client closed the connection without a disconnect request")]
    Eof,
    #[error("the server is shutting down")]
    Drained,
    #[error("the server is shutting down and has aborted requests in flight")]
    Abandoned,
    #[error("the server is shutting down, and the next one continues")]
    Parked(Backlog),
    #[error("the client has closed the connection, and goes on with another one")]
    Replaced,
    #[error("the client of a shared export has closed the connection")]
    Orphaned,
    #[error("the client stalled")]
    Stalled,
    #[error("the client violated the protocol")]
    Protocol(#[source] BadMagic),
    #[error("the connection broke")]
    Broken(#[source] io::Error),
}

/// Serves the requests of a connection until it ends. All requests are finished then, except after
/// [`End::Abandoned`], [`End::Parked`], [`End::Replaced`] and [`End::Orphaned`], which drop them.
pub(crate) async fn transmit<S>(
    stream: &mut S,
    backlog: Backlog,
    export: &dyn Export,
    params: ConnectionParams,
    settings: Settings<'_>,
) -> End
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let stop = AtomicBool::new(false);
    let mut transmission = Transmission {
        stream,
        export,
        stop: &stop,
        migration: settings.migration,
        params: &params,
        inbox: Inbox::new(Bytes::from(backlog.input).into(), params.is_extended()),
        outbox: Outbox::default(),
        receiving: Receiving::Header,
        in_flight: FuturesUnordered::new(),
        in_flight_bytes: 0,
        reservation: Reservation::new(settings.budget),
        controls: FuturesUnordered::new(),
        stall_timeout: settings.stall_timeout,
        drain_timeout: settings.drain_timeout,
        progress: settings.progress,
        stalls: Stalls::default(),
        aborted: false,
        is_leaving: false,
        is_parking: false,
        unfinished: Vec::new(),
        end: None,
        member: settings.member,
    };
    transmission.outbox.push(backlog.output.into());
    let on_shutdown = if settings.parks { Control::Park } else { Control::Shutdown };
    transmission.controls.push(Box::pin(settings.shutdown.cancelled().map(|()| on_shutdown)));
    transmission.controls.push(Box::pin(export.outdated().map(|()| Control::Shutdown)));
    if let Some(member) = &transmission.member {
        let replaced = member.ended().map(|()| Control::Replaced);
        transmission.controls.push(Box::pin(replaced));
    }
    transmission.next_tick();
    transmission.next_progress();
    poll_fn(|cx| transmission.poll(cx)).await
}

/// An event other than I/O and completed requests.
enum Control {
    Tick,
    Progress,
    Shutdown,
    Park,
    DrainOver,
    Replaced,
}

/// The state of receiving.
#[derive(Clone, Copy, Debug)]
enum Receiving {
    /// The header of a request is next.
    Header,
    /// A valid request waits until the limits permit another one in flight.
    Waiting(RequestInfo),
    /// The payload of a write with this length is next.
    Payload(RequestInfo, u32),
    /// A rejected request gets its reply after its payload, because clients send the whole request
    /// before they expect a reply.
    Rejected { id: RequestId, errno: Errno },
    /// No more requests are received.
    Closed,
}

struct Transmission<'e, S> {
    stream: &'e mut S,
    export: &'e dyn Export,
    stop: &'e AtomicBool,
    migration: &'e ThreadMigration,
    params: &'e ConnectionParams,
    inbox: Inbox,
    outbox: Outbox,
    receiving: Receiving,
    in_flight: FuturesUnordered<PendingRequest<'e>>,
    in_flight_bytes: u64,
    reservation: Reservation,
    // `FuturesUnordered` polls only futures that were woken, so sleeping timers cost nothing.
    controls: FuturesUnordered<BoxFuture<'e, Control>>,
    stall_timeout: Option<Duration>,
    drain_timeout: Duration,
    progress: Option<Progress>,
    stalls: Stalls,
    /// The connection is aborted, and replies are discarded.
    aborted: bool,
    /// The client has sent a request to disconnect, which may not have been processed yet.
    is_leaving: bool,
    is_parking: bool,
    /// Long requests that a shutdown has ended early.
    unfinished: Vec<RequestHeader>,
    end: Option<End>,
    /// The last field, because siblings wait until the requests are dropped.
    member: Option<Member>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Transmission<'_, S> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        loop {
            while let Poll::Ready(Some(control)) = self.controls.poll_next_unpin(cx) {
                if let Some(end) = self.control(&control) {
                    return Poll::Ready(end);
                }
            }
            if ready!(self.poll_orphaned(cx)) {
                return Poll::Ready(End::Orphaned);
            }
            let mut progress = self.complete(cx);
            progress |= self.start_received(cx);
            if self.receive(cx) {
                progress = true;
                self.start_received(cx);
            }
            progress |= self.send(cx);
            self.reservation.shrink(self.used_bytes());
            let idle = self.in_flight.is_empty() && self.outbox.is_empty();
            if idle && let Some(end) = self.end.take() {
                return Poll::Ready(end);
            }
            if self.in_flight.is_empty() && self.is_paused() {
                return Poll::Ready(self.park());
            }
            if !progress {
                return Poll::Pending;
            }
        }
    }

    /// Whether the requests must be dropped, as the client of a [shared](Export::is_shared) export has died. The kernel's
    /// client outlives the programs that use its disk.
    ///
    /// A client may close its socket right after `NBD_CMD_DISC`, and then "the server MUST handle all outstanding requests"
    /// (NBD's `proto.md`). So the rest of the input is searched for it. All of that is in the socket's buffer already.
    fn poll_orphaned(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let may_die = self.export.is_shared() && self.progress.is_none() && !self.is_leaving;
        if !may_die || !self.member.as_ref().is_some_and(Member::is_closed) {
            return Poll::Ready(false);
        }
        let payload = match self.receiving {
            Receiving::Closed => return Poll::Ready(true),
            Receiving::Payload(_, length)
            | Receiving::Waiting(RequestInfo { command: Command::Write { length, .. }, .. }) => {
                length
            }
            Receiving::Header | Receiving::Waiting(_) | Receiving::Rejected { .. } => 0,
        };
        while let Ok(1..) =
            ready!(poll_read_buf(Pin::new(&mut *self.stream), cx, self.inbox.buffer()))
        {}
        self.is_leaving = self.inbox.has_disconnect(payload.into());
        Poll::Ready(!self.is_leaving)
    }

    fn control(&mut self, control: &Control) -> Option<End> {
        match control {
            Control::Shutdown => {
                self.stop_receiving(End::Drained);
                self.drain();
                None
            }
            Control::Park => {
                self.is_parking = true;
                self.reservation.stop_waiting();
                self.drain();
                None
            }
            Control::DrainOver if self.is_paused() => Some(self.park()),
            Control::DrainOver => Some(End::Abandoned),
            Control::Replaced => Some(End::Replaced),
            Control::Progress => {
                self.next_progress();
                None
            }
            Control::Tick => {
                self.next_tick();
                if !self.is_paused() {
                    self.check_stall();
                }
                None
            }
        }
    }

    /// Gives the requests in flight a limited time.
    fn drain(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.controls.push(Box::pin(sleep(self.drain_timeout).map(|()| Control::DrainOver)));
    }

    fn next_tick(&mut self) {
        if let Some(stall_timeout) = self.stall_timeout {
            self.controls.push(Box::pin(async move {
                sleep(stall_timeout).await;
                Control::Tick
            }));
        }
    }

    fn next_progress(&mut self) {
        if let Some(progress) = &self.progress {
            let changed = progress.changed();
            self.controls.push(Box::pin(changed.map(|()| Control::Progress)));
        }
    }

    /// Aborts the connection if the client has made no progress since the last tick, or too little
    /// while others wait for its memory.
    fn check_stall(&mut self) {
        let receiving = match self.receiving {
            Receiving::Payload(..) | Receiving::Rejected { .. } => true,
            Receiving::Header => self.can_process() && self.inbox.is_inside_request(),
            Receiving::Waiting(_) | Receiving::Closed => false,
        };
        let (missing, unsent) = (self.inbox.missing(), self.outbox.size());
        if self.stalls.check(receiving, missing, unsent, self.reservation.is_scarce()) {
            self.abort(End::Stalled);
        }
    }

    /// Stops receiving requests. Those in flight still get their replies.
    fn stop_receiving(&mut self, end: End) {
        self.receiving = Receiving::Closed;
        self.reservation.stop_waiting();
        self.end.get_or_insert(end);
    }

    /// Stops receiving and sending.
    fn abort(&mut self, end: End) {
        self.stop_receiving(end);
        self.stop.store(true, Ordering::Relaxed);
        self.aborted = true;
        self.outbox.clear();
    }

    /// Queues the replies of completed requests.
    fn complete(&mut self, cx: &mut Context<'_>) -> bool {
        let mut progress = false;
        while let Poll::Ready(Some(finished)) = self.in_flight.poll_next_unpin(cx) {
            self.finish(finished);
            progress = true;
        }
        progress
    }

    fn finish(&mut self, finished: Finished) {
        self.in_flight_bytes -= finished.request.cost();
        if matches!(finished.result, Ok(Outcome::Unfinished)) {
            self.unfinished.push(finished.request.header);
        }
        if !self.aborted {
            reply::finished(&mut self.outbox, self.params, finished);
        }
    }

    fn can_process(&self) -> bool {
        self.outbox.size() <= MAX_UNSENT
    }

    /// Starts received requests as far as the limits permit.
    fn start_received(&mut self, cx: &mut Context<'_>) -> bool {
        let mut progress = false;
        loop {
            match self.receiving {
                _ if self.is_paused() => return progress,
                Receiving::Header if self.can_process() => match self.inbox.header() {
                    Ok(Some(header)) => self.process_header(&header),
                    Ok(None) => return progress,
                    Err(bad) => self.stop_receiving(End::Protocol(bad)),
                },
                Receiving::Waiting(request) => match self.poll_admit(&request, cx) {
                    Poll::Ready(()) => {
                        self.in_flight_bytes += request.cost();
                        match request.command {
                            Command::Write { length, .. } => {
                                self.receiving = Receiving::Payload(request, length);
                            }
                            _ => self.start(request, Bytes::new(), cx),
                        }
                    }
                    Poll::Pending => return progress,
                },
                Receiving::Payload(request, length) => match self.inbox.payload(length) {
                    Some(payload) => self.start(request, payload, cx),
                    None => return progress,
                },
                Receiving::Rejected { id, errno } => {
                    if self.inbox.is_skipping() {
                        return progress;
                    }
                    reply::error(&mut self.outbox, self.params, id, errno);
                    self.receiving = Receiving::Header;
                }
                Receiving::Header | Receiving::Closed => return progress,
            }
            progress = true;
        }
    }

    fn process_header(&mut self, header: &RequestHeader) {
        let is_extended = self.params.is_extended();
        let offset = is_extended.then_some(header.offset);
        let id = RequestId { cookie: header.cookie, offset };
        match check(header, self.params) {
            Ok(Command::Disconnect) => {
                self.is_leaving = true;
                self.member.iter().for_each(Member::leave);
                self.stop_receiving(End::Disconnected);
            }
            Ok(command) => {
                self.receiving = Receiving::Waiting(RequestInfo { id, command, header: *header });
            }
            Err(errno) => {
                if header.has_payload(is_extended) {
                    self.inbox.skip(header.length);
                }
                self.receiving = Receiving::Rejected { id, errno };
            }
        }
    }

    /// Memory that payloads in flight and unsent replies use.
    fn used_bytes(&self) -> u64 {
        self.in_flight_bytes + self.outbox.size() as u64
    }

    /// Waits until the limits permit another request in flight.
    fn poll_admit(&mut self, request: &RequestInfo, cx: &mut Context<'_>) -> Poll<()> {
        let (used, cost) = (self.used_bytes(), request.cost());
        let is_unlimited = self.progress.as_ref().is_some_and(Progress::waits);
        let is_too_much = !is_unlimited && used > 0 && used + cost > MAX_BYTES;
        if self.in_flight.len() >= MAX_REQUESTS || is_too_much {
            return Poll::Pending;
        }
        if request.command.is_change()
            && let Some(member) = &mut self.member
        {
            ready!(member.poll_alone(cx));
        }
        if is_unlimited {
            self.reservation.stop_waiting();
            return Poll::Ready(());
        }
        self.reservation.poll_grow(used, cost, cx)
    }

    /// Passes a request to the export.
    fn start(&mut self, request: RequestInfo, payload: Bytes, cx: &mut Context<'_>) {
        self.receiving = Receiving::Header;
        self.migration.count(request.cost(), self.in_flight.len());
        let (export, contexts) = (self.export, &self.params.contexts);
        let mut pending = PendingRequest::new(export, contexts, self.stop, request, payload);
        match Pin::new(&mut pending).poll(cx) {
            Poll::Ready(finished) => self.finish(finished),
            Poll::Pending => {
                pending.begun = self.progress.as_ref().map(Progress::begin);
                self.in_flight.push(pending);
            }
        }
    }

    /// Receives data once, if more is needed.
    fn receive(&mut self, cx: &mut Context<'_>) -> bool {
        match self.receiving {
            _ if self.is_paused() => return false,
            Receiving::Payload(..) | Receiving::Rejected { .. } => {}
            Receiving::Header if self.can_process() => {}
            Receiving::Header | Receiving::Waiting(_) | Receiving::Closed => return false,
        }
        match poll_read_buf(Pin::new(&mut *self.stream), cx, self.inbox.buffer()) {
            Poll::Pending => return false,
            Poll::Ready(Ok(0)) => self.stop_receiving(End::Eof),
            Poll::Ready(Ok(count)) => {
                self.stalls.received += count as u64;
                self.member.iter_mut().for_each(Member::received);
            }
            Poll::Ready(Err(error)) => self.abort(End::Broken(error)),
        }
        true
    }

    fn send(&mut self, cx: &mut Context<'_>) -> bool {
        let mut progress = false;
        while !self.outbox.is_empty() {
            match self.outbox.poll_send(Pin::new(&mut *self.stream), cx) {
                Poll::Pending => break,
                Poll::Ready(Ok(count)) => self.stalls.sent += count as u64,
                Poll::Ready(Err(error)) => self.abort(End::Broken(error)),
            }
            progress = true;
        }
        progress
    }
}
