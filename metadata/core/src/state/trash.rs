//! The trash: deleted volumes that can be brought back. Peers keep and repair their blocks.
//!
//! The trash blocks no deletion: a clone in it is purged together with the snapshot that it needs. Only a retired
//! snapshot waits for such clones. The leader counts the time with a monotonic clock, so a wrong date
//! purges nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use torus_blockstore::VolumeId;

use super::{Change, State};
use crate::model::{Answer, Command, Event, Outcome, Refusal, Trashed, Volume};

const WEEK_MS: u64 = 7 * 24 * 3_600_000;
/// How often the leader counts. The first step may come at once, so each volume gets one more.
const STEP_MS: u64 = 600_000;

impl State {
    pub(super) fn live_or_trashed(&self, id: VolumeId) -> Option<&Volume> {
        self.volumes.get(&id).or_else(|| self.trash.get(&id))
    }

    pub(super) fn deleted_among(&self, ids: &[VolumeId]) -> Answer {
        let is_deleted = |id: &VolumeId| {
            id.get() <= self.last_volume_id
                && self.live_or_trashed(*id).is_none()
                && !self.lost.iter().any(|lost| lost.contains(&id.get()))
        };
        let volumes = ids.iter().copied().filter(is_deleted).collect();
        Answer::Deleted { volumes, revision: self.revision }
    }

    pub(super) fn trash_volume(
        &mut self,
        id: VolumeId,
        force: bool,
        at_ms: u64,
    ) -> Result<Change, Refusal> {
        let mut volume = self.remove_volume(id, force)?;
        volume.snapshots.iter_mut().for_each(|snapshot| snapshot.readers.clear());
        volume.release_holds(|it| it.reader().is_some());
        volume.sharers.clear();
        if let Some(retired) = volume.retired.take() {
            volume.name = retired.name;
        }
        volume.trashed =
            Some(Trashed { at_ms, revision: self.next_revision(), left_ms: WEEK_MS + STEP_MS });
        self.trash.insert(id, volume.clone());
        Change::done(vec![Event::VolumeChanged(volume)])
    }

    pub(super) fn undelete_volume(
        &mut self,
        id: VolumeId,
        name: String,
    ) -> Result<Change, Refusal> {
        let retired = self.volumes.get(&id).filter(|volume| volume.retired.is_some());
        let volume = retired.or(self.trash.get(&id)).ok_or(Refusal::NoSuchVolumeId { id })?;
        if volume.parent.is_some_and(|parent| !self.volumes.contains_key(&parent.volume)) {
            return Err(Refusal::PARENT_DELETED);
        }
        self.check_new_name(&name)?;
        let mut volume =
            Volume { name: name.clone(), trashed: None, retired: None, ..volume.clone() };
        let ring =
            self.drop_lost_home(&mut volume).then(|| self.ring_with_classes()).transpose()?;
        self.trash.remove(&id);
        if let Some(retired) = self.volumes.insert(id, volume.clone()) {
            self.names.remove(&retired.name);
        }
        self.names.insert(name, id);
        let mut events = vec![Event::VolumeChanged(volume.clone())];
        events.extend(ring.map(|ring| self.renew_ring(ring)));
        Change::with(Outcome::Volume(volume), events)
    }

    pub(super) fn purge_volume(&mut self, id: VolumeId) -> Result<Change, Refusal> {
        if !self.trash.contains_key(&id) {
            return Err(Refusal::NoSuchVolumeId { id });
        }
        Change::done(self.purge(|volume| volume.id == id))
    }

    pub(super) fn age_trash(&mut self, elapsed_ms: u64) -> Result<Change, Refusal> {
        for trashed in self.trash.values_mut().filter_map(|volume| volume.trashed.as_mut()) {
            trashed.left_ms = trashed.left_ms.saturating_sub(elapsed_ms);
        }
        Change::done(self.purge(|volume| volume.trashed.is_some_and(|it| it.left_ms == 0)))
    }

    /// The command that counts the time since the last one, if it is due.
    pub(super) fn next_trash_command(&self, uncounted: &mut Duration) -> Option<Command> {
        *uncounted = uncounted.checked_sub(Duration::from_millis(STEP_MS))?;
        (!self.trash.is_empty()).then_some(Command::AgeTrash { elapsed_ms: STEP_MS })
    }

    /// Deletes the chosen volumes of the trash, and their clones.
    pub(super) fn purge(&mut self, is_chosen: impl Fn(&Volume) -> bool) -> Vec<Event> {
        let mut purged = BTreeSet::new();
        let mut rings = BTreeSet::new();
        // A clone has a higher ID than its parent, so one pass finds all.
        self.trash.retain(|id, volume| {
            let goes =
                is_chosen(volume) || volume.parent.is_some_and(|it| purged.contains(&it.volume));
            if goes {
                purged.insert(*id);
                rings.extend(volume.windows.iter().map(|window| window.ring));
            }
            !goes
        });
        self.drop_unused_rings(&rings);
        purged.into_iter().map(Event::VolumeDeleted).collect()
    }
}
