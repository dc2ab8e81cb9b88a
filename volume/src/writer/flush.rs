//! Sends buffered writes to the peers, and answers flushes.
//!
//! Writes are sent in batches: when there are enough of them, or after a short time. A flush, or a
//! write with FUA, ends the wait. It is answered in two steps:
//!
//! 1. When all writes that it covers are in records, a sync of these records is requested.
//! 2. When the last of these records is durable on all its peers, the flush is answered.
//!
//! Small writes are compressed while they are collected, but not while a flush waits: that sends them as they are.
//!
//! Until writes are durable, the [journal](Journal) keeps them for the next process.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::event::Sent;
use super::{Event, Writer};
use crate::journal::Journal;
use crate::log::PoolOp;
use crate::overlay::{Overlay, Untried, WriteData};
use crate::record::PAGE;
use crate::request::Reply;

/// Without a flush, writes are batched up to this many bytes (or as many as are in flight, if more)
/// or for this long before they are sent. An append of one page costs a peer nearly as much as one
/// of sixteen.
const BATCH_BYTES: usize = 64 << 10;
const LINGER: Duration = Duration::from_millis(2);
/// A client that has just flushed will do it again. A short timer would wake this thread between its requests, and send
/// some writes without their sync. A stream needs the time to fill a block.
const LONG_LINGER: Duration = Duration::from_millis(20);

/// Whether buffered writes are held back to be batched.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Linger {
    /// Nothing is held back, or the timer has not started.
    #[default]
    No,
    /// The timer is for this many writes.
    Waiting(u64),
    Over,
}

/// The accepted writes that are not in records yet, and the flushes that are not answered yet.
#[derive(Default)]
pub(super) struct Buffer {
    pub(super) writes: Overlay,
    pub(super) journal: Option<Journal>,
    linger: Linger,
    pub(super) is_yielding: bool,
    /// Whether a flush was requested since the timer was last started.
    has_flushed: bool,
    /// Accepted since the last flush.
    unflushed_bytes: u64,
    /// Flushes without a sync, oldest first. Each with the number of writes that it covers.
    requested: VecDeque<(u64, Reply<()>)>,
    /// Flushes with a sync, oldest first. Each with the last record that must be durable.
    syncing: VecDeque<(u64, Reply<()>)>,
}

impl Buffer {
    /// Stops holding writes back, as their time is over.
    pub(super) fn end_linger(&mut self) {
        let are_sent =
            matches!(self.linger, Linger::Waiting(writes) if writes <= self.writes.taken());
        self.linger = if are_sent { Linger::No } else { Linger::Over };
    }

    /// Accepts whole pages. Returns whether this may be acknowledged before it is durable.
    pub(super) fn write(&mut self, page: u64, data: WriteData) -> bool {
        let kept = self.keep(page, data.bytes.len() as u32 / PAGE, Some(&data.bytes));
        self.unflushed_bytes += data.bytes.len() as u64;
        self.writes.write(page, data);
        kept
    }

    /// Accepts the zeroing of pages, like [`write`](Self::write).
    pub(super) fn zero(&mut self, page: u64, count: u32) -> bool {
        let kept = self.keep(page, count, None);
        self.writes.zero(page, count);
        kept
    }

    fn keep(&mut self, page: u64, count: u32, data: Option<&Bytes>) -> bool {
        let number = self.writes.accepted();
        self.journal.as_mut().is_none_or(|journal| journal.push(number, page, count, data))
    }

    /// Answers `reply` when all writes that were accepted so far are durable.
    pub(super) fn flush(&mut self, reply: Reply<()>) {
        (self.has_flushed, self.unflushed_bytes) = (true, 0);
        self.requested.push_back((self.writes.accepted(), reply));
    }

    /// Whether a flush needs a sync.
    fn needs_sync(&self) -> bool {
        !self.requested.is_empty()
    }

    /// Whether everything that the oldest of these flushes covers is in records.
    fn is_covered(&self) -> bool {
        self.requested.front().is_some_and(|(writes, _)| *writes <= self.writes.taken())
    }

