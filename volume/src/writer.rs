//! The task that owns an open volume.
//!
//! The task owns the log, the map and the buffer of writes, so none of them has a lock. Its loop waits for the next
//! [`Event`], hands it to the part that it concerns ([`step`](Writer::step)), and then starts whatever can be done next
//! ([`pump`](Writer::pump)). Up to 128 requests are taken at once.
//!
//! No event waits for I/O. After each one:
//!
//! - The buffer has the newest data of each page that is not in a record yet. For all other pages, the map points to it.
//! - Each request is answered, or kept by the part that knows what it waits for.
//! - Everything that is due and possible has been started. The rest becomes possible when a started operation ends, or is
//!   tried again at the next tick.
//!
//! The writer consists of *parts*. Each has private state. It gets the [`Context`] and whatever else it needs as
//! parameters, and returns what concerns other parts. Only the first four files have an `impl Writer`; they connect the parts.
//!
//! | file | decides |
//! |---|---|
//! | `event` | which part takes an event |
//! | `requests` | what happens to a request of a handle, or of another client |
//! | `pump` | in which order the parts work |
//! | `check` | which invariants hold between events |
//! | `rules` | the life cycle, and when the writer may append, move, checkpoint and collect |
//! | `context`, `operations` | what all parts share: the cluster, the log, the map, and the I/O in progress |
//! | `admission`, `space`, `unaligned` | which writes wait for the buffer, for space or for a read |
//! | `flush` | when buffered writes are sent, and when a flush is answered |
//! | `flight`, `seals` | how much may be on its way to the peers, and when full blocks are sealed |
//! | `windows` | where the log continues, also after a peer was lost |
//! | `checkpoints` | when the map is stored, and when a snapshot is taken |
//! | `history` | which log is kept, which time its writes have, and when a point is taken |
//! | `lookup`, `paging` | where a read finds its data, and which parts of the map are in memory |
//! | `tasks`, `group`, `flatten`, `resize` | how the requests of other clients proceed |
//! | `collect`, `copies`, `reclaim` | which blocks are copied and deleted |
//! | `adopting`, `scans` | when the map follows a compaction; what is read ahead or put in order |
//!
//! To add a behaviour, give its state to a part. If it does I/O, add an [`Event`] for the result, and start it with
//! [`Operations`](operations::Operations). If it depends on the state of other parts, add a row to [`rules`]. Call it from
//! `pump` or `tick`, and test it with a script in `event/tests.rs`.
//!
//! **What this costs.** One volume uses at most one core for everything but reads from peers, which their callers fetch. All
//! parts are asked after every event, so what they check each time must not depend on the size of the volume. A slow step
//! delays all requests to the volume.

mod admission;
mod adopting;
mod check;
mod checkpoints;
mod collect;
mod context;
mod copies;
mod event;
mod flatten;
mod flight;
mod flush;
mod group;
mod history;
mod lanes;
mod lookup;
mod metering;
mod operations;
mod outgoing;
mod pace;
mod paging;
mod pump;
mod reads;
mod reclaim;
mod requests;
mod resize;
mod rules;
mod scans;
mod seals;
mod sending;
mod space;
mod tasks;
mod unaligned;
mod windows;

use std::time::Duration;

#[cfg(feature = "bench")]
pub(crate) use checkpoints::ENCODED_AT_ONCE;
use tokio::sync::{mpsc, oneshot};
use torus_base::{Panic, catch_panic};
use torus_blockstore::INodeIndex;
use torus_metadata_core::{Command, Followed, Head, LogPosition, Volume as Metadata};

use self::context::Context;
use self::event::{Event, EventKind};
pub(crate) use self::rules::Phase;
use crate::cluster::Cluster;
use crate::format::Present;
use crate::groups::Groups;
use crate::journal::Journal;
use crate::log::{Identity, Log, Timekeeper, WindowBlocks};
use crate::map::Map;
use crate::recovery::Tail;
use crate::request::{Reply, Request};
use crate::status::Status;
use crate::table::short_length;
use crate::{Error, Options};

/// Interval of periodic work: checkpoints of old logs, dead blocks, sweeps of peers.
const TICK: Duration = Duration::from_secs(5);

/// How long closing waits for a sweep. A peer repeats one that was cut short.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// [`Phase::Open`], or [`Phase::ReadOnly`] for a snapshot.
    pub(crate) phase: Phase,
    /// The volume's metadata when it was locked.
    pub(crate) metadata: Metadata,
    pub(crate) groups: Groups,
}

