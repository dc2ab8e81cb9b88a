//! The send queue of a connection.
//!
//! The thread that queues a frame also writes it to the socket, if the socket accepts it. So the
//! thread that syncs the disk sends the replies itself, without waking another task. Only if the
//! socket is full, the connection's task continues in [`Outbox::run`] when it is writable again.
//! Frames that were queued in the meantime are sent in one vectored write.
//!
//! A sender can [leave the writing to a task](Outbox::flush_on): on another thread, or to collect more frames first.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::AsyncWrite;
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio_util::sync::CancellationToken;

/// The largest number of buffers in one vectored write.
const MAX_PARTS_PER_WRITE: usize = 64;

/// A frame that is not completely sent.
struct QueuedFrame {
    parts: VecDeque<Bytes>,
    /// Released when the last byte was passed to the kernel.
    _permit: Option<OwnedSemaphorePermit>,
}

pub(crate) struct Outbox {
    queue: Mutex<VecDeque<QueuedFrame>>,
    writer: Mutex<Writer>,
    /// Wakes the connection's task when the socket is writable.
    writable: Arc<Writable>,
    broken: CancellationToken,
    /// Set while a task is scheduled to flush. It writes everything that is queued until it clears this flag.
    is_deferred: AtomicBool,
}

struct Writer {
    socket: Box<dyn AsyncWrite + Send + Unpin>,
    frames: VecDeque<QueuedFrame>,
}

#[derive(Default)]
struct Writable(Notify);

impl Wake for Writable {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl Outbox {
    pub(crate) fn new(socket: impl AsyncWrite + Send + Unpin + 'static) -> Arc<Self> {
        let writer = Writer { socket: Box::new(socket), frames: VecDeque::new() };
        Arc::new(Self {
            queue: Mutex::default(),
            writer: Mutex::new(writer),
            writable: Arc::default(),
            broken: CancellationToken::new(),
            is_deferred: AtomicBool::new(false),
        })
    }

    /// Queues a frame. [`flush`](Self::flush) sends it.
    pub(crate) fn push(&self, parts: Vec<Bytes>, permit: Option<OwnedSemaphorePermit>) {
        self.queue.lock().push_back(QueuedFrame { parts: parts.into(), _permit: permit });
    }

    /// Sends queued frames until the socket is full. Does not block.
    pub(crate) fn flush(&self) {
        if self.is_deferred.load(Ordering::SeqCst) {
            return;
        }
        let waker = Waker::from(Arc::clone(&self.writable));
        let mut context = Context::from_waker(&waker);
        loop {
            // The holder of the lock checks the queue again after releasing it.
            let Some(writer) = self.writer.try_lock() else { return };
            if !self.write_queued(writer, &mut context) {
                return;
            }
        }
    }

    /// Like [`flush`](Self::flush), but waits for the lock. The socket signals only once that it is
    /// writable, and the signal would be lost if the current holder had just finished writing.
    /// Holders of the lock do not block.
    fn flush_when_writable(&self) {
        let waker = Waker::from(Arc::clone(&self.writable));
        let mut context = Context::from_waker(&waker);
        loop {
            let writer = self.writer.lock();
            self.is_deferred.store(false, Ordering::SeqCst);
            if !self.write_queued(writer, &mut context) {
                return;
            }
        }
    }

    /// Schedules a flush on `runtime`, after the tasks that are ready there.
    pub(crate) fn flush_on(self: &Arc<Self>, runtime: &Handle) {
        if !self.is_deferred.swap(true, Ordering::SeqCst) {
            let this = Arc::clone(self);
            runtime.spawn(async move {
                // Otherwise this new task would run first (the LIFO slot in the documentation of `tokio::runtime`).
                tokio::task::yield_now().await;
                this.flush_when_writable();
            });
        }
    }

    /// Writes the queued frames. Returns whether more frames were queued in the meantime.
    fn write_queued(&self, mut writer: MutexGuard<'_, Writer>, context: &mut Context<'_>) -> bool {
        writer.frames.append(&mut self.queue.lock());
        let written = writer.poll_write_all(context);
        drop(writer);
        match written {
            Poll::Ready(Ok(())) => !self.queue.lock().is_empty(),
            Poll::Ready(Err(_)) => {
                self.broken.cancel();
                false
            }
            Poll::Pending => false,
        }
    }

    /// Continues writing whenever the socket becomes writable, on `helper` if given, until the connection breaks.
    pub(crate) async fn run(self: &Arc<Self>, helper: Option<&Handle>) {
        loop {
            tokio::select! {
                () = self.writable.0.notified() => match helper {
                    Some(helper) => self.flush_on(helper),
                    None => self.flush_when_writable(),
                },
                () = self.broken.cancelled() => return,
            }
        }
    }
}

impl Writer {
    fn poll_write_all(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.frames.is_empty() {
            let mut slices = [IoSlice::new(&[]); MAX_PARTS_PER_WRITE];
            let parts = self.frames.iter().flat_map(|frame| &frame.parts);
            let count =
                slices.iter_mut().zip(parts).map(|(slice, part)| *slice = IoSlice::new(part));
            let count = count.count();
            let socket = Pin::new(&mut self.socket);
            let written = ready!(socket.poll_write_vectored(context, &slices[..count]))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.advance(written);
        }
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn advance(&mut self, mut written: usize) {
        while let Some(frame) = self.frames.front_mut() {
            let Some(part) = frame.parts.front_mut() else {
                self.frames.pop_front();
                continue;
            };
            if part.len() > written {
                bytes::Buf::advance(part, written);
                return;
            }
            written -= part.len();
            frame.parts.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn frames_arrive_in_order_through_a_small_socket_buffer() {
        let (mut near, far) = tokio::io::duplex(7);
        let outbox = Outbox::new(far);
        let mut expected = Vec::new();
        for number in 0..200_u8 {
            let part = Bytes::from(vec![number; usize::from(number % 5) + 1]);
            expected.extend_from_slice(&part);
            expected.extend_from_slice(&part);
            outbox.push(vec![part.clone(), part], None);
        }
        outbox.flush();
        let mut found = vec![0; expected.len()];
        tokio::select! {
            read = near.read_exact(&mut found) => assert_eq!(read.unwrap(), expected.len()),
            () = outbox.run(None) => panic!("the connection broke"),
        }
        assert_eq!(found, expected);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn two_threads_keep_the_order_and_leave_nothing_behind() {
        let (mut near, far) = tokio::io::duplex(7);
        let (outbox, helper) = (Outbox::new(far), Handle::current());
        let exchange = async {
            for round in 0..3000_u32 {
                for number in 0..4 {
                    outbox.push(vec![(4 * round + number).to_be_bytes().to_vec().into()], None);
                    if round >> number & 1 == 0 { outbox.flush() } else { outbox.flush_on(&helper) }
                }
                for number in 0..4 {
                    assert_eq!(near.read_u32().await.unwrap(), 4 * round + number);
                }
            }
        };
        tokio::select! {
            done = tokio::time::timeout(std::time::Duration::from_secs(60), exchange) => done.unwrap(),
            () = outbox.run(Some(&helper)) => panic!("the connection broke"),
        }
    }

    #[tokio::test]
    async fn a_broken_socket_ends_the_run() {
        let (near, far) = tokio::io::duplex(7);
        let outbox = Outbox::new(far);
        drop(near);
        outbox.push(vec![Bytes::from_static(b"x")], None);
        outbox.flush();
        outbox.run(None).await;
    }
}
