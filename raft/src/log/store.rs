//! Implements openraft's log storage with [`Database`], [`Tail`] and [`Writer`].

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, TryStreamExt};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{OptionalSend, alias};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{SetOnce, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use torus_base::poll_while;

use super::database::{
    COMMITTED, DIVERGED, Database, LANDMARKS, LOST, PURGED, VOTE, log_id, message,
};
use super::tail::Tail;
use super::writer::{Health, Op, Sink, Writer};
use crate::config::{APPEND_SIZE_MAX, Entry, LogId, TypeConfig, Vote};
use crate::error::{Divergence, Error};
use crate::storage::{Blocking, Change, DiskLatency};
use crate::wire::{self, proto, required};

/// Bytes of entries that are kept in memory after they are on disk.
const TAIL_SIZE: usize = 512 << 10;
/// How often the committed ID is written while no entry is appended.
const COMMITTED_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stored vote counts as recent. While slow disks make elections fail, votes are stored more often.
const RECENT_VOTE: Duration = Duration::from_secs(15);

/// The maximum number of landmarks. Each change of leader adds two.
const LANDMARKS_MAX: usize = 512;

/// The log of one node; clones share it.
#[derive(Clone)]
pub(crate) struct LogStore(Arc<Shared>);

struct Shared {
    database: Arc<Database>,
    state: Arc<Mutex<Content>>,
    writer: Writer,
    blocking: Blocking,
    diverged: SetOnce<Divergence>,
}

/// What the log contains once all queued writes are done.
struct Content {
    tail: Tail,
    /// Index of the first entry. Meaningless while the log is empty: `last` is `purged` then.
    first: u64,
    last: Option<LogId>,
    purged: Option<LogId>,
    vote: Option<Vote>,
    /// When this process began and finished storing its last vote.
    vote_sync: Option<Range<Instant>>,
    committed: Option<LogId>,
    /// `committed` has changed since it was written. Queueing it at once would cost an extra write and
    /// a thread wake-up for each entry.
    committed_is_due: bool,
    /// The node has lost entries that it had confirmed, and this is the end of the log that the
    /// leader had when it noticed.
    lost: Option<LogId>,
    /// Committed entries on either side of the last changes of the leader.
    landmarks: Vec<LogId>,
}

impl Content {
    fn load(database: &Database) -> io::Result<Self> {
        database.with(|open| {
            let vote = message::<proto::Vote>(open, VOTE)?.map(Into::into);
            let purged = log_id(open, PURGED)?;
            let next = purged.map_or(0, |id| id.index + 1);
            let first = open.entries(next)?.next().transpose()?.map_or(next, |(index, _)| index);
            let last = match open.last_entry()? {
                Some((index, entry)) if index >= next => {
                    let entry: proto::Entry = wire::decode(entry.as_slice())?;
                    Some(required(entry.id, "id")?.into())
                }
                _ => purged,
            };
            let end = last.map_or(0, |id| id.index + 1);
            let tail = Tail::new(end, TAIL_SIZE);
            let committed = log_id(open, COMMITTED)?;
            let lost = log_id(open, LOST)?;
            let landmarks = message::<proto::Landmarks>(open, LANDMARKS)?.unwrap_or_default();
            let landmarks = landmarks.ids.into_iter().map(Into::into).collect();
            let committed_is_due = false;
            Ok(Self {
                tail,
                first,
                last,
                purged,
                vote,
                vote_sync: None,
                committed,
                committed_is_due,
                lost,
                landmarks,
            })
        })
    }

    fn next(&self) -> u64 {
        self.last.map_or(0, |id| id.index + 1)
    }
}

impl LogStore {
    /// Loads the state from `database` and starts the writer. `latency` is that of a simulated
    /// disk.
    pub(crate) fn open(
        database: Arc<Database>,
        latency: Option<Arc<dyn DiskLatency>>,
    ) -> Result<Self, Error> {
        let state = Content::load(&database).map_err(|source| database.unreadable(source))?;
        let state = Arc::new(Mutex::new(state));
        let sink = Batches { database: database.clone(), state: state.clone() };
        let blocking = if latency.is_some() { Blocking::Inline } else { Blocking::Threads };
        let writer = match latency {
            None => Writer::start(sink).map_err(|source| database.unreadable(source))?,
            Some(latency) => Writer::simulate(sink, latency),
        };
        Ok(Self(Arc::new(Shared { database, state, writer, blocking, diverged: SetOnce::new() })))
    }

    pub(crate) fn health(&self) -> Arc<Health> {
        self.0.writer.health().clone()
    }

    /// How long a vote takes to store, judging by a recent one and by the write in progress.
    pub(crate) fn vote_sync(&self) -> Duration {
        let last = self.0.state.lock().vote_sync.clone();
        let recent = last.filter(|sync| sync.end.elapsed() < RECENT_VOTE);
        recent.map_or(Duration::ZERO, |sync| sync.end - sync.start).max(self.health().busy_for())
    }

    /// The last entry that was purged.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.0.state.lock().purged
    }

    /// Whether the log has never held an entry or a vote.
    pub(crate) fn is_empty(&self) -> bool {
        let state = self.0.state.lock();
        state.last.is_none() && state.vote.is_none()
    }

    /// The last entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.0.state.lock().last
    }

    /// The last entry that is known to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        let state = self.0.state.lock();
        state.committed.max(state.purged)
    }

    pub(super) fn landmarks(&self) -> Vec<LogId> {
        self.0.state.lock().landmarks.clone()
    }

    /// Changes the landmarks. Nothing waits until they are on disk, as missing ones only make comparisons less exact.
    fn change_landmarks(&self, change: impl FnOnce(&mut Vec<LogId>)) -> io::Result<()> {
        let mut state = self.0.state.lock();
        change(&mut state.landmarks);
        let excess = state.landmarks.len().saturating_sub(LANDMARKS_MAX);
        state.landmarks.drain(..excess);
        let ids = state.landmarks.iter().map(|id| (*id).into()).collect();
        let value = proto::Landmarks { ids }.encode_to_vec();
        let done = oneshot::channel().0;
        self.0.writer.submit(Op::Put { name: LANDMARKS, value, done })
    }

    /// The newest vote that is on disk.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.0.state.lock().vote
    }

    /// Records durably that the next start has to discard the log.
    pub(crate) async fn set_diverged(&self, divergence: proto::Divergence) -> io::Result<()> {
        self.put(DIVERGED, divergence.encode_to_vec()).await?;
        // The leader may report the divergence twice.
        let _ = self.0.diverged.set(divergence.into());
        Ok(())
    }

    /// Waits until a divergence is recorded.
    pub(crate) async fn diverged(&self) -> Divergence {
        *self.0.diverged.wait().await
    }

    /// Records durably that the node has lost entries that it had confirmed, up to `end` or before.
    pub(crate) async fn set_lost(&self, end: LogId) -> io::Result<()> {
        self.0.state.lock().lost = Some(end);
        self.put(LOST, encode_id(end)).await
    }

    /// Whether entries are still missing that the node had lost. Until it has them, it must neither
    /// vote nor be elected: it could help a leader that lacks them too.
    pub(crate) fn lacks_lost(&self) -> bool {
        let state = self.0.state.lock();
        state.lost > state.last
    }

    /// Stores a value; durable on return.
    async fn put(&self, name: &'static str, value: Vec<u8>) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.0.writer.submit(Op::Put { name, value, done })?;
        answer.await.map_err(io::Error::other)?
    }

    /// Queues the committed ID for writing, without a sync, unless an append has already done so.
    pub(crate) fn write_committed(&self) -> io::Result<()> {
        let value = {
            let mut state = self.0.state.lock();
            if !std::mem::take(&mut state.committed_is_due) {
                return Ok(());
            }
            state.committed.map(encode_id)
        };
        self.0.writer.submit(Op::Committed { value })
    }

    /// Calls [`write_committed`](Self::write_committed) periodically until the log is closed.
    pub(crate) fn write_committed_periodically(&self) -> JoinHandle<()> {
        let this = self.clone();
        tokio::spawn(async move {
            poll_while(COMMITTED_INTERVAL, || this.write_committed().is_ok()).await;
        })
    }

    /// Checks and maintains the log's files, and returns whether all seem to exist. Blocks the thread.
    pub(crate) fn tend(&self) -> io::Result<bool> {
        self.0.database.with(|open| open.tend())
    }

    /// Writes the log to new files. Blocks.
    pub(crate) fn rewrite(&self) -> io::Result<()> {
        self.0.database.rewrite()
    }

    /// Writes what is queued and closes the files.
    pub(crate) fn close(&self) {
        if let Err(error) = self.write_committed() {
            tracing::debug!(%error, "cannot write the committed ID");
        }
        self.0.writer.stop();
        self.0.database.close();
    }

    /// Reads entries from `start` on, below `end`: those in memory, or else some of those on disk.
    /// Stops at `size_max` bytes, but returns at least one entry if there is one.
    async fn read(&self, start: u64, end: u64, size_max: usize) -> io::Result<Vec<Entry>> {
        {
            let state = self.0.state.lock();
            let start = start.max(state.first);
            if start >= state.tail.first() {
                let mut size = 0;
                let mut entries = Vec::new();
                for (entry, more) in state.tail.from(start) {
                    size += more;
                    if entry.log_id.index >= end || (size > size_max && !entries.is_empty()) {
                        break;
                    }
                    entries.push(entry.clone());
                }
                return Ok(entries);
            }
        }
        let this = self.clone();
        let read = move || this.read_from_disk(start, end, size_max);
        self.0.blocking.run(read).await.map_err(io::Error::other)?
    }

    /// Reads entries that are not in memory.
    fn read_from_disk(&self, start: u64, end: u64, size_max: usize) -> io::Result<Vec<Entry>> {
        self.0.database.with(|open| {
            // The iterator is a snapshot of the database. While the lock is held, all entries
            // before the tail are on disk, and no queued truncation or purge affects `start..end`.
            let (mut items, start, end) = {
                let state = self.0.state.lock();
                let start = start.max(state.first);
                (open.entries(start)?, start, end.min(state.next()).min(state.tail.first()))
            };
            let mut size = 0;
            let mut entries = Vec::new();
            for index in start..end {
                let (found, value) = items.next().transpose()?.unwrap_or_default();
                if found != index || value.is_empty() {
                    let text = format!("log entry {index} is missing");
                    return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                }
                size += value.len();
                if size > size_max && !entries.is_empty() {
                    break;
                }
                entries.push(wire::entry(wire::decode(bytes::Bytes::from(value))?)?);
            }
            Ok(entries)
        })
    }

    /// Reads all of `start..end` in parts, because a node that catches up applies a long range at
    /// once.
    fn stream(self, mut start: u64, end: u64) -> impl Stream<Item = io::Result<Entry>> + Send {
        async_stream::try_stream! {
            while start < end {
                let entries = self.read(start, end, APPEND_SIZE_MAX).await?;
                let Some(last) = entries.last() else { break };
                start = last.log_id.index + 1;
                for entry in entries {
                    yield entry;
                }
            }
        }
    }
}