/// The task that owns an open volume.
pub(crate) struct Writer {
    phase: Phase,
    /// The request to close the volume. It is answered when the lock is released.
    closer: Option<Reply<()>>,
    cx: Context,
    admission: admission::Admission,
    space: space::FreeSpace,
    buffer: flush::Buffer,
    windows: windows::Windows,
    checkpoints: checkpoints::Checkpoints,
    history: history::HistoryState,
    paging: paging::Paging,
    tasks: tasks::Tasks,
    group: group::Group,
    flattening: flatten::Flattening,
    resizing: resize::Resizing,
    collector: collect::Collector,
    reclaimer: reclaim::Reclaimer,
    adopting: adopting::Adopting,
    scans: scans::Scans,
    metering: Option<metering::Metering>,
    format: Present,
    is_first_writer: bool,
    /// How long the volume has been open.
    ticks: u32,
}

impl Writer {
    /// `lost` ends when the lock of the volume is lost for good.
    pub(crate) fn new(
        cluster: Cluster,
        options: &Options,
        start: Start,
        lost: impl Future<Output = Error> + Send + 'static,
    ) -> Self {
        let windows = windows::Windows::new(&start.window);
        let mut checkpoints = checkpoints::Checkpoints::new(start.head, start.inodes, options);
        if start.is_map_ahead {
            checkpoints.recovered_from(start.metadata.head.clone());
        }
        let mut log = Log::new(cluster.identity, cluster.cipher.clone());
        log.add_window(start.window);
        log.time = start.time;
        let mut map = start.map;
        map.table.track_short(short_length(cluster.identity.block_size));
        let mut writer = Self {
            phase: start.phase,
            closer: None,
            metering: options.meter.clone().map(|meter| metering::Metering::new(meter, &map)),
            cx: Context::new(cluster, options.clone(), start.status, log, map),
            admission: admission::Admission::new(options.buffer_bytes),
            space: space::FreeSpace::new(),
            buffer: flush::Buffer::with_tail(start.tail.as_ref()),
            windows,
            checkpoints,
            history: history::HistoryState::default(),
            paging: paging::Paging::new(options.map_bytes),
            tasks: tasks::Tasks::default(),
            group: group::Group::new(start.groups),
            flattening: flatten::Flattening::default(),
            resizing: resize::Resizing::default(),
            collector: collect::Collector::default(),
            reclaimer: reclaim::Reclaimer::new(&start.metadata),
            adopting: adopting::Adopting::default(),
            scans: scans::Scans::default(),
            format: Present::of(&start.metadata),
            is_first_writer: start.is_first_writer,
            ticks: 0,
        };
        if writer.phase.takes_changes() {
            writer.follow_history(&start.metadata);
        }
        if let Some(journal) = start.journal {
            writer.buffer.replay(&writer.cx, journal);
            if !start.is_map_ahead {
                writer.buffer.log_committed();
            }
        }
        writer.checkpoints.include(writer.buffer.writes());
        writer.cx.operations.start(lost, Event::LockLost);
        writer
    }

    /// Serves requests until the volume is closed, and returns the request to close it. Dropping the request channel
    /// closes it too.
    ///
    /// `None` if an invariant is broken. The writer then ends like a crashed process, and leaves other volumes alone:
    /// the next opener recovers its log and its journal.
    pub(crate) async fn serve(
        mut self,
        mut requests: mpsc::Receiver<Request>,
        followed: &mut Followed,
    ) -> Option<(Self, Reply<()>)> {
        match catch_panic(self.run(&mut requests, followed)).await {
            Ok(closer) => Some((self, closer)),
            Err(Panic(message)) => {
                let error = Error::Bug { message };
                tracing::error!(volume = %self.cx.volume(), %error, "the volume failed");
                self.cx.status.fail(error);
                None
            }
        }
    }

