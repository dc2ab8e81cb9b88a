//! Keeps the log of a volume that has a history: stamps its writes with the time, and takes its points.
//!
//! A block of the kept log stays in the block table when its last page is overwritten. So each later map lists the log
//! exactly, and nothing deletes it. To copy its live pages would free nothing, so garbage collection rests.

use torus_metadata_core::{Clock, LogPosition, Snapshot, SnapshotId, Volume};

use super::{Event, TICK, Writer};
use crate::Error;
use crate::log::Timekeeper;
use crate::moment::KeptLog;
use crate::record::Stamp;
use crate::request::{NewSnapshot, Requester};

#[derive(Default)]
pub(super) struct Keeping {
    /// While the log is kept: its series, and from where on until the metadata has the first point.
    series: Option<(u64, LogPosition)>,
    /// How many blocks the log had at the last point of this series, whoever took it. Until there is one, one is due.
    pointed_blocks: Option<u64>,
    since_point_ms: u64,
    spacing_ms: u64,
    /// A second that the leader's clock has passed.
    leader_second: Option<u64>,
    /// The writer must take a point, however little was written and whatever points the metadata has.
    owes_point: bool,
    taking: Taking,
}

/// The attempt to take a point.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Taking {
    #[default]
    Idle,
    Running,
    /// The next one waits for a tick.
    Failed,
}

impl Keeping {
    pub(super) fn keeps_log(&self) -> bool {
        self.series.is_some()
    }
}

impl Writer {
    /// Takes the settings of the history from the metadata.
    pub(super) fn follow_history(&mut self, volume: &Volume) {
        let Some(history) = volume.active_history() else {
            (self.history, self.log.time) = Default::default();
            return self.keep_log(None);
        };
        let (series, now) = (volume.kept_series(), self.now());
        let keeping = &mut self.history;
        if keeping.series.map(|(series, _)| series) != series {
            keeping.series = series.map(|series| (series, self.checkpoints.head.position));
            keeping.pointed_blocks = None;
        }
        (keeping.spacing_ms, keeping.leader_second) = (history.spacing_ms(), history.counted_at);
        if let Some(last) = volume.last_point().filter(|_| history.log_from.is_some())
            && keeping.pointed_blocks < Some(last.clock().blocks)
        {
            keeping.pointed_blocks = Some(last.clock().blocks);
            keeping.since_point_ms =
                history.age_ms.saturating_sub(last.point().map_or(0, |it| it.age_ms));
        }
        let from = keeping.series.map(|(_, first)| volume.kept_log().unwrap_or(first));
        let last = volume.last_point().map(Snapshot::clock).unwrap_or_default();
        keeping.owes_point |=
            volume.is_flattened_since_point() || last.is_wrong(now, keeping.leader_second);
        // After a time without a clock, it goes on from the last point that is left.
        let clock = Clock { second: last.second.max(now), ..last };
        let time = self.log.time.get_or_insert(Timekeeper { clock, size: volume.size });
        time.clock.series = series.unwrap_or(0);
        self.keep_log(from);
    }

    fn keep_log(&mut self, from: Option<LogPosition>) {
        let kept = KeptLog { volume: self.cluster.identity.volume, from };
        self.map.table.keep_log(kept);
        self.reclaimer.keep_log(kept);
    }

    /// Notes the time of the writes that are accepted next.
    pub(super) fn stamp(&mut self) {
        if self.log.time.is_some() {
            self.buffer.writes.stamp(Stamp { second: self.now(), size: self.committed_size() });
        }
    }

    fn now(&self) -> u64 {
        (self.options.wall_clock)() / 1000
    }

    fn is_wrong(&self, clock: Clock) -> bool {
        clock.is_wrong(self.now(), self.history.leader_second)
    }

    pub(super) fn tick_history(&mut self) {
        self.history.since_point_ms += TICK.as_millis() as u64;
        if self.history.taking == Taking::Failed {
            self.history.taking = Taking::Idle;
        }
        // Otherwise, parts that have only dead blocks would stay in the table for ever.
        if self.history.keeps_log() {
            self.map.request_table();
        }
        self.map.table.find_expired();
    }

    /// Takes a point if one is due.
    pub(super) fn continue_history(&mut self) {
        let Keeping { series: Some(_), taking: Taking::Idle, .. } = self.history else {
            return;
        };
        let Some(Timekeeper { clock, .. }) = self.log.time.filter(|_| self.closing.is_none())
        else {
            return;
        };
        let is_due = self.history.pointed_blocks.is_none_or(|pointed| {
            let bytes = (clock.blocks.saturating_sub(pointed))
                .saturating_mul(self.cluster.identity.block_size.into());
            let is_late = self.history.since_point_ms >= self.history.spacing_ms;
            bytes >= self.options.aging.point_bytes || (bytes > 0 && is_late)
        });
        if is_due || self.history.owes_point || self.is_wrong(clock) {
            let (reply, taken) = tokio::sync::oneshot::channel();
            let (name, requester) = (Snapshot::POINT.to_owned(), Requester::Handle(reply));
            self.snapshot(NewSnapshot { name, created_ms: 0, requester, is_of_group: false });
            (self.history.taking, self.history.owes_point) = (Taking::Running, false);
            self.start(taken, |taken| Event::PointTaken(taken.unwrap_or(Err(Error::Closed))));
        }
    }

    pub(super) fn point_taken(&mut self, taken: Result<SnapshotId, Error>) {
        (self.history.taking, self.history.since_point_ms) = (Taking::Idle, 0);
        let clock = self.checkpoints.head.clock;
        match taken {
            Ok(_) if clock.map(|it| it.series) == self.history.series.map(|(it, _)| it) => {
                self.history.pointed_blocks = clock.map(|it| it.blocks);
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(volume = %self.cluster.identity.volume, %error, "cannot take a point");
                (self.history.taking, self.history.owes_point) = (Taking::Failed, true);
            }
        }
    }

    /// Whether the head could become a point as it is.
    pub(super) fn has_head_right_clock(&self) -> bool {
        self.history.series.is_none_or(|(series, _)| {
            self.checkpoints.head.clock.is_some_and(|it| it.series == series && !self.is_wrong(it))
        })
    }

    /// The clock for a checkpoint that begins now. Only that of a point can put the time back, so it never goes back within a block.
    pub(super) fn clock_of_checkpoint(&mut self, is_point: bool) -> Option<Clock> {
        let now = self.now();
        let clock = &mut self.log.time.as_mut()?.clock;
        if now > clock.second || (is_point && clock.is_wrong(now, self.history.leader_second)) {
            clock.second = now;
        }
        Some(*clock)
    }
}
