//! Volumes and snapshots that were deleted while others need them. They lose their names at once, and go when the last
//! of the others has gone. So nothing is copied, and deletions may come in any order.

use std::collections::BTreeSet;

use torus_blockstore::VolumeId;

use super::validation::in_use;
use super::{Change, State};
use crate::model::{Event, FeatureLevel, NAME_MAX, Refusal, Retired, Snapshot, SnapshotId, Volume};

impl State {
    pub(super) fn retire_volume(
        &mut self,
        id: VolumeId,
        kept: BTreeSet<SnapshotId>,
        at_ms: u64,
    ) -> Result<Change, Refusal> {
        let volume = self.volume(id)?;
        if volume.retired.is_some() {
            return Change::nothing();
        }
        if let Some(lock) = &volume.lock {
            return Err(in_use(volume, lock));
        }
        if volume.listed_snapshots().any(|snapshot| snapshot.is_protected) {
            return Err(Refusal::PROTECTED);
        }
        let name = volume.name.clone();
        self.rename_volume(&name, retired_name(id.get(), &name))?;
        let volume = self.volume_mut(id)?;
        volume.retired = Some(Retired { name, at_ms, kept });
        volume.lost_client = None;
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn retire_snapshot(
        &mut self,
        volume: VolumeId,
        id: SnapshotId,
    ) -> Result<Change, Refusal> {
        if let Some(deleted) = self.delete_kept_second(volume, id) {
            return deleted;
        }
        let volume = self.volume_mut(volume)?;
        let snapshot = volume.snapshot(id)?;
        if snapshot.is_retired {
            return Change::nothing();
        }
        if snapshot.is_protected {
            return Err(Refusal::PROTECTED);
        }
        let name = retired_name(id.0, &snapshot.name);
        if volume.snapshots.iter().any(|other| other.name == name) {
            return Err(Refusal::SnapshotExists { volume: volume.name.clone(), snapshot: name });
        }
        if let Some(snapshot) = volume.snapshots.iter_mut().find(|snapshot| snapshot.id == id) {
            snapshot.name = name;
            snapshot.is_retired = true;
        }
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    /// Deletes what is retired and not needed any more. Each deletion may release a parent.
    pub(super) fn drop_retired(&mut self, events: &mut Vec<Event>) {
        self.drop_unused_holds(events);
        while let Some(Ok(change)) = self.drop_next_retired() {
            events.extend(change.events.unwrap_or_default());
            self.drop_unused_holds(events);
        }
        if self.level >= FeatureLevel::OWNERS {
            self.drop_retired_in_trash(events);
        }
    }

    /// A retired snapshot can follow its volume into the trash. Only clones in the trash can need it there.
    fn drop_retired_in_trash(&mut self, events: &mut Vec<Event>) {
        let cloned = Volume::parents_of(self.trash.values());
        for (id, volume) in &mut self.trash {
            let before = volume.snapshots.len();
            let held = volume.held_points();
            volume.snapshots.retain(|it| {
                !it.is_retired || cloned.contains(&(*id, it.id)) || held.contains(&it.id)
            });
            if volume.snapshots.len() < before {
                volume.mark_unclean();
                events.push(Event::VolumeChanged(volume.clone()));
            }
        }
    }

    fn drop_next_retired(&mut self) -> Option<Result<Change, Refusal>> {
        let is_retired =
            |it: &&Volume| it.retired.is_some() || it.snapshots.iter().any(|it| it.is_retired);
        let mut retired = self.volumes.values().filter(is_retired).peekable();
        retired.peek()?;
        let (cloned, held) = (Volume::parents_of(self.volumes.values()), self.replayed_points());
        // A clone in the trash keeps a snapshot, but not its volume: that can follow it there.
        let trashed = Volume::parents_of(self.trash.values());
        for volume in retired {
            let id = volume.id;
            let is_needed = |it: &Snapshot| {
                it.is_protected || !it.readers.is_empty() || cloned.contains(&(id, it.id))
            };
            let is_kept =
                |it: &Snapshot| trashed.contains(&(id, it.id)) || held.contains(&(id, it.id));
            let goes = |it: &&Snapshot| it.is_retired && !is_needed(it) && !is_kept(it);
            // The source of a clone is needed as its parent, and kept seconds go to the trash with their volume.
            let is_read = volume.holds().iter().any(|it| it.reader().is_some())
                || volume.replay().is_some_and(|it| it.source == id)
                || volume.kept_seconds().any(|(it, _)| it.is_protected);
            if let Some(snapshot) = volume.snapshots.iter().find(goes) {
                return Some(self.delete_snapshot(id, snapshot.id, false));
            }
            if let Some(Retired { at_ms, kept, .. }) = &volume.retired
                && volume.lock.is_none()
                && !is_read
                && !volume
                    .snapshots
                    .iter()
                    .any(|it| is_needed(it) || (kept.contains(&it.id) && !it.is_retired))
            {
                return Some(self.trash_volume(id, true, *at_ms));
            }
        }
        None
    }
}

fn retired_name(id: u64, name: &str) -> String {
    let mut name = format!("deleted-{id}-{name}");
    name.truncate(NAME_MAX);
    name
}