    /// A sync of all records up to number `record` was requested.
    fn sync_requested(&mut self, record: u64) {
        let in_records = self.writes.taken();
        while self.requested.front().is_some_and(|(writes, _)| *writes <= in_records)
            && let Some((_, reply)) = self.requested.pop_front()
        {
            self.syncing.push_back((record, reply));
        }
    }

    /// All records up to number `durable` are durable.
    fn answer_flushes(&mut self, durable: u64) {
        while self.syncing.front().is_some_and(|(record, _)| *record <= durable)
            && let Some((_, reply)) = self.syncing.pop_front()
        {
            // The requester may be gone.
            let _ = reply.send(Ok(()));
        }
    }

    pub(super) fn drop_flushes(&mut self) {
        self.requested.clear();
        self.syncing.clear();
    }
}

impl Writer {
    /// Sends what is due, and answers the flushes whose records are durable.
    pub(super) fn continue_flushes(&mut self) {
        let is_due = self.buffer.needs_sync() || self.is_batch_due();
        let is_behind = !self.buffer.needs_sync() && self.compress_batch(is_due);
        if is_due && self.can_append() {
            self.append(if is_behind { Untried::Hold } else { Untried::Send });
        }
        match (self.buffer.linger, self.buffer.writes.is_empty()) {
            (Linger::Over, true) => self.buffer.linger = Linger::No,
            (Linger::No, false) => {
                self.buffer.linger = Linger::Waiting(self.buffer.writes.accepted());
                let has_flushed = std::mem::take(&mut self.buffer.has_flushed);
                let linger = if has_flushed || self.is_streaming() { LONG_LINGER } else { LINGER };
                self.start(tokio::time::sleep(linger), |()| Event::LingerOver);
            }
            _ => {}
        }
        // First, as the next process must not replay a write over a later one that is durable.
        if let Some(journal) = &mut self.buffer.journal {
            journal.release(self.log.durable());
        }
        self.buffer.answer_flushes(self.log.durable());
    }

    /// Whether the client has written much without a flush. Its writes are sent as whole blocks, which a peer stores with one call.
    fn is_streaming(&self) -> bool {
        self.buffer.unflushed_bytes >= self.options.buffer_bytes as u64 / 4
    }

    /// Whether records can be written now.
    pub(super) fn can_append(&self) -> bool {
        let is_paused = self.windows.is_moving() || self.checkpoints.is_append_paused;
        // A flush would otherwise wait for one sync after another.
        !is_paused && (self.buffer.needs_sync() || self.unsealed_excess() == 0)
    }

    /// Takes a step in compressing the batch. Returns whether another must follow.
    fn compress_batch(&mut self, is_due: bool) -> bool {
        let compressor = self.status.compressor();
        let is_behind = compressor.is_on() && self.buffer.writes.compress(compressor, is_due);
        if is_behind {
            self.continue_after_others();
        }
        is_behind
    }

    /// Has the loop take the next step after other tasks have run.
    fn continue_after_others(&mut self) {
        if !std::mem::replace(&mut self.buffer.is_yielding, true) {
            self.start(tokio::task::yield_now(), |()| Event::Yielded);
        }
    }

    /// Whether the batch is large enough or has waited long enough.
    fn is_batch_due(&self) -> bool {
        let block_size = self.cluster.identity.block_size as usize;
        let wanted = match self.is_streaming() {
            true => self.options.buffer_bytes / 4,
            false => self.log.unacknowledged(),
        };
        let enough = wanted.min(block_size).max(BATCH_BYTES);
        let is_due = self.buffer.linger == Linger::Over || self.buffer.writes.bytes() >= enough;
        // Writes that wait for buffer space need the batch to be sent.
        (is_due || self.admission.is_waiting()) && self.log.unacknowledged() < self.flight.limit()
    }

