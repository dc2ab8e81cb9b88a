//! Volumes: their names, IDs and sizes.

use torus_blockstore::{BlockSpec, Epoch, VolumeId};

use super::validation::{NameError, check_size, in_use, name_error};
use super::{Change, State, requests};
use crate::model::{
    Event, Feed, Head, Outcome, Parent, ProtectedKey, Provision, Refusal, Replay, Snapshot,
    Tenancy, Volume, WriterRequestId,
};

/// The properties of a new volume.
pub(super) struct NewVolume {
    pub(super) name: String,
    pub(super) size: u64,
    /// `None`: the cluster's.
    pub(super) block_spec: Option<BlockSpec>,
    pub(super) head: Option<Head>,
    pub(super) parent: Option<Parent>,
    pub(super) key: Option<ProtectedKey>,
}

impl State {
    pub(super) fn create_volume(
        &mut self,
        name: String,
        size: u64,
        block_spec: Option<BlockSpec>,
        key: Option<ProtectedKey>,
    ) -> Result<Change, Refusal> {
        self.add_volume(NewVolume { name, size, block_spec, head: None, parent: None, key })
    }

    pub(super) fn change_volume_key(
        &mut self,
        volume: VolumeId,
        former: [u8; 16],
        key: ProtectedKey,
    ) -> Result<Change, Refusal> {
        let volume = self.volume_mut(volume)?;
        if volume.key.as_ref().is_none_or(|key| key.salt != former) {
            return Err(Refusal::KEY_CHANGED);
        }
        volume.key = Some(key);
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn provision(&mut self, new: Provision) -> Result<Change, Refusal> {
        let Provision { name, size, spec: block_spec, mut source, settings, tenancy, key, as_of } =
            new;
        let mut feed = None;
        if let Some(((volume, snapshot), second)) = source.as_mut().zip(as_of) {
            let (base, replay) = self.plan_replay(self.volume(*volume)?, second)?;
            *snapshot = base;
            feed = replay.map(|it| Feed::Replaying(Replay { least_size: size, ..it }));
        }
        let new = match source {
            Some((volume, snapshot)) => {
                let clone = self.new_clone(volume, snapshot, name)?;
                NewVolume { size: size.max(clone.size), ..clone }
            }
            None => NewVolume { name, size, block_spec, head: None, parent: None, key },
        };
        let mut volume = Volume { tenancy, feed, ..self.next_volume(new)? };
        volume.apply(settings)?;
        self.place_new(&mut volume)?;
        let mut events = Vec::new();
        if let Some((parent, snapshot)) = source
            && self.volume(parent)?.snapshot(snapshot)?.name.starts_with(Snapshot::FOR_CLONE)
        {
            events = self.retire_snapshot(parent, snapshot)?.events.unwrap_or_default();
        }
        events.extend(volume.replay().and_then(|it| self.hold_for_clone(volume.id, it)));
        self.insert_volume(volume, events)
    }

    pub(super) fn set_tenancy(
        &mut self,
        volume: VolumeId,
        tenancy: Tenancy,
    ) -> Result<Change, Refusal> {
        let volume = self.volume_mut(volume)?;
        volume.tenancy = Some(tenancy);
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn add_volume(&mut self, new: NewVolume) -> Result<Change, Refusal> {
        let mut volume = self.next_volume(new)?;
        self.place_new(&mut volume)?;
        self.insert_volume(volume, Vec::new())
    }

    /// Refuses nothing.
    fn insert_volume(&mut self, volume: Volume, mut events: Vec<Event>) -> Result<Change, Refusal> {
        self.last_volume_id = volume.id.get();
        self.names.insert(volume.name.clone(), volume.id);
        self.volumes.insert(volume.id, volume.clone());
        events.push(Event::VolumeChanged(volume.clone()));
        events.extend(volume.classes.are_set().then(|| self.renew_classes()).flatten());
        Change::with(Outcome::Volume(volume), events)
    }

    fn next_volume(&self, new: NewVolume) -> Result<Volume, Refusal> {
        let NewVolume { name, size, block_spec, head, parent, key } = new;
        self.check_new_name(&name)?;
        check_size(size)?;
        let Some(global) = &self.global else { return Err(Refusal::NotInitialised) };
        let id = VolumeId::new(self.last_volume_id + 1).ok_or(Refusal::VOLUMES_EXHAUSTED)?;
        let block_spec = block_spec.unwrap_or_else(|| global.block_spec.clone());
        let source = parent.and_then(|it| self.volumes.get(&it.volume));
        let by_default = self.defaults.is_compressed && key.is_none();
        let mut volume = Volume {
            is_compressed: source.map_or(by_default, |it| it.is_compressed),
            classes: source.map_or(&self.defaults.classes, |it| &it.classes).clone(),
            head,
            parent,
            key,
            has_copied_pages: source.is_some_and(|it| it.has_copied_pages),
            format: source.map(|it| it.format).unwrap_or_default(),
            lineage: source.map_or(0, |it| it.lineage.min(1)),
            is_incomplete: source.is_some_and(|it| it.is_incomplete),
            ..Volume::new(id, name, size, block_spec)
        };
        volume.set_home_policy(source.map_or(self.defaults.home_policy(), Volume::home_policy));
        volume.set_history(
            source.map_or(self.defaults.history_ms.unwrap_or(0), Volume::history_ms),
        )?;
        self.drop_lost_home(&mut volume);
        Ok(volume)
    }

    pub(super) fn delete_volume(&mut self, id: VolumeId, force: bool) -> Result<Change, Refusal> {
        let volume = self.remove_volume(id, force)?;
        self.trash.insert(id, volume);
        self.purge_volume(id)
    }

    /// Removes a volume, if nothing forbids its deletion.
    pub(super) fn remove_volume(&mut self, id: VolumeId, force: bool) -> Result<Volume, Refusal> {
        let volume = self.volume(id)?;
        if let Some(lock) = &volume.lock {
            return Err(in_use(volume, lock));
        }
        for snapshot in &volume.snapshots {
            self.check_deletable(volume, snapshot)?;
        }
        if volume.kept_seconds().any(|(it, _)| it.is_protected) {
            return Err(Refusal::PROTECTED);
        }
        if !force {
            // Report readers first, because that is the stronger reason against --force.
            if let Some(hold) = volume.holds().iter().find(|it| it.reader().is_some()) {
                let (volume, snapshot) = (volume.name.clone(), hold.moment.second.to_string());
                return Err(Refusal::SnapshotInUse { volume, snapshot });
            }
            volume.snapshots.iter().try_for_each(|snapshot| volume.check_unread(snapshot))?;
            let snapshots = volume.listed_snapshots().count() as u64;
            if snapshots > 0 {
                return Err(Refusal::HasSnapshots { volume: volume.name.clone(), snapshots });
            }
        }
        let name = volume.name.clone();
        self.names.remove(&name);
        self.volumes.remove(&id).ok_or(Refusal::NoSuchVolumeId { id })
    }

    pub(super) fn rename_volume(&mut self, name: &str, to: String) -> Result<Change, Refusal> {
        let id = self.volume_named(name)?.id;
        self.check_new_name(&to)?;
        self.names.remove(name);
        self.names.insert(to.clone(), id);
        let volume = self.volume_mut(id)?;
        volume.name = to;
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn resize_volume(
        &mut self,
        volume: VolumeId,
        epoch: Option<Epoch>,
        size: u64,
        request: Option<WriterRequestId>,
    ) -> Result<Change, Refusal> {
        check_size(size)?;
        let volume = match epoch {
            Some(epoch) => self.volume_of_epoch(volume, epoch)?,
            None => self.volume_mut(volume)?,
        };
        if epoch.is_none() && size < volume.size {
            return Err(Refusal::OnlyWriterShrinks);
        }
        requests::answer(volume, request)?;
        if request.is_none() && volume.size == size {
            return Change::nothing();
        }
        volume.size = size;
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    /// The volume, if `epoch` is its newest.
    pub(super) fn volume_of_epoch(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
    ) -> Result<&mut Volume, Refusal> {
        let volume = self.volume_mut(volume)?;
        if volume.epoch != epoch {
            return Err(Refusal::StaleEpoch { found: epoch, current: volume.epoch });
        }
        Ok(volume)
    }

    /// The volume, if `epoch` is its newest and holds the lock.
    pub(super) fn volume_locked_by(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
    ) -> Result<&mut Volume, Refusal> {
        let volume = self.volume_of_epoch(volume, epoch)?;
        if volume.lock.is_none() {
            return Err(Refusal::NotLocked { epoch });
        }
        Ok(volume)
    }

    pub(super) fn volume(&self, id: VolumeId) -> Result<&Volume, Refusal> {
        self.volumes.get(&id).ok_or(Refusal::NoSuchVolumeId { id })
    }

    pub(super) fn volume_mut(&mut self, id: VolumeId) -> Result<&mut Volume, Refusal> {
        self.volumes.get_mut(&id).ok_or(Refusal::NoSuchVolumeId { id })
    }

    pub(super) fn volume_named(&self, name: &str) -> Result<&Volume, Refusal> {
        let volume = self.names.get(name).and_then(|id| self.volumes.get(id));
        volume.ok_or_else(|| Refusal::NoSuchVolume { name: name.to_owned() })
    }

    pub(super) fn check_new_name(&self, name: &str) -> Result<(), Refusal> {
        match name_error(name) {
            Some(NameError::Length) => Err(Refusal::NAME_LENGTH),
            Some(NameError::Start) => Err(Refusal::NAME_START),
            Some(NameError::Character) => Err(Refusal::NAME_CHARACTER),
            None if self.names.contains_key(name) => {
                Err(Refusal::VolumeExists { name: name.to_owned() })
            }
            None => Ok(()),
        }
    }
}
