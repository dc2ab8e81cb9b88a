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

use super::context::Context;
use super::event::Event;
use crate::journal::Journal;
use crate::overlay::{Overlay, Untried, WriteData};
use crate::record::{PAGE, Stamp};
use crate::recovery::Tail;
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
    writes: Overlay,
    journal: Option<Journal>,
    linger: Linger,
    /// Whether a flush was requested since the timer was last started.
    has_flushed: bool,
    /// Bytes that were accepted since the last flush.
    unflushed_bytes: u64,
    /// Flushes without a sync, oldest first. Each with the number of writes that it covers.
    requested: VecDeque<(u64, Reply<()>)>,
    /// Flushes with a sync, oldest first. Each with the last record that must be durable.
    syncing: VecDeque<(u64, Reply<()>)>,
}

impl Buffer {
    /// A buffer with the writes at the end of a recovered log.
    pub(super) fn with_tail(tail: Option<&Tail>) -> Self {
        let mut buffer = Self::default();
        tail.iter().for_each(|tail| tail.replay(&mut buffer.writes));
        buffer
    }

    /// Adds the writes that a former process has acknowledged, and goes on with its journal.
    pub(super) fn replay(&mut self, cx: &Context, mut journal: Journal) {
        // Some of these writes may be in the log already. One stamp for all keeps any second from ending among them.
        self.stamp(cx, cx.status.size());
        journal.replay(&mut self.writes, cx.status.size().div_ceil(PAGE.into()));
        self.journal = Some(journal);
    }

    pub(super) fn writes(&self) -> &Overlay {
        &self.writes
    }

    pub(super) fn journal(&mut self) -> Option<&mut Journal> {
        self.journal.as_mut()
    }

    /// The head refers to this writer's log from now on.
    pub(super) fn log_committed(&mut self) {
        self.journal.as_mut().map(Journal::log_committed);
    }

    /// Notes the time and the volume's size for the writes that are accepted next, if the volume has a history.
    pub(super) fn stamp(&mut self, cx: &Context, size: u64) {
        if cx.log.time.is_some() {
            self.writes.stamp(Stamp { second: cx.second(), size });
        }
    }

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

    /// Answers a write, at once or when it is durable.
    pub(super) fn acknowledge(&mut self, must_be_durable: bool, reply: Reply<()>) {
        if must_be_durable {
            self.flush(reply);
        } else {
            // The requester may be gone.
            let _ = reply.send(Ok(()));
        }
    }

    /// Answers `reply` when all writes that were accepted so far are durable.
    pub(super) fn flush(&mut self, reply: Reply<()>) {
        self.has_flushed = true;
        self.unflushed_bytes = 0;
        self.requested.push_back((self.writes.accepted(), reply));
    }

    /// Whether a flush needs a sync.
    pub(super) fn needs_sync(&self) -> bool {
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

    /// Drops the flushes, so that they fail.
    pub(super) fn stop(&mut self) {
        self.requested.clear();
        self.syncing.clear();
    }

    /// Sends what is due, and answers the flushes whose records are durable.
    pub(super) fn send_due(&mut self, cx: &mut Context, may_append: bool, do_writes_wait: bool) {
        let is_due = self.needs_sync() || self.is_batch_due(cx, do_writes_wait);
        let is_behind = !self.needs_sync() && self.compress_batch(cx, is_due);
        if is_due && may_append {
            self.append(cx, if is_behind { Untried::Hold } else { Untried::Send });
        }
        match (self.linger, self.writes.is_empty()) {
            (Linger::Over, true) => self.linger = Linger::No,
            (Linger::No, false) => {
                self.linger = Linger::Waiting(self.writes.accepted());
                let has_flushed = std::mem::take(&mut self.has_flushed);
                let linger =
                    if has_flushed || self.is_streaming(cx) { LONG_LINGER } else { LINGER };
                cx.operations.start(tokio::time::sleep(linger), |()| Event::LingerOver);
            }
            _ => {}
        }
        // The journal comes first, as the next process must not replay a write over a later one that is durable.
        if let Some(journal) = &mut self.journal {
            journal.release(cx.log.durable());
        }
        self.answer_flushes(cx.log.durable());
    }

    /// Whether the client has written much without a flush. Its writes are sent as whole blocks, which a peer stores with one call.
    fn is_streaming(&self, cx: &Context) -> bool {
        self.unflushed_bytes >= cx.options.buffer_bytes as u64 / 4
    }

    /// Takes a step in compressing the batch. Returns whether another must follow.
    fn compress_batch(&mut self, cx: &mut Context, is_due: bool) -> bool {
        let compressor = cx.status.compressor();
        let is_behind = compressor.is_on() && self.writes.compress(compressor, is_due);
        if is_behind {
            cx.operations.wake_soon(Event::Yielded);
        }
        is_behind
    }

    /// Whether the batch is large enough or has waited long enough.
    fn is_batch_due(&self, cx: &Context, do_writes_wait: bool) -> bool {
        let block_size = cx.block_size() as usize;
        let wanted = match self.is_streaming(cx) {
            true => cx.options.buffer_bytes / 4,
            false => cx.in_flight(),
        };
        let enough = wanted.min(block_size).max(BATCH_BYTES);
        let is_due = self.linger == Linger::Over || self.writes.bytes() >= enough;
        // Writes that wait for buffer space need the batch to be sent.
        let is_relayed = self.has_backlog(cx);
        (is_due || do_writes_wait) && cx.has_room_in_flight() && !(is_relayed && cx.delays_relay())
    }

    /// Whether several blocks of writes are buffered.
    fn has_backlog(&self, cx: &Context) -> bool {
        self.writes.bytes() >= 2 * cx.block_size() as usize
    }

    /// Writes buffered operations into records and sends them, about a block at a time: the peers work on it while this
    /// task goes on. Requests a sync when all that a flush covers is in records.
    pub(super) fn append(&mut self, cx: &mut Context, untried: Untried) {
        // The next block of a stream is begun when it can be filled.
        let enough = if self.is_streaming(cx) { 1 } else { cx.block_size().into() };
        let mut placed = Vec::new();
        let cache = |run, content| placed.push((run, content));
        let mut ops = cx.log.append(&mut self.writes, &mut cx.map, enough, untried, cache);
        if let Some(journal) = &mut self.journal {
            journal.appended(cx.log.sequence(), self.writes.taken());
        }
        if !ops.is_empty() && !self.writes.is_empty() {
            cx.operations.wake_soon(Event::Yielded);
        }
        let is_covered = self.is_covered();
        if is_covered {
            cx.log.request_sync(&mut ops);
            self.sync_requested(cx.log.sequence());
        }
        // A flush ends a stream, but the rest of it still has to cross the link.
        let is_stream = self.is_streaming(cx) || self.has_backlog(cx);
        ops.into_iter().for_each(|op| if is_stream { cx.send_streamed(op) } else { cx.send(op) });
        if is_covered {
            cx.send_seals();
        }
        // The peers work meanwhile.
        cx.cluster.cache.put_all(placed);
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
        let mut buffer = Buffer::default();
        let mut waiting = Vec::new();
        let mut output = Vec::new();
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
