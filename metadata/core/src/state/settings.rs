//! The settings of volumes, their defaults, and the quotas of clients.

use torus_blockstore::VolumeId;
use uuid::Uuid;

use super::validation::name_error;
use super::{Change, State};
use crate::model::{
    Event, History, HomePolicy, Outcome, ProtectedKey, Refusal, VolumeDefaults, VolumeSetting,
};

const CREATED_MAX: usize = 1000;

const CLUSTER_NAME_MAX: usize = 63;

impl State {
    pub(super) fn set_cluster_name(&mut self, name: Option<String>) -> Result<Change, Refusal> {
        let is_invalid = |name: &str| name.len() > CLUSTER_NAME_MAX || name_error(name).is_some();
        if name.as_deref().is_some_and(is_invalid) {
            return Err(Refusal::CLUSTER_NAME);
        }
        if name == self.name {
            return Change::nothing();
        }
        self.name = name;
        Change::done(Vec::new())
    }

    pub(super) fn change_volume(
        &mut self,
        id: VolumeId,
        settings: Vec<VolumeSetting>,
    ) -> Result<Change, Refusal> {
        let mut volume = self.volume(id)?.clone();
        if settings.contains(&VolumeSetting::Home(HomePolicy::Follow)) {
            self.drop_lost_home(&mut volume);
        }
        volume.apply(settings)?;
        self.settle_history(&mut volume)?;
        let has_history = volume.history.is_some();
        let mut events = if volume.has_moved_from(self.volume(id)?) {
            self.relocate(volume)?
        } else {
            self.volumes.insert(id, volume.clone());
            vec![Event::VolumeChanged(volume)]
        };
        events.extend(self.raise_fed(id));
        if has_history {
            events.extend(self.force_upgrade(id));
        }
        Change::with(Outcome::Volume(self.volume(id)?.clone()), events)
    }

    pub(super) fn set_volume_defaults(
        &mut self,
        mut new: VolumeDefaults,
    ) -> Result<Change, Refusal> {
        new.home = new.home.or_else(|| self.defaults.home.clone());
        new.history_ms = new.history_ms.or(self.defaults.history_ms);
        History::check(new.history_ms.unwrap_or(0))?;
        if let Some(HomePolicy::Host(_)) = new.home {
            return Err(Refusal::HOME_DEFAULT);
        }
        if new == self.defaults {
            return Change::nothing();
        }
        new.classes.check()?;
        let ring = self.ring_with_classes()?;
        let copies = ring.replication;
        ring.check_classes(&new.classes, copies, Some((&self.defaults.classes, copies)))?;
        self.defaults = new;
        Change::done(Vec::new())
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
