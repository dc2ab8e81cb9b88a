//! The task that owns an open volume.
//!
//! The task owns the log, the map and the buffer of writes, so none of them has a lock. Its loop
//! waits for the next event, changes the state accordingly, and then starts whatever can be done
//! next ([`pump`](Writer::pump)). [`Event`] lists them. Up to 128 requests are taken at once.
//!
//! No event waits for I/O. After each one:
//!
//! - The buffer has the newest data of each page that is not in a record yet. For all other pages,
//!   the map points to it.
//! - Each request is answered, or kept in the file that says what it waits for (see below).
//! - Everything that is due and possible has been started. The rest becomes possible when a started
//!   operation ends, or is tried again at the next tick.
//!
//! A snapshot is served in the same way, but takes no changes. Neither does a volume that has
//! [failed](Writer::fail): it serves reads until it is closed.
//!
//! | file | decides |
//! |---|---|
//! | `admission` | which writes are accepted, and which wait for the buffer or for space |
//! | `flush` | when buffered writes are sent, and when a flush is answered |
//! | `flight`, `seals` | how much may be on its way to the peers, and when full blocks are sealed |
//! | `windows` | where the log continues, also after a peer was lost |
//! | `checkpoints` | when the map is stored, and when a snapshot is taken |
//! | `history` | which log is kept, which time its writes have, and when a point is taken |
//! | `lookup`, `paging` | where a read finds its data, and which parts of the map are in memory |
//! | `tasks`, `group`, `flatten`, `resize` | what other clients request |
//! | `collect`, `copies`, `reclaim`, `sweep` | which blocks are copied and deleted |
//! | `adopting`, `scans` | when the map follows a compaction; what is read ahead or put in order |
//!
//! **What this costs.** One volume uses at most one core for everything but reads from peers, which
//! their callers fetch. All these files are asked after every event, so what they check each
//! time must not depend on the size of the volume. A slow step delays all requests to the volume.

mod admission;
mod adopting;
mod checkpoints;
mod collect;
mod copies;
mod event;
mod flatten;
mod flight;
mod flush;
mod group;
mod history;
mod lookup;
mod metering;
mod paging;
mod reads;
mod reclaim;
mod resize;
mod scans;
mod seals;
mod space;
mod sweep;
mod tasks;
mod unaligned;
mod windows;

use std::time::Duration;

#[cfg(feature = "bench")]
pub(crate) use checkpoints::ENCODED_AT_ONCE;
pub(crate) use collect::{read_whole, try_read_whole};
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{mpsc, oneshot};
use torus_blockstore::INodeIndex;
use torus_metadata_core::{Command, Followed, Head, LogPosition, Volume as Metadata};

use self::event::Event;
use crate::cluster::Cluster;
use crate::format::{Present, Writing, wanted_format};
use crate::groups::Groups;
use crate::journal::Journal;
use crate::log::{Identity, Log, Timekeeper, WindowBlocks};
use crate::map::Map;
use crate::record::PAGE;
use crate::recovery::Tail;
use crate::request::{Info, Reply, Request};
use crate::status::Status;
use crate::table::short_length;
use crate::{Error, Options};

/// Interval of periodic work: checkpoints of old logs, dead blocks, sweeps of peers.
const TICK: Duration = Duration::from_secs(5);

/// How long closing waits for a sweep.
const SWEEP_PATIENCE: Duration = Duration::from_secs(1);
/// How often a writer asks for a higher format, in ticks.
const FORMAT_TICKS: u32 = 12;

/// The initial state.
pub(crate) struct Start {
    pub(crate) map: Map,
    pub(crate) head: Head,
    /// Whether the map has data that the head's checkpoint lacks.
    pub(crate) is_map_ahead: bool,
    /// Whether the volume was never opened before.
    pub(crate) is_first_writer: bool,
    /// The unsealed end of the recovered log. It must be written again before anything else.
    pub(crate) tail: Option<Tail>,
    /// The clock at the end of the recovered log, if the head has one.
    pub(crate) time: Option<Timekeeper>,
    pub(crate) journal: Option<Journal>,
    pub(crate) window: WindowBlocks,
    pub(crate) inodes: Vec<INodeIndex>,
    pub(crate) status: Status,
    /// [`Error::ReadOnly`] for a snapshot.
    pub(crate) stopped: Option<Error>,
    /// The volume's metadata when it was locked.
    pub(crate) metadata: Metadata,
    pub(crate) groups: Groups,
}

