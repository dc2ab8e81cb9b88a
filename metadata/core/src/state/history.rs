//! Takes the points of histories, thins them out, and lets them expire or give way.
//!
//! The leader counts their age with a monotonic clock, as for the trash. So a wrong date removes nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use torus_blockstore::VolumeId;

use super::snapshots::{UNSWEPT_MAX, push_snapshot};
use super::validation::recorded_until;
use super::{Change, State};
use crate::model::{
    Command, Event, FeatureLevel, History, Outcome, Point, Refusal, Shortening, Snapshot,
    SnapshotId, SnapshotOwner, Volume,
};

/// Every change of a volume sends all its points to the watchers. Those of rewinds come on top.
const POINTS_MAX: usize = 48;
/// The shortest pause of a history that has given up its log. The space must have been freed before it begins again.
const PAUSE_MIN_MS: u64 = 30_000;
/// The longest one.
const PAUSE_MAX_MS: u64 = 600_000;
/// The most volumes that one count changes. Each is an event.
const CHANGES_MAX: usize = 32;

impl State {
    /// Completes a change of settings that may have turned the history on or off.
    pub(super) fn settle_history(&self, volume: &mut Volume) -> Result<(), Refusal> {
        let before = self.volumes.get(&volume.id);
        if volume.history.as_ref().is_some_and(|it| it.series > 0) {
            return Ok(());
        }
        if let Some(before) = before.filter(|it| it.history.is_some()) {
            if before.replay().is_some() {
                return Err(Refusal::REPLAYING);
            }
            if before.is_history_frozen() {
                return Err(Refusal::HOLDS_OLD_CLIENT);
            }
            volume.retire_points(|_| true);
            volume.release_log(before.history.as_ref().and_then(|it| it.log_from), None);
        }
        let Some(history) = &mut volume.history else { return Ok(()) };
        if before.is_some_and(Volume::may_have_old_writer) {
            return Err(Refusal::HISTORY_OLD_CLIENT);
        }
        history.series = self.next_revision().0;
        self.check_no_old_clients(volume.id)
    }

    pub(super) fn age_history(&mut self, elapsed_ms: u64, now: u64) -> Result<Change, Refusal> {
        for history in self.volumes.values_mut().filter_map(|it| it.history.as_mut()) {
            history.age_ms = history.age_ms.saturating_add(elapsed_ms);
            history.counted_at = Some(now);
        }
        let mut events = Vec::new();
        let recorded_until = recorded_until(self.level, now);
        for id in self.due_histories() {
            let volume = self.volume_mut(id)?;
            volume.expire(recorded_until);
            events.push(Event::VolumeChanged(volume.clone()));
        }
        Change::done(events)
    }

    /// The command that counts the time since the last one, if it is due.
    pub(super) fn next_history_command(
        &self,
        uncounted: &mut Duration,
        now_ms: u64,
    ) -> Option<Command> {
        let histories = self.volumes.values().filter_map(|it| it.history.as_ref());
        let elapsed_ms = u64::try_from(uncounted.as_millis()).unwrap_or(u64::MAX);
        // A new one gets the leader's time at once, as no wrong clock is corrected without it.
        let step_ms = histories.map(|it| it.counted_at.map_or(0, |_| it.step_ms())).min();
        if step_ms.is_some_and(|step_ms| elapsed_ms < step_ms && self.due_histories().is_empty()) {
            return None;
        }
        *uncounted = Duration::ZERO;
        step_ms.map(|_| Command::AgeHistory { elapsed_ms, now: now_ms / 1000 })
    }

    /// The next volumes whose history must change. One that is being replayed waits.
    fn due_histories(&self) -> Vec<VolumeId> {
        let replayed: BTreeSet<_> =
            self.volumes.values().filter_map(Volume::replay).map(|it| it.source).collect();
        let waits = |it: &Volume| replayed.contains(&it.id) || it.is_history_frozen();
        let due = self.volumes.values().filter(|it| !waits(it) && it.must_expire());
        due.map(|it| it.id).take(CHANGES_MAX).collect()
    }

