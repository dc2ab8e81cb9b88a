//! The thread that writes the log. It takes all queued operations, writes them as one batch with
//! one sync, and completes them in order. In a simulation it is a task that takes simulated time.
//!
//! The first error is final: all later operations fail with it and do not touch the disk. After a
//! failed sync the kernel may drop the dirty pages, so that the next sync succeeds without the data
//! (cockroachdb#37102).

use std::io;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::config::TypeConfig;
use crate::storage::DiskLatency;

/// A batch of this many bytes takes no further operations.
const BATCH_SIZE: usize = 4 << 20;

/// One change of the log. Changes become durable in the order in which they are queued.
pub(super) enum Op {
    Append {
        entries: Vec<(u64, Vec<u8>)>,
        sequence: u64,
        done: IOFlushed<TypeConfig>,
    },
    /// Stores a value under a name.
    Put {
        name: &'static str,
        value: Vec<u8>,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Removes the entries `from..=last`.
    Truncate {
        from: u64,
        last: u64,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Removes the entries `from..=last` and stores `value` as the last purged ID.
    Purge {
        from: u64,
        last: u64,
        value: Vec<u8>,
    },
    Committed {
        value: Option<Vec<u8>>,
    },
}

impl Op {
    /// Whether it must be durable when it completes. Only the committed ID may be lost. No later change
    /// depends on it, which matters because a crash may keep the start of RocksDB's next write-ahead log
    /// without the unsynced end of the one before.
    fn needs_sync(&self) -> bool {
        !matches!(self, Self::Committed { .. })
    }

    fn size(&self) -> usize {
        match self {
            Self::Append { entries, .. } => entries.iter().map(|(_, value)| value.len()).sum(),
            _ => 0,
        }
    }

    fn finish(self, result: io::Result<()>) {
        match self {
            Self::Append { done, .. } => done.io_completed(result),
            Self::Put { done, .. } | Self::Truncate { done, .. } => {
                // The receiver is gone when the node shuts down.
                drop(done.send(result));
            }
            Self::Purge { .. } | Self::Committed { .. } => {}
        }
    }
}

/// The destination of the writer's batches.
pub(super) trait Sink: Send + 'static {
    fn write(&mut self, batch: &[Op], sync: bool) -> io::Result<()>;
    /// Reports that all appends up to `sequence` are durable.
    fn written(&mut self, sequence: u64);
}

/// The state of the writer, for the watchdog.
#[derive(Default)]
pub(crate) struct Health {
    failure: OnceLock<(io::ErrorKind, String)>,
    busy_since: Mutex<Option<Instant>>,
}

impl Health {
    /// Returns the first error, if there was one.
    fn check(&self) -> io::Result<()> {
        match self.failure.get() {
            None => Ok(()),
            Some((kind, text)) => Err(io::Error::new(*kind, text.clone())),
        }
    }

    /// How long the current write has taken so far.
    pub(crate) fn busy_for(&self) -> Duration {
        let since = self.busy_since.lock();
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(crate) fn set_busy(&self, busy: bool) {
        let since = busy.then(Instant::now);
        *self.busy_since.lock() = since;
    }
}

/// The handle of the thread or the task.
pub(super) struct Writer {
    queue: Mutex<Option<UnboundedSender<Op>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    health: Arc<Health>,
}

impl Writer {
    pub(super) fn start(sink: impl Sink) -> io::Result<Self> {
        let (queue, ops) = unbounded_channel();
        let health = Arc::new(Health::default());
        let thread = {
            let health = health.clone();
            std::thread::Builder::new()
                .name("raft-log".to_owned())
                .spawn(move || run(ops, sink, &health))?
        };
        Ok(Self { queue: Mutex::new(Some(queue)), thread: Mutex::new(Some(thread)), health })
    }

    /// As [`start`](Self::start), with a task on the current runtime instead of a thread.
    pub(super) fn simulate(sink: impl Sink, latency: Arc<dyn DiskLatency>) -> Self {
        let (queue, ops) = unbounded_channel();
        let health = Arc::new(Health::default());
        tokio::spawn(run_simulated(ops, sink, health.clone(), latency));
        Self { queue: Mutex::new(Some(queue)), thread: Mutex::new(None), health }
    }