/// The task that owns an open volume.
pub(crate) struct Writer {
    cluster: Cluster,
    log: Log,
    map: Map,
    buffer: flush::Buffer,
    flight: flight::Flight,
    seals: seals::Seals,
    events: FuturesUnordered<BoxFuture<'static, Event>>,
    admission: admission::Admission,
    windows: windows::Windows,
    checkpoints: checkpoints::Checkpoints,
    paging: paging::Paging,
    tasks: tasks::Tasks,
    collector: collect::Collector,
    reclaimer: reclaim::Reclaimer,
    adopting: adopting::Adopting,
    scans: scans::Scans,
    history: history::Keeping,
    options: Options,
    format: Present,
    is_first_writer: bool,
    is_raising_format: bool,
    /// How long the volume has been open.
    ticks: u32,
    /// Whether closing waits for a sweep. A peer repeats one that was cut short.
    awaits_sweep: bool,
    metering: Option<metering::Metering>,
    status: Status,
    /// Why the volume takes no changes: it has failed, or it is a snapshot.
    stopped: Option<Error>,
    closing: Option<Reply<()>>,
}

impl Writer {
    /// `lost` ends when the lock of the volume is lost for good.
    pub(crate) fn new(
        cluster: Cluster,
        options: &Options,
        start: Start,
        lost: impl Future<Output = Error> + Send + 'static,
    ) -> Self {
        let mut buffer = flush::Buffer::default();
        start.tail.iter().for_each(|tail| tail.replay(&mut buffer.writes));
        let windows = windows::Windows::new(&start.window);
        let mut checkpoints = checkpoints::Checkpoints::new(start.head, start.inodes, options);
        if start.is_map_ahead {
            checkpoints.recovered_from(start.metadata.head.clone());
        }
        let mut tasks = tasks::Tasks::default();
        tasks.group.groups = start.groups;
        let mut log = Log::new(cluster.identity, cluster.cipher.clone());
        log.add_window(start.window);
        log.time = start.time;
        let mut map = start.map;
        map.table.track_short(short_length(cluster.identity.block_size));
        let mut writer = Self {
            metering: options.meter.clone().map(|meter| metering::Metering::new(meter, &map)),
            flight: flight::Flight::new(options.buffer_bytes / 2),
            seals: seals::Seals::new(options.buffer_bytes, cluster.identity.block_size),
            cluster,
            log,
            map,
            buffer,
            events: FuturesUnordered::new(),
            admission: admission::Admission::new(options.buffer_bytes),
            windows,
            checkpoints,
            paging: paging::Paging::new(options.map_bytes),
            tasks,
            collector: collect::Collector::default(),
            reclaimer: reclaim::Reclaimer::new(&start.metadata),
            adopting: adopting::Adopting::default(),
            scans: scans::Scans::default(),
            history: history::Keeping::default(),
            options: options.clone(),
            format: Present::of(&start.metadata),
            is_first_writer: start.is_first_writer,
            is_raising_format: false,
            ticks: 0,
            awaits_sweep: true,
            status: start.status,
            stopped: start.stopped,
            closing: None,
        };
        if writer.stopped.is_none() {
            writer.follow_history(&start.metadata);
        }
        if let Some(mut journal) = start.journal {
            // Some of these writes may be in the log already. One stamp for all keeps any second from ending among them.
            writer.stamp();
            journal.replay(&mut writer.buffer.writes, writer.status.size().div_ceil(PAGE.into()));
            if !start.is_map_ahead {
                journal.log_committed();
            }
            writer.buffer.journal = Some(journal);
        }
        writer.checkpoints.include(&writer.buffer.writes);
        writer.start(lost, Event::LockLost);
        writer
    }

