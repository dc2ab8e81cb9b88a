//! Keeps the log of a volume that has a history: stamps its writes with the time, and takes its points.
//!
//! A block of the kept log stays in the block table when its last page is overwritten. So each later map lists the log
//! exactly, and nothing deletes it. To copy its live pages would free nothing, so garbage collection rests.

use torus_metadata_core::{Clock, Head, LogPosition, Snapshot, SnapshotId, Volume};

use super::TICK;
use super::context::Context;
use super::event::{Event, EventKind};
use crate::Error;
use crate::log::Timekeeper;
use crate::map::Map;
use crate::request::{NewSnapshot, Requester};
use crate::snapshot_position::KeptLog;

#[derive(Default)]
pub(super) struct HistoryState {
    /// Set while the log is kept: its series, and the start of the kept log until the metadata has the first point.
    series: Option<(u64, LogPosition)>,
    /// How many blocks the log had at the last point of this series, whoever took it. Until there is one, one is due.
    pointed_blocks: Option<u64>,
    since_point_ms: u64,
    spacing_ms: u64,
    /// A second that the leader's clock has passed.
    leader_second: Option<u64>,
    /// The writer must take a point, however little was written and whatever points the metadata has.
    owes_point: bool,
    /// Whether the last attempt to take a point has failed. The next one waits for a tick.
    has_failed: bool,
}

impl HistoryState {
    pub(super) fn keeps_log(&self) -> bool {
        self.series.is_some()
    }

    /// Takes the settings of the history from the metadata. Returns the log that must be kept.
    #[must_use]
    pub(super) fn follow(&mut self, cx: &mut Context, volume: &Volume, head: &Head) -> KeptLog {
        let Some(history) = volume.active_history() else {
            *self = Self::default();
            cx.log.time = None;
            return KeptLog { from: None, ..KeptLog::of(volume) };
        };
        let series = volume.kept_series();
        let now = cx.second();
        if self.series.map(|(series, _)| series) != series {
            self.series = series.map(|series| (series, head.position));
            self.pointed_blocks = None;
        }
        self.spacing_ms = history.spacing_ms();
        self.leader_second = history.counted_at;
        if let Some(last) = volume.last_point().filter(|_| history.log_from.is_some())
            && self.pointed_blocks < Some(last.clock().blocks)
        {
            self.pointed_blocks = Some(last.clock().blocks);
            self.since_point_ms =
                history.age_ms.saturating_sub(last.point().map_or(0, |it| it.age_ms));
        }
        let from = self.series.map(|(_, first)| volume.kept_log().unwrap_or(first));
        let last = volume.last_point().map(Snapshot::clock).unwrap_or_default();
        self.owes_point |=
            volume.is_flattened_since_point() || last.is_wrong(now, self.leader_second);
        // After a time without a clock, it goes on from the last point that is left.
        let clock = Clock { second: last.second.max(now), ..last };
        let time = cx.log.time.get_or_insert(Timekeeper { clock, size: volume.size });
        time.clock.series = series.unwrap_or(0);
        KeptLog { from, ..KeptLog::of(volume) }
    }

    fn is_wrong(&self, cx: &Context, clock: Clock) -> bool {
        clock.is_wrong(cx.second(), self.leader_second)
    }

    pub(super) fn tick(&mut self, map: &mut Map) {
        self.since_point_ms += TICK.as_millis() as u64;
        self.has_failed = false;
        // Otherwise, parts that have only dead blocks would stay in the table for ever.
        if self.keeps_log() {
            map.request_table();
        }
        map.table.find_expired();
    }

    /// Returns the snapshot to take if a point is due.
    pub(super) fn next_point(&mut self, cx: &mut Context) -> Option<NewSnapshot> {
        if !self.keeps_log() || self.has_failed || cx.operations.is_running(EventKind::PointTaken) {
            return None;
        }
        let Timekeeper { clock, .. } = cx.log.time?;
        let is_due = self.pointed_blocks.is_none_or(|pointed| {
            let bytes =
                (clock.blocks.saturating_sub(pointed)).saturating_mul(cx.block_size().into());
            let is_late = self.since_point_ms >= self.spacing_ms;
            bytes >= cx.options.aging.point_bytes || (bytes > 0 && is_late)
        });
        if !(is_due || self.owes_point || self.is_wrong(cx, clock)) {
            return None;
        }
        self.owes_point = false;
        let (reply, taken) = tokio::sync::oneshot::channel();
        let event = |taken: Result<_, _>| Event::PointTaken(taken.unwrap_or(Err(Error::Closed)));
        cx.operations.start_exclusive(EventKind::PointTaken, taken, event);
        let name = Snapshot::POINT.to_owned();
        let requester = Requester::Handle(reply);
        Some(NewSnapshot { name, created_ms: 0, requester, is_of_group: false })
    }

    pub(super) fn taken(&mut self, cx: &Context, head: &Head, taken: Result<SnapshotId, Error>) {
        self.since_point_ms = 0;
        let clock = head.clock;
        match taken {
            Ok(_) if clock.map(|it| it.series) == self.series.map(|(it, _)| it) => {
                self.pointed_blocks = clock.map(|it| it.blocks);
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(volume = %cx.volume(), %error, "cannot take a point");
                self.has_failed = true;
                self.owes_point = true;
            }
        }
    }

    /// Whether the head could become a point as it is.
    pub(super) fn could_be_point(&self, cx: &Context, head: &Head) -> bool {
        self.series.is_none_or(|(series, _)| {
            head.clock.is_some_and(|it| it.series == series && !self.is_wrong(cx, it))
        })
    }

    /// The clock for a checkpoint that begins now. Only that of a point can put the time back, so it never goes back within a block.
    pub(super) fn clock_of_checkpoint(&self, cx: &mut Context, is_point: bool) -> Option<Clock> {
        let now = cx.second();
        let clock = &mut cx.log.time.as_mut()?.clock;
        if now > clock.second || (is_point && clock.is_wrong(now, self.leader_second)) {
            clock.second = now;
        }
        Some(*clock)
    }
}