    /// Skips a volume that is being rewound, as it may have to go back to its last point. From level 11 on, it returns the
    /// volume if that has changed.
    pub(super) fn shorten_history(
        &mut self,
        id: VolumeId,
        shortening: Shortening,
    ) -> Result<Change, Refusal> {
        let (series, has_holds) = (self.next_revision().0, self.level >= FeatureLevel::HOLDS);
        let volume = self.volume_mut(id)?;
        if volume.history.is_none() || volume.replay().is_some() || volume.is_history_frozen() {
            return Change::nothing();
        }
        let (before, minimum) = (volume.clone(), volume.minimum_from());
        match (shortening, minimum) {
            (Shortening::LogBefore(point), _) if volume.points().any(|it| it.id == point) => {
                volume.keep_log_from(point.min(minimum.unwrap_or(point)));
            }
            (Shortening::LogBefore(_), _) => {}
            (_, Some(first)) => volume.keep_log_from(first),
            (_, None) => volume.pause_history(series),
        }
        if let Shortening::PointsFrom(first) = shortening {
            let spans = before.spans();
            let undoes = |id| spans.iter().any(|it| it.base.id == id && it.ends_with_rewind());
            volume.retire_points(|it| {
                it >= first && minimum.is_none_or(|from| it < from) && !(has_holds && undoes(it))
            });
        }
        // Several peers ask for the same.
        if *volume == before {
            return Change::nothing();
        }
        volume.history.iter_mut().for_each(|it| it.shortened_at_ms = Some(it.age_ms));
        let outcome = if has_holds { Outcome::Volume(volume.clone()) } else { Outcome::Done };
        Change::with(outcome, vec![Event::VolumeChanged(volume.clone())])
    }
}

impl History {
    fn must_resume(&self) -> bool {
        let pause_ms = self.spacing_ms().clamp(PAUSE_MIN_MS, PAUSE_MAX_MS);
        self.is_paused && self.shortened_at_ms.is_none_or(|at| self.has_passed(pause_ms, at))
    }

    fn is_whole_again(&self) -> bool {
        !self.is_paused
            && self.shortened_at_ms.is_some_and(|at| self.has_passed(self.period_ms, at))
    }
}

impl Volume {
    /// Checks that the head continues the log that is kept.
    pub(super) fn check_point(&self) -> Result<(), Refusal> {
        let series = self.head.as_ref().and_then(|head| head.clock).map(|it| it.series);
        let continues = series.is_some() && series == self.kept_series();
        if continues { Ok(()) } else { Err(Refusal::HeadOrder) }
    }

    /// Makes the head a point, unless it is one. It must have a clock. While the volume is open, only its writer may ask for
    /// this: it deletes the maps that it does not know to be needed.
    ///
    /// A later span hides the seconds of earlier ones. So its time can go back only as far as `recorded_until`.
    pub(super) fn add_point(
        &mut self,
        size: u64,
        recorded_until: u64,
    ) -> Result<SnapshotId, Refusal> {
        let (Some(mut head), Some(history)) = (self.head.clone(), self.history.clone()) else {
            return Err(Refusal::NoCheckpoint);
        };
        let earliest = self.last_point().map_or(0, |it| it.clock().second).min(recorded_until);
        head.clock.iter_mut().for_each(|it| it.second = it.second.max(earliest));
        let is_head = |it: &&Snapshot| {
            let needs_parent = self.parent.is_some_and(|it| it.needed_by_head);
            it.head.has_inode_of(&head)
                && (it.head.clock, it.lineage) == (head.clock, self.lineage)
                && (it.size, it.needs_parent) == (size, needs_parent)
        };
        let same = self.last_point().filter(is_head).map(|it| it.id);
        let id = same.unwrap_or_else(|| {
            let name = format!("{}{}", Snapshot::POINT, self.last_snapshot_id.0 + 1);
            let created_ms = head.clock.map_or(0, |it| it.second.saturating_mul(1000));
            let owner = SnapshotOwner::History(Point { age_ms: history.age_ms, until: None });
            push_snapshot(self, head, (name, size), created_ms, Some(owner))
        });
        if let Some(history) = self.history.as_mut().filter(|it| !it.is_paused) {
            history.log_from.get_or_insert(id);
        }
        if let Some(thinned) = self.least_useful_point() {
            self.retire_points(|it| it == thinned);
        }
        Ok(id)
    }

    /// The newest point counts as taken now. It has shown the present content until now.
    pub(super) fn renew_last_point(&mut self, until: Option<u64>) {
        let last = self.last_point().map(|it| it.id);
        let history = self.history.as_ref();
        let age_ms = history.map_or(0, |it| it.age_ms);
        if let Some(last) = self.snapshots.iter_mut().find(|it| Some(it.id) == last) {
            let until = until.or(last.point().and_then(|it| it.until));
            last.owner = Some(SnapshotOwner::History(Point { age_ms, until }));
        }
    }

    /// Gives up the log, as it does not go on from the last point.
    pub(super) fn interrupt_history(&mut self, series: u64) {
        let Some(history) = &mut self.history else { return };
        history.series = series;
        if let Some(former) = history.log_from.take() {
            self.release_log(Some(former), None);
            self.renew_last_point(None);
        }
    }

    fn pause_history(&mut self, series: u64) {
        if self.history.as_mut().is_some_and(|it| !std::mem::replace(&mut it.is_paused, true)) {
            self.interrupt_history(series);
        }
    }