    /// Serves requests until the volume is closed, and returns the request to close it. Dropping the
    /// request channel closes it too.
    pub(crate) async fn run(
        &mut self,
        mut requests: mpsc::Receiver<Request>,
        followed: &mut Followed,
    ) -> Reply<()> {
        let mut batch = Vec::new();
        let mut open = true;
        // Requests may have come while the volume was recovered.
        followed.newest.mark_changed();
        let mut tick = tokio::time::interval(TICK);
        tick.tick().await;
        loop {
            // `events` is never empty: the wait for the loss of the lock is always in it. Rare
            // events are polled first, so that busy clients cannot starve them.
            tokio::select! {
                biased;
                _ = tick.tick() => self.step(Event::Tick),
                Ok(()) = followed.newest.changed() => {
                    let newest = followed.newest.borrow_and_update().clone();
                    self.step(Event::MetadataChanged(Box::new(newest)));
                }
                Some(event) = self.events.next() => self.step(event),
                count = requests.recv_many(&mut batch, 128), if open => {
                    open = count > 0;
                    self.collector.note_requests();
                    batch.drain(..).for_each(|request| self.step(Event::Request(request)));
                    if !open && self.closing.is_none() {
                        self.close(oneshot::channel().0);
                    }
                }
            }
            self.pump();
            if self.closing.is_some()
                && (self.stopped.is_some() || self.is_idle())
                && let Some(closer) = self.closing.take()
            {
                self.count_space();
                return closer;
            }
        }
    }

    /// Frees the lock after [`run`](Self::run). Returns the error if the volume has failed.
    pub(crate) async fn release(mut self) -> Result<(), Error> {
        match self.stopped {
            Some(error) => Err(error),
            None => {
                // The head moves behind all windows, so that the next writer has nothing to recover.
                let Identity { volume, inode, epoch, .. } = self.cluster.identity;
                let position = LogPosition { inode, block: self.windows.end, offset: 0 };
                if let Err(error) = self.cluster.check_past(None).await {
                    self.fail(error.clone());
                    return Err(error);
                }
                self.cluster.commit_head(Head { position, epoch, ..self.checkpoints.head }).await?;
                let swept_snapshots = self.reclaimer.swept_snapshots();
                let unlock = Command::UnlockVolume { volume, epoch, swept_snapshots };
                self.buffer.journal.as_mut().map(Journal::close);
                self.cluster.execute(unlock).await?;
                Ok(())
            }
        }
    }

    /// Starts an operation. Its result comes back as an event.
    fn start<T>(
        &self,
        operation: impl Future<Output = T> + Send + 'static,
        event: impl FnOnce(T) -> Event + Send + 'static,
    ) {
        self.events.push(operation.map(event).boxed());
    }

    fn request(&mut self, request: Request) {
        match request {
            Request::Read { .. }
            | Request::Mapped { .. }
            | Request::Places { .. }
            | Request::Leaves { .. } => self.look_up(request),
            Request::SkipHoles { page, reply } => _ = reply.send(self.skip_holes(page)),
            Request::Info { reply } => {
                let log = self.checkpoints.uncovered(self.log.written());
                // The requester may be gone.
                let _ = reply.send(Ok(Info::of(&self.map, log)));
            }
            Request::Cluster { reply } => _ = reply.send(Ok(Box::new(self.cluster.clone()))),
            Request::Close { reply } => self.close(reply),
            // Dropped, as all other requests of a volume that takes no changes.
            _ if self.stopped.is_some() => {}
            Request::CheckFences { reply } => self.check_fences(reply),
            Request::Flush { reply } => self.buffer.flush(reply),
            Request::Checkpoint { reply } => self.checkpoint(reply),
            Request::Snapshot(snapshot) => self.snapshot(snapshot),
            Request::Flatten { requester } => self.flatten(requester),
            Request::Reclaim { reply } => self.reclaimer.wait(reply),
            Request::Write { .. } | Request::Zero { .. } | Request::Resize { .. } => {
                self.accept_or_queue(request);
            }
        }
    }

    /// Starts whatever can be done next, and answers the requests that are done.
    fn pump(&mut self) {
        if self.stopped.is_none() {
            self.accept_waiting();
            self.continue_flushes();
            self.extend_windows();
            self.check_window();
            self.continue_shrink();
            self.continue_flatten();
            self.join_group();
            self.continue_adoption();
            self.continue_ordering();
            self.continue_history();
            self.continue_checkpoints();
            self.collect_garbage();
            self.continue_seals();
            self.reclaim_space();
        }
        self.show_room();
        self.start_loads();
    }

