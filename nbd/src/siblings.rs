//! Ends connections that their client has given up, before it goes on with another one.
//!
//! A client repeats what was not answered on another connection. The first copy may still wait, for
//! example because the cluster is full. If it took effect later, it would replace what the client has
//! written since. So a connection changes an export only after all others that are closed are over, with
//! the requests that they had.
//!
//! The kernel shuts a socket down before it repeats its requests, and a unix socket shows that at once.
//! Over TCP this can be seen later than the repeated request, but seldom later than the next one, which
//! waits for the answer.
//!
//! Source: Linux, `drivers/block/nbd.c`. `nbd_xmit_timeout` (a request took longer than `io_timeout`, and
//! there are several connections) and `nbd_send_cmd` (a request could not be sent) call
//! `nbd_mark_nsock_dead` before `nbd_requeue_cmd`.

use std::collections::BTreeMap;
use std::fmt;
use std::os::fd::RawFd;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use nix::libc;
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};

/// The connections to one export. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Siblings(Arc<Entries>);

type Entries = Mutex<Vec<Entry>>;

/// A connection that may have requests.
#[derive(Debug)]
struct Entry {
    /// It is open as long as the entry exists.
    socket: RawFd,
    /// Ends the connection.
    end: CancellationToken,
    /// Is cancelled when its requests are gone.
    over: CancellationToken,
}

impl Siblings {
    /// Adds a connection. Its socket must stay open until the result is dropped.
    pub(crate) fn join(&self, socket: RawFd) -> Member {
        let (end, over) = (CancellationToken::new(), CancellationToken::new());
        self.lock().push(Entry { socket, end: end.clone(), over: over.clone() });
        Member {
            siblings: self.clone(),
            socket,
            end,
            is_alone: false,
            ending: None,
            _over: over.drop_guard(),
        }
    }

    /// From now on, no connection ends another one. For a server that closes all of them itself.
    pub fn part(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.0.lock()
    }

    /// Ends the connections other than `own` that their client has closed. The result waits until their
    /// requests are gone.
    fn end_closed(&self, own: RawFd) -> Option<BoxFuture<'static, ()>> {
        let entries = self.lock();
        if entries.len() <= 1 {
            return None;
        }
        let mut sockets: Vec<_> = entries.iter().map(|entry| watched(entry.socket)).collect();
        // SAFETY: the array has this length. All sockets are open, because entries are removed before.
        unsafe { libc::poll(sockets.as_mut_ptr(), sockets.len() as libc::nfds_t, 0) };
        let is_closed = |(entry, socket): &(&Entry, &libc::pollfd)| {
            entry.socket != own && socket.revents & CLOSED != 0
        };
        let closed = entries.iter().zip(&sockets).filter(is_closed);
        let over: Vec<_> = closed
            .map(|(entry, _)| {
                entry.end.cancel();
                entry.over.clone().cancelled_owned()
            })
            .collect();
        (!over.is_empty()).then(|| join_all(over).map(drop).boxed())
    }
}

/// The client sends nothing more (`poll(2)`).
const CLOSED: libc::c_short = libc::POLLRDHUP | libc::POLLHUP | libc::POLLERR;

fn watched(socket: RawFd) -> libc::pollfd {
    libc::pollfd { fd: socket, events: libc::POLLRDHUP, revents: 0 }
}

/// Whether the client has closed this socket, which must be open here.
pub(crate) fn is_closed(socket: RawFd) -> bool {
    let mut socket = watched(socket);
    // SAFETY: it is one entry.
    unsafe { libc::poll(&raw mut socket, 1, 0) };
    socket.revents & CLOSED != 0
}

/// A connection among its siblings. It must be dropped after its requests.
pub(crate) struct Member {
    siblings: Siblings,
    socket: RawFd,
    end: CancellationToken,
    /// Whether the siblings were checked since data was received.
    is_alone: bool,
    ending: Option<BoxFuture<'static, ()>>,
    _over: DropGuard,
}

impl Member {
    /// Returns when a sibling has noticed that the client has closed this connection.
    pub(crate) fn ended(&self) -> WaitForCancellationFutureOwned {
        self.end.clone().cancelled_owned()
    }

    /// Whether the client has closed this connection, although its last requests may not have been received yet.
    pub(crate) fn is_closed(&self) -> bool {
        is_closed(self.socket)
    }

    /// New requests were received, which may repeat those of a sibling.
    pub(crate) fn received(&mut self) {
        self.is_alone = false;
    }

    /// Waits until no sibling has requests that the received ones may repeat.
    pub(crate) fn poll_alone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.is_alone {
            self.is_alone = true;
            self.ending = self.siblings.end_closed(self.socket);
        }
        if let Some(ending) = &mut self.ending {
            ready!(ending.poll_unpin(cx));
            self.ending = None;
        }
        Poll::Ready(())
    }

    /// The client has asked to disconnect. It repeats nothing, so its requests are finished.
    pub(crate) fn leave(&self) {
        self.siblings.lock().retain(|entry| entry.socket != self.socket);
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.leave();
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Member").field(&self.socket).finish()
    }
}

/// The connections of a server, by the name of their export.
#[derive(Clone, Debug, Default)]
pub(crate) struct Families(Arc<Mutex<BTreeMap<String, Weak<Entries>>>>);

impl Families {
    pub(crate) fn of(&self, export: &str) -> Siblings {
        let mut families = self.0.lock();
        families.retain(|_, siblings| siblings.strong_count() > 0);
        let found = families.get(export).and_then(Weak::upgrade);
        Siblings(found.unwrap_or_else(|| {
            let siblings = Arc::default();
            families.insert(export.to_owned(), Arc::downgrade(&siblings));
            siblings
        }))
    }
}