/// Writes batches to the database.
struct Batches {
    database: Arc<Database>,
    state: Arc<Mutex<Content>>,
}

impl Sink for Batches {
    fn write(&mut self, ops: &[Op], sync: bool) -> io::Result<()> {
        let mut batch = Vec::new();
        for op in ops {
            match op {
                Op::Append { entries, .. } => {
                    for (index, value) in entries {
                        batch.push(Change::PutEntry { index: *index, value });
                    }
                }
                Op::Put { name, value, .. } => batch.push(Change::PutValue { name, value }),
                Op::Truncate { from, last, .. } => {
                    batch.push(Change::RemoveEntries { from: *from, last: *last });
                }
                Op::Purge { from, last, value } => {
                    if from <= last {
                        batch.push(Change::RemoveEntries { from: *from, last: *last });
                    }
                    batch.push(Change::PutValue { name: PURGED, value });
                }
                Op::Committed { value: Some(value) } => {
                    batch.push(Change::PutValue { name: COMMITTED, value });
                }
                Op::Committed { value: None } => {
                    batch.push(Change::RemoveValue { name: COMMITTED });
                }
            }
        }
        self.database.with(|open| open.write(&batch, sync))
    }

    fn written(&mut self, sequence: u64) {
        self.state.lock().tail.written(sequence);
    }
}