    /// If there are too many: the point whose neighbours are closest, in log and in time. Those stay at which the log
    /// begins, or the volume was rewound.
    fn least_useful_point(&self) -> Option<SnapshotId> {
        let history = self.history.as_ref()?;
        let points = Vec::from_iter(self.points());
        let distance = |from: &Snapshot, to: &Snapshot| {
            let ages = to.point()?.age_ms.saturating_sub(from.point()?.age_ms);
            Some((u128::from(to.clock().blocks.saturating_sub(from.clock().blocks)), ages.into()))
        };
        let (all_blocks, _) = distance(points.first()?, points.last()?)?;
        let cost = |three: &[&Snapshot]| {
            let (blocks, age_ms): (u128, u128) = distance(three[0], three[2])?;
            let is_border = Some(three[1].id) == history.log_from
                || three[..2].iter().any(|it| it.point().is_some_and(|it| it.until.is_some()));
            let cost = (blocks * u128::from(history.period_ms))
                .saturating_add(age_ms.saturating_mul(all_blocks));
            (!is_border).then_some((cost, three[1].id))
        };
        let costs = Vec::from_iter(points.windows(3).filter_map(cost));
        // The first and the last one are no candidates.
        costs.iter().min().filter(|_| costs.len() + 2 > POINTS_MAX).map(|(_, id)| *id)
    }

    /// The points up to this one are no longer needed: the next one is as old as the period. A count may come just after
    /// a point was taken, so each gets one step more.
    fn last_expired(&self) -> Option<SnapshotId> {
        let history = self.history.as_ref()?;
        let is_old = |it: &Snapshot| {
            let time_ms = history.period_ms + history.step_ms();
            it.point().is_some_and(|it| history.has_passed(time_ms, it.age_ms))
        };
        let last = self.last_point().filter(|_| history.log_from.is_none());
        let pairs = self.points().zip(self.points().skip(1).chain(last));
        pairs.take_while(|(_, next)| is_old(next)).last().map(|(point, _)| point.id)
    }

    /// A closed volume has no writer that could take the point with which its last writes expire.
    fn lacks_point(&self) -> bool {
        let lacks = || {
            let history = self.history.as_ref()?;
            let last = self.last_point()?;
            let is_written = self.closed_head()?.clock?.blocks > last.clock().blocks;
            let is_late = history.has_passed(history.spacing_ms(), last.point()?.age_ms);
            Some((is_written && is_late) || self.is_flattened_since_point())
        };
        lacks() == Some(true) && self.check_point().is_ok()
    }

    fn must_expire(&self) -> bool {
        let Some(history) = &self.history else { return false };
        history.must_resume()
            || history.is_whole_again()
            || self.lacks_point()
            || self.last_expired().is_some()
    }

    fn expire(&mut self, recorded_until: u64) {
        if let Some(last) = self.last_expired() {
            let next = self.points().find(|it| it.id > last).map(|it| it.id);
            next.into_iter().for_each(|next| self.keep_log_from(next));
            self.retire_points(|it| it <= last);
        }
        if self.lacks_point() {
            let added = self.add_point(self.size, recorded_until);
            assert!(added.is_ok(), "a volume that lacks a point has a head and a history");
        }
        if let Some(history) = &mut self.history {
            history.is_paused &= !history.must_resume();
            if history.is_whole_again() {
                history.shortened_at_ms = None;
            }
        }
    }

    /// Gives up the log before this point.
    fn keep_log_from(&mut self, point: SnapshotId) {
        let log_from = self.history.as_mut().and_then(|it| it.log_from.as_mut());
        if let Some(log_from) = log_from.filter(|it| **it < point) {
            let former = std::mem::replace(log_from, point);
            self.release_log(Some(former), Some(point));
        }
    }

    /// Asks for a sweep of the log between two points, or from one on.
    fn release_log(&mut self, from: Option<SnapshotId>, to: Option<SnapshotId>) {
        let Some(from) = from else { return };
        let is_known = self.is_clean || !self.unswept.is_empty();
        // A sweep for a snapshot looks at the blocks between it and the one before.
        let ids = self.snapshots.iter().map(|it| it.id);
        self.unswept.extend(ids.filter(|id| from < *id && Some(*id) <= to));
        if !is_known || to.is_none() || self.unswept.len() > UNSWEPT_MAX {
            self.unswept.clear();
        }
        self.is_clean = false;
        self.compaction.changed_in = Some(self.epoch);
    }

    /// They are deleted as soon as no clone, no replay and no hold needs them.
    fn retire_points(&mut self, is_chosen: impl Fn(SnapshotId) -> bool) {
        let chosen =
            self.snapshots.iter_mut().filter(|it| it.point().is_some() && is_chosen(it.id));
        chosen.for_each(|it| it.is_retired = true);
    }
}
