//! Lets the user of a device go on in the next process, if it could have gone on in this one.

use torus_blockstore::VolumeId;
use torus_metadata_core::{Queries, Volume};
use torus_volume::OpenError;

use crate::{Device, Devices, Position, ResumeState};

impl Devices {
    /// Opens the device that was at this position under the name `name`. Its volume may have been renamed. `opened` gets
    /// the device also if it is refused afterwards.
    ///
    /// # Errors
    /// [`OpenError::Outdated`] if the volume was deleted, restored, or taken from this host.
    pub async fn resume(
        &self,
        name: &str,
        position: Position,
        opened: impl FnOnce(&Device),
    ) -> Result<Device, OpenError> {
        let outdated = || OpenError::Outdated { name: name.to_owned() };
        let before = self.find(position.volume).await?.ok_or_else(outdated)?;
        let mut opener = self.opener.clone();
        // If nobody has had the volume since it was closed, it does not matter which journal this process has.
        opener.options.must_be_whole = matches!(position.tenure, ResumeState::Writer(epoch)
            if epoch != before.epoch || !before.windows.is_empty());
        let current_name = match name.split_once('@') {
            Some((_, snapshot)) => format!("{}@{snapshot}", before.name),
            None => before.name,
        };
        let device = match self.open_by(&opener, &current_name).await {
            Err(
                OpenError::NoSuchVolume { .. }
                | OpenError::NoSuchSnapshot { .. }
                | OpenError::NotCovered { .. },
            ) => {
                return Err(outdated());
            }
            result => result?,
        };
        opened(&device);
        let error = match self.continues(&device, position).await {
            Ok(true) => return Ok(device),
            Ok(false) => outdated(),
            Err(error) => error,
        };
        // Nothing was written. The first error is the one to report.
        let _ = device.release().await;
        Err(error)
    }

    async fn continues(&self, device: &Device, position: Position) -> Result<bool, OpenError> {
        let is_unbroken = match position.tenure {
            ResumeState::Snapshot { taken_ms } => device.taken_ms() == Some(taken_ms),
            // Somebody else may have opened it here, without asking whether it is whole.
            ResumeState::Writer(epoch) if epoch < device.whole_since() => false,
            ResumeState::Writer(epoch) | ResumeState::HandedOver(epoch) => {
                let now = self.find(position.volume).await?;
                now.is_some_and(|now| now.continuous_since <= Some(epoch))
            }
        };
        Ok(is_unbroken && device.id() == position.volume)
    }

    async fn find(&self, id: VolumeId) -> Result<Option<Volume>, OpenError> {
        Ok(self.services().meta.volume_by_id(id).await?.map(|(_, volume)| volume))
    }
}