fn encode_id(id: LogId) -> Vec<u8> {
    proto::LogId::from(id).encode_to_vec()
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        self.clone().stream(start, end).try_collect().await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, APPEND_SIZE_MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<alias::VoteOf<TypeConfig>>> {
        Ok(self.0.state.lock().vote)
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        self.clone().stream(start, end)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.0.state.lock();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let began = Instant::now();
        self.put(VOTE, proto::Vote::from(*vote).encode_to_vec()).await?;
        let mut state = self.0.state.lock();
        state.vote = Some(*vote);
        state.vote_sync = Some(began..Instant::now());
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let former = {
            let mut state = self.0.state.lock();
            state.committed_is_due = true;
            std::mem::replace(&mut state.committed, committed)
        };
        match former.zip(committed).filter(|(former, now)| former.leader_id != now.leader_id) {
            Some((former, now)) => self.change_landmarks(|all| all.extend([former, now])),
            None => Ok(()),
        }
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.0.state.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut encoded = Vec::new();
        let mut sized = Vec::new();
        for entry in entries {
            let value = proto::Entry::from(&entry).encode_to_vec();
            sized.push((entry.clone(), value.len()));
            encoded.push((entry.log_id.index, value));
        }
        let sequence = {
            let mut state = self.0.state.lock();
            if let Some((first, _)) = sized.first() {
                if state.last.is_none() {
                    state.first = first.log_id.index;
                } else if first.log_id.index != state.next() {
                    let text =
                        format!("entry {} does not follow {:?}", first.log_id.index, state.last);
                    return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
                }
            }
            if let Some((last, _)) = sized.last() {
                state.last = Some(last.log_id);
            }
            state.tail.append(sized)
        };
        self.write_committed()?;
        self.0.writer.submit(Op::Append { entries: encoded, sequence, done: callback })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        let op = {
            let mut state = self.0.state.lock();
            let from = last.map_or(0, |id| id.index + 1);
            let Some(end) = state.next().checked_sub(1).filter(|end| *end >= from) else {
                return Ok(());
            };
            state.tail.truncate(from);
            state.last = last.max(state.purged);
            Op::Truncate { from, last: end, done }
        };
        self.0.writer.submit(op)?;
        // The truncation must be durable before a snapshot is installed: a restart that found the
        // new snapshot with the old entries would report a damaged log.
        answer.await.map_err(io::Error::other)?
    }

    async fn purge(&mut self, id: LogId) -> io::Result<()> {
        // The leader's snapshot replaces the whole log, which may have been of another history.
        if self.last().is_none_or(|last| last.index < id.index) {
            self.change_landmarks(Vec::clear)?;
        }
        let op = {
            let mut state = self.0.state.lock();
            if state.purged.is_some_and(|purged| purged.index >= id.index) {
                return Ok(());
            }
            // Deletes only `(purged, id]`: overlapping range deletions slow down later scans.
            let from = state.purged.map_or(0, |purged| purged.index + 1);
            state.purged = Some(id);
            if state.next() <= id.index {
                state.last = Some(id);
            }
            state.first = state.first.max(id.index + 1);
            state.tail.purge(id.index + 1);
            Op::Purge { from, last: id.index, value: encode_id(id) }
        };
        self.0.writer.submit(op)
    }
}
