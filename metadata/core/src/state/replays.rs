//! Clones of a volume as it was at some second, and rewinds.
//!
//! Both start as a point of the history. If writes followed that, the volume gets the feed [`Feed::Replaying`], and a peer
//! adds them to its map. A rewind takes a point before and after, so the history has both contents.

use std::collections::BTreeSet;

use torus_blockstore::{Epoch, VolumeId};

use super::feeds::fence;
use super::floor::Floor;
use super::validation::{check_size, recorded_until};
use super::{Change, State, requests};
use crate::model::{
    Clock, Event, FeatureLevel, Feed, History, Holder, Moment, Outcome, Past, Refusal, Replay,
    SnapshotId, Span, Volume, WriterRequestId,
};

/// Points at which a volume was rewound are not thinned out.
const POINTS_LIMIT: usize = 256;

impl State {
    /// The point that a volume as of this second starts as, and the replay that must follow, if any.
    pub(super) fn plan_replay(
        &self,
        source: &Volume,
        second: u64,
    ) -> Result<(SnapshotId, Option<Replay>), Refusal> {
        let Moment { base, end, .. } = source.moment_at(second).ok_or(Refusal::NOT_COVERED)?;
        let request = WriterRequestId(self.next_revision().0);
        let replay = Replay { request, source: source.id, base, end, second, least_size: 0 };
        Ok((base, (base != end).then_some(replay)))
    }

    /// Holds the log for a new clone. That gets copies of the pages unless all writers of its source are known to honour a hold.
    pub(super) fn hold_for_clone(&mut self, clone: VolumeId, replay: Replay) -> Option<Event> {
        let source =
            self.volumes.get_mut(&replay.source).filter(|_| self.level >= FeatureLevel::HOLDS)?;
        let can_share = source.writer_level.is_some() && source.sharers.len() <= 1;
        source.add_hold(
            replay.moment(),
            if can_share { Holder::Clone(clone) } else { Holder::Replay(clone) },
        );
        Some(Event::VolumeChanged(source.clone()))
    }

    /// Changes all volumes or none.
    pub(super) fn rewind(
        &mut self,
        targets: Vec<(VolumeId, Epoch, Past)>,
        now: u64,
        keeps_size: bool,
    ) -> Result<Change, Refusal> {
        requests::check_members(&Vec::from_iter(targets.iter().map(|(id, ..)| *id)))?;
        let rewound = targets.into_iter().map(|target| self.rewound(target, now, keeps_size));
        let rewound = rewound.collect::<Result<Vec<_>, _>>()?;
        rewound.iter().for_each(|it| _ = self.volumes.insert(it.id, it.clone()));
        let request = WriterRequestId(self.next_revision().0);
        let events = rewound.into_iter().map(Event::VolumeChanged).collect();
        Change::with(Outcome::Requested(request), events)
    }

    fn rewound(
        &mut self,
        (id, epoch, past): (VolumeId, Epoch, Past),
        now: u64,
        keeps_size: bool,
    ) -> Result<Volume, Refusal> {
        let mut volume = self.volume_of_epoch(id, epoch)?.clone();
        let past = volume.undoing_point(past).map_or(past, Past::Snapshot);
        match volume.replay().filter(|it| it.source == id) {
            // The way out of a rewind that waits for peers. Its first point is still the last one.
            Some(Replay { request, .. }) => {
                requests::add_answer(&mut volume, request, Some(REPLACED.to_owned()));
            }
            None => volume.keep_present(now, recorded_until(self.level, now.saturating_sub(1)))?,
        }
        let (base, replay) = match past {
            Past::Second(second) => self.plan_replay(&volume, second)?,
            Past::Snapshot(snapshot) => (snapshot, None),
        };
        let least_size = volume.last_point().filter(|_| keeps_size).map_or(0, |it| it.size);
        volume.go_back(base, self.floor)?;
        volume.size = volume.size.max(least_size);
        volume.feed = replay.map(|it| Feed::Replaying(Replay { least_size, ..it }));
        if let Some(replay) = replay.filter(|_| self.level >= FeatureLevel::HOLDS) {
            volume.release_holds(|it| it.holder == Holder::Replay(id));
            volume.add_hold(replay.moment(), Holder::Replay(id));
            // A repair that is running would forward other versions of the pages that the map is about to get.
            volume.compaction.running = None;
        }
        if replay.is_none() {
            volume.end_rewind(now)?;
            requests::add_answer(&mut volume, WriterRequestId(self.next_revision().0), None);
        }
        Ok(volume)
    }