    /// Periodic work.
    fn tick(&mut self) {
        // Only a checkpoint shows the peers what is lost, and what was overwritten since.
        let has_loss = self.cluster.view.read().volume(self.cluster.identity.volume, |it| {
            it.loss().is_some_and(|loss| !loss.is_acknowledged)
        });
        self.checkpoints.tick(self.map.table.has_dead() || has_loss == Some(true));
        self.checkpoints.is_due |= self.admission.space.cools_early && self.admission.is_waiting();
        self.windows.is_check_due = true;
        if let Some(metering) = &self.metering {
            metering.note_complaints(self.cluster.pool.complaints(self.cluster.identity.volume));
        }
        self.flight.restart();
        self.reclaimer.tick();
        self.collector.tick();
        self.paging.tick();
        self.adopting.tick();
        self.ticks += 1;
        if self.stopped.is_none() && self.closing.is_none() {
            self.map.tidy_patches();
            self.tick_history();
            if self.ticks.is_multiple_of(FORMAT_TICKS) {
                self.raise_format();
            }
        }
        if self.checkpoints.waits_for_branches && !self.checkpoints.is_running() {
            self.rewrite_sparse_inodes();
        }
        self.count_space();
        self.buffer.journal.as_mut().map(Journal::tick);
    }

    /// Whether work that no client has asked for may change the map.
    fn can_tidy(&self) -> bool {
        self.can_append() && self.closing.is_none() && !self.checkpoints.is_map_ahead
    }

    fn raise_format(&mut self) {
        let writing = Writing {
            is_first: self.is_first_writer,
            has_compressed_tail: false,
            open_for: TICK * self.ticks,
        };
        let wanted = wanted_format(&self.options, self.format, &self.map, writing);
        if let Some(format) = wanted.filter(|_| !self.is_raising_format) {
            self.is_raising_format = true;
            // The writer learns of a lost lock in other ways.
            self.start(self.cluster.clone().raise_format(format), |_| Event::FormatRaised);
        }
    }

    fn count_space(&mut self) {
        if let (Some(metering), None) = (&mut self.metering, &self.stopped) {
            metering.count_space(&self.map);
        }
    }

    fn close(&mut self, reply: Reply<()>) {
        if let Some(Error::ReadOnly) = self.stopped {
            self.status.set_unanswered(Error::Closed);
        }
        self.closing = Some(reply);
        self.collect_last();
        self.reclaimer.close();
        self.start(tokio::time::sleep(SWEEP_PATIENCE), |()| Event::SweepOverdue);
    }

    /// Whether everything is stored and nothing is in progress.
    fn is_idle(&self) -> bool {
        self.buffer.writes.is_empty()
            && self.admission.is_idle()
            && self.windows.are_committed()
            && self.checkpoints.are_complete(self.log.written())
            && !self.collector.is_busy()
            && !self.reclaimer.is_deleting()
            && !(self.awaits_sweep && self.reclaimer.is_sweeping())
            && self.log.open_blocks() == 0
    }

    /// The volume can take no more changes. All requests that wait are dropped, and so fail with
    /// this error.
    fn fail(&mut self, error: Error) {
        let error = match error {
            // The metadata has forgotten this writer.
            Error::TakenOver { newest } if newest < self.cluster.identity.epoch => Error::WentBack,
            other => other,
        };
        tracing::error!(volume = %self.cluster.identity.volume, %error, "the volume failed");
        if let (Error::WentBack, None, Some(journal)) =
            (&error, &self.stopped, &mut self.buffer.journal)
        {
            journal.give_up(crate::journal::new_writer());
        }
        if matches!(self.stopped, None | Some(Error::ReadOnly)) {
            self.status.fail(error.clone());
            self.stopped = Some(error.clone());
        }
        self.reclaimer.fail(&error);
        self.admission.waiting.clear();
        self.buffer.drop_flushes();
        self.seals.clear();
        self.checkpoints.stop();
        self.tasks.stop();
        self.paging.parked.clear();
    }
}
