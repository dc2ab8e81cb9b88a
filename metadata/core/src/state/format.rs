//! Keeps clients from before level 9 away from volumes that they would misread, and lets no volume become one while they
//! use it or a clone of it.

use torus_blockstore::{Epoch, VolumeId};

use super::{Action, Change, State};
use crate::model::{Event, FeatureLevel, Feed, Refusal, Volume, VolumeFormat};

/// Refuses access to the data by a client that knows only `level`.
pub(super) fn guard(volume: &Volume, action: Action, level: FeatureLevel) -> Result<(), Refusal> {
    let is_too_new = volume.format == VolumeFormat::New && level < FeatureLevel::COMPACTION;
    match action {
        Action::Lock | Action::ReadSnapshot(_) if is_too_new => Err(too_new(volume)),
        Action::Lock
        | Action::ReadSnapshot(_)
        // These follow a lock.
        | Action::Relock(_)
        | Action::Commit
        | Action::RestoreSnapshot(_)
        // These read no data.
        | Action::Bootstrap
        | Action::ChangeCluster
        | Action::UseContent
        | Action::Annotate
        | Action::Maintain
        | Action::Delete
        | Action::Trash
        | Action::CloneSnapshot(_)
        | Action::ProtectSnapshot(_)
        | Action::UnprotectSnapshot(_)
        | Action::DeleteSnapshot(_) => Ok(()),
    }
}

impl State {
    /// Makes a change for a client that may not know the new format.
    pub(super) fn for_old_client(
        &mut self,
        id: VolumeId,
        change: impl FnOnce(&mut Self) -> Result<Change, Refusal>,
    ) -> Result<Change, Refusal> {
        let mut change = change(self)?;
        let volume = self.volume_mut(id)?;
        if std::mem::take(&mut volume.format) != VolumeFormat::Old {
            change.events = Some(vec![Event::VolumeChanged(volume.clone())]);
        }
        Ok(change)
    }

    pub(super) fn raise_format(
        &mut self,
        id: VolumeId,
        epoch: Epoch,
        format: VolumeFormat,
    ) -> Result<Change, Refusal> {
        self.volume_locked_by(id, epoch)?;
        let events = self.raise(id, format)?;
        if events.is_empty() { Change::nothing() } else { Change::done(events) }
    }

    /// Raises the format as far as older clients allow. None of them may have the lock.
    pub(super) fn raise(
        &mut self,
        id: VolumeId,
        format: VolumeFormat,
    ) -> Result<Vec<Event>, Refusal> {
        let volume = self.volume_mut(id)?;
        let mut events = Vec::new();
        if volume.format == VolumeFormat::Old
            && format != VolumeFormat::Old
            && !volume.has_old_reader()
        {
            volume.format = VolumeFormat::Upgradable;
            volume.lineage = volume.lineage.max(1);
            events.push(Event::VolumeChanged(volume.clone()));
        }
        if format == VolumeFormat::New {
            events.extend(self.upgrade(id).unwrap_or_default());
        }
        Ok(events)
    }

    /// A volume that only peers write has no writer that could ask for the format of compression, so each change of it tries.
    pub(super) fn raise_fed(&mut self, id: VolumeId) -> Vec<Event> {
        let is_waiting = |it: &Volume| {
            it.is_compressed && matches!(it.feed, Some(Feed::Preparing | Feed::Standby))
        };
        match self.volumes.get(&id).is_some_and(is_waiting) {
            true => self.raise(id, VolumeFormat::New).unwrap_or_default(),
            false => Vec::new(),
        }
    }

    /// Checks that no older client is using a volume or one of its clones. A writer that is cut off has no lock, but windows.
    pub(super) fn check_no_old_clients(&self, id: VolumeId) -> Result<(), Refusal> {
        let is_used =
            |it: &Volume| it.lock.is_some() || !it.windows.is_empty() || it.has_old_reader();
        let mut old = self.not_upgraded(id).into_iter().filter(|it| it.format == VolumeFormat::Old);
        match old.find(|it| it.trashed.is_none() && is_used(it)) {
            Some(volume) => Err(Refusal::OldClient { name: volume.name.clone() }),
            None => Ok(()),
        }
    }

    /// Gives a volume and all its clones the new format. `None` if older clients may use one of them.
    pub(super) fn upgrade(&mut self, id: VolumeId) -> Option<Vec<Event>> {
        let is_old = |it: &&Volume| it.format == VolumeFormat::Old && it.trashed.is_none();
        let is_possible = !self.not_upgraded(id).iter().any(is_old);
        is_possible.then(|| self.force_upgrade(id))
    }

    pub(super) fn force_upgrade(&mut self, id: VolumeId) -> Vec<Event> {
        let ids: Vec<_> = self.not_upgraded(id).iter().map(|it| it.id).collect();
        let upgrade = |id| {
            let volume = self.volumes.get_mut(&id).or(self.trash.get_mut(&id))?;
            volume.format = VolumeFormat::New;
            volume.lineage = volume.lineage.max(1);
            Some(Event::VolumeChanged(volume.clone()))
        };
        ids.into_iter().filter_map(upgrade).collect()
    }

    /// Those of a volume and its descendants that lack the new format. The clones of one that has it have it too.
    fn not_upgraded(&self, id: VolumeId) -> Vec<&Volume> {
        let all = || {
            self.volumes
                .values()
                .chain(self.trash.values())
                .filter(|it| it.format != VolumeFormat::New)
        };
        let mut family = Vec::from_iter(all().find(|it| it.id == id));
        let mut next = 0;
        while let Some(parent) = family.get(next).map(|it| it.id) {
            family.extend(all().filter(|it| it.parent.is_some_and(|it| it.volume == parent)));
            next += 1;
        }
        family
    }
}

/// Older clients can print this refusal.
pub(super) fn too_new(volume: &Volume) -> Refusal {
    let owner = "a newer version of Torus, whose format this program cannot read; upgrade it";
    Refusal::InUse { name: volume.name.clone(), owner: owner.to_owned() }
}

impl Volume {
    fn has_old_reader(&self) -> bool {
        self.snapshots.iter().any(|it| !it.readers.is_subset(&it.new_readers))
    }
}