    /// After an error, a clone is deleted, and a rewind is undone.
    pub(super) fn end_replay(
        &mut self,
        (id, epoch): (VolumeId, Epoch),
        result: Result<u64, String>,
        now: u64,
    ) -> Result<Change, Refusal> {
        let mut volume = self.volume_of_epoch(id, epoch)?.clone();
        let Replay { request, source, least_size, .. } =
            volume.replay().ok_or(Refusal::Conflict)?;
        volume.feed = None;
        match &result {
            Ok(size) => {
                check_size(*size)?;
                volume.size = least_size.max(*size);
                volume.has_copied_pages |= volume.key.is_some();
                fence(&mut volume, self.floor);
            }
            Err(_) if source == id => {
                let last = volume.last_point().ok_or(Refusal::NOT_COVERED)?.id;
                volume.go_back(last, self.floor)?;
            }
            Err(_) => {}
        }
        if source == id {
            volume.end_rewind(now)?;
        }
        let mut events = Vec::new();
        if result.is_err() && source != id {
            events.extend(self.delete_volume(id, true)?.events.unwrap_or_default());
        } else {
            events.push(Event::VolumeChanged(volume.clone()));
            self.volumes.insert(id, volume);
        }
        if let Some(source) = self.volumes.get_mut(&source) {
            requests::add_answer(source, request, result.err());
            events.push(Event::VolumeChanged(source.clone()));
        }
        Change::done(events)
    }

    /// The points that replays and holds need.
    pub(super) fn replayed_points(&self) -> BTreeSet<(VolumeId, SnapshotId)> {
        let replays = self.volumes.values().filter_map(Volume::replay);
        let held =
            self.volumes.values().flat_map(|it| it.held_points().into_iter().map(|id| (it.id, id)));
        replays.flat_map(|it| [(it.source, it.base), (it.source, it.end)]).chain(held).collect()
    }
}

const REPLACED: &str = "another rewind has replaced this one";

impl Volume {
    /// The point, if this second undoes a rewind. The next point may correct the time, and hide that second.
    fn undoing_point(&self, past: Past) -> Option<SnapshotId> {
        let Past::Second(second) = past else { return None };
        self.span_at(second).filter(Span::ends_with_rewind).map(|it| it.base.id)
    }

    /// Takes the point before a rewind.
    fn keep_present(&mut self, now: u64, recorded_until: u64) -> Result<(), Refusal> {
        let &History { series, counted_at, .. } =
            self.active_history().ok_or(Refusal::NO_HISTORY)?;
        if let Some(owner) = self.user() {
            return Err(Refusal::InUse { name: self.name.clone(), owner: owner.to_owned() });
        }
        if self.points().count() >= POINTS_LIMIT {
            return Err(Refusal::REWIND_LIMIT);
        }
        let former = self.closed_head().ok_or(Refusal::HeadOrder)?.clock.unwrap_or_default();
        let second = if former.is_wrong(now, counted_at) {
            // Its next writer would put the time back too, and so hide the second that undoes the rewind.
            now.saturating_sub(1)
        } else if former.series == series {
            former.second
        } else {
            // Nobody has opened it since the history began.
            former.second.max(now.saturating_sub(1))
        };
        self.head.iter_mut().for_each(|head| head.clock = Some(Clock { series, second, ..former }));
        self.add_point(self.size, recorded_until).map(drop)
    }

    fn go_back(&mut self, snapshot: SnapshotId, floor: Option<Floor>) -> Result<(), Refusal> {
        let found = self.snapshot(snapshot)?.clone();
        if let Some(parent) = &mut self.parent {
            parent.needed_by_head = found.needs_parent;
        }
        self.size = found.size;
        self.head = Some(found.head);
        self.begin_lineage();
        fence(self, floor);
        Ok(())
    }

    /// Takes the point after a rewind. The clock goes on from the one before.
    fn end_rewind(&mut self, now: u64) -> Result<(), Refusal> {
        let before = self.last_point().ok_or(Refusal::NOT_COVERED)?.clock();
        let second = now.max(before.second.saturating_add(1));
        self.renew_last_point(Some(second));
        self.head.iter_mut().for_each(|head| head.clock = Some(Clock { second, ..before }));
        self.add_point(self.size, 0).map(drop)
    }
}
