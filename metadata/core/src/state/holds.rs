//! Takes and releases the [holds](Hold) on a history.
//!
//! Writers from before level 11 know no holds, and delete all that the history has dropped. So it drops nothing while such
//! a writer is there, and a hold that lasts keeps them out.

use std::collections::BTreeSet;

use torus_blockstore::VolumeId;

use super::validation::{check_new_snapshot, check_size};
use super::{Change, State, requests};
use crate::model::{Event, Hold, Holder, Moment, Refusal, SessionId, Snapshot, SnapshotId, Volume};

/// Every change of a volume sends all its holds to the watchers.
const READERS_MAX: usize = 256;

impl State {
    pub(super) fn hold_moment(
        &mut self,
        id: VolumeId,
        moment: Moment,
        session: SessionId,
    ) -> Result<Change, Refusal> {
        self.sessions.get(&session).ok_or(Refusal::NoSuchSession)?;
        let volume = self.volume_mut(id)?;
        volume.points_of(moment).ok_or(Refusal::NOT_COVERED)?;
        if volume.holds().iter().filter_map(Hold::reader).count() >= READERS_MAX {
            return Err(Refusal::READER_LIMIT);
        }
        volume.add_hold(moment, Holder::Reader(session));
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn keep_moments(
        &mut self,
        name: &str,
        moments: Vec<(VolumeId, Moment, u64)>,
    ) -> Result<Change, Refusal> {
        requests::check_members(&Vec::from_iter(moments.iter().map(|(id, ..)| *id)))?;
        let kept = moments.into_iter().map(|it| self.with_kept_second(name, it));
        let kept = kept.collect::<Result<Vec<_>, _>>()?;
        kept.iter().for_each(|it| _ = self.volumes.insert(it.id, it.clone()));
        Change::done(kept.into_iter().map(Event::VolumeChanged).collect())
    }

    fn with_kept_second(
        &self,
        name: &str,
        (id, moment, size): (VolumeId, Moment, u64),
    ) -> Result<Volume, Refusal> {
        let mut volume = self.volume(id)?.clone();
        check_size(size)?;
        if name.starts_with(Snapshot::POINT) {
            return Err(Refusal::SNAPSHOT_NAME_START);
        }
        check_new_snapshot(&volume, name, self.level)?;
        if volume.has_older_writer() {
            return Err(Refusal::HOLDS_OLD_CLIENT);
        }
        let [base, _] = volume.points_of(moment).ok_or(Refusal::NOT_COVERED)?;
        // A kept second decides what its second means, so it must not come from another part of the history.
        let is_its_own = match volume.span_at(moment.second) {
            Some(span) => {
                base.id == span.base.id || volume.moment_at(moment.second) == Some(moment)
            }
            None => volume.holds().iter().any(|it| it.moment == moment),
        };
        if !is_its_own {
            return Err(Refusal::NOT_COVERED);
        }
        let snapshot = Snapshot {
            id: SnapshotId(volume.last_snapshot_id.0 + 1),
            name: name.to_owned(),
            size,
            created_ms: moment.second.saturating_mul(1000),
            owner: None,
            is_retired: false,
            own_bytes: None,
            ..base.clone()
        };
        volume.last_snapshot_id = snapshot.id;
        volume.add_hold(moment, Holder::Snapshot(Box::new(snapshot)));
        Ok(volume)
    }

    /// Deletes a kept second. Its clones and readers have holds of their own. `None` if the snapshot is none.
    pub(super) fn delete_kept_second(
        &mut self,
        volume: VolumeId,
        id: SnapshotId,
    ) -> Option<Result<Change, Refusal>> {
        let volume = self.volumes.get_mut(&volume)?;
        if volume.kept_second_mut(id)?.is_protected {
            return Some(Err(Refusal::PROTECTED));
        }
        volume.release_holds(|it| it.snapshot().is_some_and(|it| it.id == id));
        Some(Change::done(vec![Event::VolumeChanged(volume.clone())]))
    }

    /// Releases the holds of the volumes that no longer need them.
    pub(super) fn drop_unused_holds(&mut self, events: &mut Vec<Event>) {
        let is_unused = |source: VolumeId, hold: &Hold| {
            let find = |id| self.volumes.get(id).or(self.trash.get(id));
            match &hold.holder {
                Holder::Replay(id) => {
                    find(id).and_then(Volume::replay).is_none_or(|it| it.moment() != hold.moment)
                }
                Holder::Clone(id) => {
                    find(id).and_then(|it| it.parent).is_none_or(|it| it.volume != source)
                }
                Holder::Reader(_) | Holder::Snapshot(_) => false,
            }
        };
        let unused_in = |volume: &Volume| {
            let unused = Vec::from_iter(
                volume.holds().iter().filter(|it| is_unused(volume.id, it)).cloned(),
            );
            (!unused.is_empty()).then_some((volume.id, unused))
        };
        for (id, unused) in Vec::from_iter(self.volumes.values().filter_map(unused_in)) {
            if let Some(volume) = self.volumes.get_mut(&id) {
                volume.release_holds(|it| unused.contains(it));
                events.push(Event::VolumeChanged(volume.clone()));
            }
        }
    }
}

impl Volume {
    pub(super) fn add_hold(&mut self, moment: Moment, holder: Holder) {
        self.holds.get_or_insert_default().push(Hold { moment, holder });
    }

    /// Returns whether any was chosen. A sweep frees the log that only they have kept.
    pub(super) fn release_holds(&mut self, is_chosen: impl Fn(&Hold) -> bool) -> bool {
        if !self.holds().iter().any(&is_chosen) {
            return false;
        }
        let before = self.held_log();
        self.holds.iter_mut().for_each(|all| all.retain(|it| !is_chosen(it)));
        self.holds.take_if(|all| all.is_empty());
        if self.held_log() != before {
            self.mark_unclean();
            self.compaction.changed_in = Some(self.epoch);
        }
        true
    }

    pub(super) fn kept_second_mut(&mut self, id: SnapshotId) -> Option<&mut Snapshot> {
        self.holds.iter_mut().flatten().find_map(|it| match &mut it.holder {
            Holder::Snapshot(snapshot) if snapshot.id == id => Some(&mut **snapshot),
            _ => None,
        })
    }

    pub(super) fn held_points(&self) -> BTreeSet<SnapshotId> {
        self.holds().iter().flat_map(|it| [it.moment.base, it.moment.end]).collect()
    }

    /// One that is cut off has no lock, but windows.
    pub(super) fn has_older_writer(&self) -> bool {
        self.writer_level.is_none() && (self.lock.is_some() || !self.windows.is_empty())
    }

    /// Whether the history must keep its whole log, as the writer would ignore the holds.
    pub(super) fn is_history_frozen(&self) -> bool {
        self.holds.is_some() && self.has_older_writer()
    }

    pub(super) fn excludes_older_writers(&self) -> bool {
        self.holds().iter().any(Hold::is_lasting) || !self.held_log().is_empty()
    }
}