    pub(super) fn health(&self) -> &Arc<Health> {
        &self.health
    }

    /// Queues an operation; an error if the writer has failed or is stopped.
    ///
    /// The queue needs no limit: openraft bounds the operations in flight by the size of its own
    /// channels.
    pub(super) fn submit(&self, op: Op) -> io::Result<()> {
        self.health.check()?;
        let sent = self.queue.lock().as_ref().is_some_and(|queue| queue.send(op).is_ok());
        if sent { Ok(()) } else { Err(io::Error::other("the log is closed")) }
    }

    /// Stops the thread after it has processed the queue. (A task ends later; its writes fail
    /// because the log is closed.)
    pub(super) fn stop(&self) {
        drop(self.queue.lock().take());
        let thread = self.thread.lock().take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the log writer panicked");
        }
    }
}

impl Drop for Writer {
    /// Waits for the thread. If it closed the database while the process exits, RocksDB's global
    /// state might already be destroyed.
    fn drop(&mut self) {
        self.stop();
    }
}

fn run(mut ops: UnboundedReceiver<Op>, mut sink: impl Sink, health: &Health) {
    while let Some(first) = ops.blocking_recv() {
        let (batch, _) = batch(first, &mut ops);
        health.set_busy(true);
        write(&batch, &mut sink, health);
        health.set_busy(false);
        finish(batch, &mut sink, health);
    }
}

async fn run_simulated(
    mut ops: UnboundedReceiver<Op>,
    mut sink: impl Sink,
    health: Arc<Health>,
    latency: Arc<dyn DiskLatency>,
) {
    while let Some(first) = ops.recv().await {
        let (batch, size) = batch(first, &mut ops);
        health.set_busy(true);
        latency.before_write(size).await;
        write(&batch, &mut sink, &health);
        latency.after_write().await;
        health.set_busy(false);
        finish(batch, &mut sink, &health);
    }
}

/// Takes the operations that are queued after `first`. Also returns their size.
fn batch(first: Op, ops: &mut UnboundedReceiver<Op>) -> (Vec<Op>, usize) {
    let mut size = first.size();
    let mut batch = vec![first];
    while size < BATCH_SIZE
        && let Ok(op) = ops.try_recv()
    {
        size += op.size();
        batch.push(op);
    }
    (batch, size)
}

/// Writes a batch, unless an earlier one failed. Stores the error if it fails.
fn write(batch: &[Op], sink: &mut impl Sink, health: &Health) {
    if health.check().is_ok()
        && let Err(err) = sink.write(batch, batch.iter().any(Op::needs_sync))
    {
        tracing::error!(error = %err, "cannot write the Raft log; it accepts no more writes");
        health.failure.get_or_init(|| (err.kind(), err.to_string()));
    }
}

/// Completes the operations of a batch.
fn finish(batch: Vec<Op>, sink: &mut impl Sink, health: &Health) {
    for op in batch {
        let result = health.check();
        if let (Op::Append { sequence, .. }, Ok(())) = (&op, &result) {
            sink.written(*sequence);
        }
        op.finish(result);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails the write with this number, counted from 1.
    struct Failing {
        number: u32,
        writes: Arc<Mutex<u32>>,
    }

    impl Sink for Failing {
        fn write(&mut self, _: &[Op], _: bool) -> io::Result<()> {
            let mut writes = self.writes.lock();
            *writes += 1;
            if *writes == self.number { Err(io::Error::other("disk on fire")) } else { Ok(()) }
        }

        fn written(&mut self, _: u64) {}
    }

    #[test]
    fn nothing_is_written_after_the_first_error() {
        let writes = Arc::new(Mutex::new(0));
        let writer = Writer::start(Failing { number: 2, writes: writes.clone() }).unwrap();
        let vote = || {
            let (done, answer) = oneshot::channel();
            writer.submit(Op::Put { name: "vote", value: Vec::new(), done })?;
            answer.blocking_recv().map_err(io::Error::other)?
        };
        assert!(vote().is_ok());
        for _ in 0..3 {
            assert_eq!(vote().map_err(|err| err.to_string()), Err("disk on fire".to_owned()));
        }
        writer.stop();
        assert_eq!(*writes.lock(), 2);
        assert!(vote().is_err());
    }
}
