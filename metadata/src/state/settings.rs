//! Limits and labels of volumes, and the quotas of clients.

use torus_blockstore::VolumeId;
use uuid::Uuid;

use super::{Change, State};
use crate::model::{Event, Outcome, ProtectedKey, Refusal, Volume, VolumeSetting};

const LABELS_MAX: usize = 32;
/// With less, one large request would hold up a volume for hours.
const BANDWIDTH_MIN: u64 = 64 << 10;
const BURST_MAX_MS: u64 = 3_600_000;
const CREATED_MAX: usize = 1000;

impl State {
    pub(super) fn change_volume(
        &mut self,
        id: VolumeId,
        settings: Vec<VolumeSetting>,
    ) -> Result<Change, Refusal> {
        let mut volume = self.volume(id)?.clone();
        apply(&mut volume, settings)?;
        self.volumes.insert(id, volume.clone());
        Change::with(Outcome::Volume(volume.clone()), vec![Event::VolumeChanged(volume)])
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

pub(super) fn apply(volume: &mut Volume, settings: Vec<VolumeSetting>) -> Result<(), Refusal> {
    for setting in settings {
        match setting {
            VolumeSetting::Iops(iops) => volume.limits.iops = iops,
            VolumeSetting::BytesPerSecond(1..BANDWIDTH_MIN) => return Err(Refusal::BANDWIDTH),
            VolumeSetting::BytesPerSecond(bytes) => volume.limits.bytes_per_second = bytes,
            VolumeSetting::BurstMs(ms @ ..=BURST_MAX_MS) => volume.limits.burst_ms = ms,
            VolumeSetting::BurstMs(_) => return Err(Refusal::BURST),
            VolumeSetting::Label(key, value)
                if key.is_empty() || !is_word(&key) || !is_word(&value) =>
            {
                return Err(Refusal::LABEL);
            }
            VolumeSetting::Label(key, value) if value.is_empty() => _ = volume.labels.remove(&key),
            VolumeSetting::Label(key, value) => _ = volume.labels.insert(key, value),
        }
    }
    if volume.labels.len() > LABELS_MAX {
        return Err(Refusal::LABEL_LIMIT);
    }
    Ok(())
}

fn is_word(text: &str) -> bool {
    text.len() <= 63
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte))
}