    async fn run(
        &mut self,
        requests: &mut mpsc::Receiver<Request>,
        followed: &mut Followed,
    ) -> Reply<()> {
        let mut batch = Vec::new();
        let mut has_handles = true;
        // Requests may have come while the volume was recovered.
        followed.newest.mark_changed();
        let mut tick = tokio::time::interval(TICK);
        tick.tick().await;
        loop {
            // Rare events are polled first, so that busy clients cannot starve them.
            tokio::select! {
                biased;
                _ = tick.tick() => self.step(Event::Tick),
                Ok(()) = followed.newest.changed() => {
                    let newest = followed.newest.borrow_and_update().clone();
                    self.step(Event::MetadataChanged(Box::new(newest)));
                }
                Some(event) = self.cx.operations.next() => self.step(event),
                count = requests.recv_many(&mut batch, 128), if has_handles => {
                    has_handles = count > 0;
                    self.cx.note_requests();
                    batch.drain(..).for_each(|request| self.step(Event::Request(request)));
                    if !has_handles && self.closer.is_none() {
                        self.close(oneshot::channel().0);
                    }
                }
            }
            self.pump();
            let is_over =
                !self.phase.takes_changes() || (self.phase.is_closing() && self.is_drained());
            if let Some(closer) = self.closer.take_if(|_| is_over) {
                self.count_space();
                return closer;
            }
        }
    }

    /// Frees the lock after [`serve`](Self::serve). Returns the error if the volume has failed.
    pub(crate) async fn release(mut self) -> Result<(), Error> {
        if let Some(error) = self.phase.error() {
            return Err(error);
        }
        if let Err(error) = self.cx.cluster.check_past(None).await {
            self.fail(error.clone());
            return Err(error);
        }
        // The head moves behind all windows, so that the next writer has nothing to recover.
        let Identity { volume, inode, epoch, .. } = self.cx.cluster.identity;
        let position = LogPosition { inode, block: self.windows.end(), offset: 0 };
        let head = Head { position, epoch, ..self.checkpoints.head().clone() };
        self.cx.cluster.commit_head(head).await?;
        let swept_snapshots = self.reclaimer.swept_snapshots();
        self.buffer.journal().map(Journal::close);
        self.cx.cluster.execute(Command::UnlockVolume { volume, epoch, swept_snapshots }).await?;
        Ok(())
    }

    fn close(&mut self, reply: Reply<()>) {
        self.closer = Some(reply);
        match self.phase {
            Phase::Open | Phase::Closing => self.phase = Phase::Closing,
            Phase::ReadOnly => return self.cx.status.set_unanswered(Error::Closed),
            Phase::Failed(_) => return,
        }
        let space = self.refresh_space();
        let inputs = self.collector_inputs();
        self.collector.close(&self.cx, space, inputs);
        self.reclaimer.close();
        self.cx.operations.wake_after(SWEEP_TIMEOUT, Event::SweepOverdue);
    }

    /// Whether everything is stored and nothing is in progress.
    fn is_drained(&self) -> bool {
        let is_running = |kind| self.cx.operations.is_running(kind);
        self.buffer.writes().is_empty()
            && !self.admission.is_waiting()
            && !is_running(EventKind::PagesMerged)
            && self.windows.are_committed()
            && self.checkpoints.are_complete(&self.cx.log)
            && !self.collector.is_busy()
            && !self.reclaimer.is_deleting()
            && !(self.reclaimer.is_sweeping() && is_running(EventKind::SweepOverdue))
            && self.cx.log.open_blocks() == 0
    }

    /// The volume can take no more changes. All requests that wait are dropped, and so fail with this error.
    fn fail(&mut self, error: Error) {
        let error = match error {
            // The metadata has forgotten this writer.
            Error::TakenOver { newest } if newest < self.cx.epoch() => Error::WentBack,
            other => other,
        };
        tracing::error!(volume = %self.cx.volume(), %error, "the volume failed");
        if matches!(error, Error::WentBack)
            && self.phase.takes_changes()
            && let Some(journal) = self.buffer.journal()
        {
            journal.give_up(crate::journal::new_writer());
        }
        if !matches!(self.phase, Phase::Failed(_)) {
            self.cx.status.fail(error.clone());
            self.phase = Phase::Failed(error.clone());
        }
        self.reclaimer.fail(&error);
        self.admission.stop();
        self.buffer.stop();
        self.cx.outgoing.drop_held();
        self.checkpoints.stop();
        self.group.stop();
        self.tasks.stop();
        self.flattening.stop();
        self.resizing.stop();
        self.paging.stop();
    }

    fn count_space(&mut self) {
        if let Some(metering) = self.metering.as_mut().filter(|_| self.phase.takes_changes()) {
            metering.count_space(&self.cx.map);
        }
    }
}