    /// Writes buffered operations into records and sends them, about a block at a time: the peers work on it while this
    /// task goes on. Requests a sync when all that a flush covers is in records.
    pub(super) fn append(&mut self, untried: Untried) {
        // The next block of a stream is begun when it can be filled.
        let enough = if self.is_streaming() { 1 } else { self.cluster.identity.block_size.into() };
        let mut placed = Vec::new();
        let cache = |run, content| placed.push((run, content));
        let mut ops =
            self.log.append(&mut self.buffer.writes, &mut self.map, enough, untried, cache);
        if let Some(journal) = &mut self.buffer.journal {
            journal.appended(self.log.sequence(), self.buffer.writes.taken());
        }
        if !ops.is_empty() && !self.buffer.writes.is_empty() {
            self.continue_after_others();
        }
        let is_covered = self.buffer.is_covered();
        if is_covered {
            self.log.request_sync(&mut ops);
            self.buffer.sync_requested(self.log.sequence());
        }
        ops.into_iter().for_each(|op| self.send(op));
        if is_covered {
            self.send_seals();
        }
        // The peers work meanwhile.
        self.cluster.cache.put_all(placed);
    }

    /// Sends an append, or holds a seal back.
    pub(super) fn send(&mut self, op: PoolOp) {
        match op {
            PoolOp::Append { peers, append, end } => {
                let (index, sync, bytes) = (append.block.index, append.sync, append.data.length());
                if sync {
                    // They go first, so that they share its sync.
                    self.send_seals();
                }
                let sent = Sent { index, end, sync, bytes, at: Instant::now() };
                self.start(self.cluster.pool.append(peers, append), |result| {
                    Event::Appended(sent, result)
                });
            }
            PoolOp::Seal { peers, block, seal } => self.seals.hold(peers, block, seal),
        }
    }

    pub(super) fn appended(&mut self, sent: &Sent) {
        // The times of others cannot be compared.
        if !sent.sync && 2 * sent.bytes >= BATCH_BYTES {
            self.flight.acknowledged(sent.bytes, sent.at.elapsed(), self.log.unacknowledged());
        }
        self.log.acknowledged(sent.index, sent.end, sent.sync);
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use tokio::sync::oneshot;

    use super::*;

    /// Runs a script of `write`, `record` (all writes are in records), `flush`, `syncRECORD` (a sync
    /// was requested) and `durableRECORD`. Prints which flushes are answered, and whether another
    /// needs a sync.
    #[track_caller]
    fn check(script: &str, expected: Expect) {
        let (mut buffer, mut waiting, mut output) = (Buffer::default(), Vec::new(), Vec::new());
        for (position, step) in script.split_whitespace().enumerate() {
            let word = step.trim_end_matches(|c: char| c.is_ascii_digit());
            let record = step[word.len()..].parse().unwrap_or_default();
            match word {
                "write" => buffer.writes.zero(0, 1),
                "record" => drop(buffer.writes.take_batch(1, None)),
                "flush" => {
                    let (reply, answer) = oneshot::channel();
                    buffer.flush(reply);
                    waiting.push((position, answer));
                }
                "sync" => buffer.sync_requested(record),
                "durable" => buffer.answer_flushes(record),
                _ => panic!("unknown step {step}"),
            }
            let answered = waiting.extract_if(.., |(_, answer)| answer.try_recv().is_ok());
            let answered: Vec<_> = answered.map(|(at, _)| format!(" answers step {at}")).collect();
            let sync = if buffer.needs_sync() { " (needs a sync)" } else { "" };
            output.push(format!("{step}{}{sync}", answered.concat()));
        }
        expected.assert_eq(&output.join("\n"));
    }

    #[test]
    fn a_flush_is_answered_when_its_last_record_is_durable() {
        check(
            "write flush record sync7 durable6 durable7",
            expect![[r#"
            write
            flush (needs a sync)
            record (needs a sync)
            sync7
            durable6
            durable7 answers step 1"#]],
        );
    }

    #[test]
    fn a_flush_waits_until_all_its_writes_are_in_records() {
        check(
            "write flush record write flush sync7 durable7 record sync8 durable8",
            expect![[r#"
            write
            flush (needs a sync)
            record (needs a sync)
            write (needs a sync)
            flush (needs a sync)
            sync7 (needs a sync)
            durable7 answers step 1 (needs a sync)
            record (needs a sync)
            sync8
            durable8 answers step 4"#]],
        );
    }

    #[test]
    fn a_flush_without_writes_needs_no_new_record() {
        check(
            "flush sync0 durable0",
            expect![[r#"
            flush (needs a sync)
            sync0
            durable0 answers step 0"#]],
        );
    }
}
