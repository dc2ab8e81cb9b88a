//! The settings of volumes, their defaults, and the quotas of clients.

use torus_blockstore::VolumeId;
use uuid::Uuid;

use super::{Change, State};
use crate::model::{
    Event, Feed, Outcome, ProtectedKey, Refusal, VolumeDefaults, VolumeFormat, VolumeSetting,
};

const CREATED_MAX: usize = 1000;

impl State {
    pub(super) fn change_volume(
        &mut self,
        id: VolumeId,
        settings: Vec<VolumeSetting>,
    ) -> Result<Change, Refusal> {
        let mut volume = self.volume(id)?.clone();
        volume.apply(settings)?;
        // A standby has no writer that could ask for the format.
        let needs_format = volume.is_compressed && volume.feed == Some(Feed::Standby);
        self.volumes.insert(id, volume.clone());
        let mut events = vec![Event::VolumeChanged(volume)];
        if needs_format {
            events.extend(self.raise(id, VolumeFormat::New)?);
        }
        Change::with(Outcome::Volume(self.volume(id)?.clone()), events)
    }

    pub(super) fn set_volume_defaults(&mut self, new: VolumeDefaults) -> Result<Change, Refusal> {
        match std::mem::replace(&mut self.defaults, new) == new {
            true => Change::nothing(),
            false => Change::done(Vec::new()),
        }
    }

    /// The size of the trash does not count, as peers purge it when they need room.
    pub(super) fn create_own_volume(
        &mut self,
        credentials: Uuid,
        name: String,
        size: u64,
        key: Option<ProtectedKey>,
    ) -> Result<Change, Refusal> {
        let at = *self.credentials_by_id.get(&credentials).ok_or(Refusal::NoSuchCredentials)?;
        let mut quota = self.credentials[at].user.quota.clone().ok_or(Refusal::QUOTA)?;
        let exists = |id| self.volumes.contains_key(&id) || self.trash.contains_key(&id);
        quota.created.retain(|id| VolumeId::new(*id).is_some_and(exists));
        let own = quota.created.iter().filter_map(|id| self.volumes.get(&VolumeId::new(*id)?));
        if own.fold(size, |sum, volume| sum.saturating_add(volume.size)) > quota.max_size {
            return Err(Refusal::QUOTA);
        }
        if quota.created.len() >= CREATED_MAX {
            return Err(Refusal::QUOTA_COUNT);
        }
        let change = self.create_volume(name, size, None, key)?;
        quota.created.insert(self.last_volume_id);
        self.credentials[at].user.quota = Some(quota);
        Ok(change)
    }
}
