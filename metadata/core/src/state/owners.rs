//! What belongs to a mirror, a restore or another feature, and what users may not do with it.
//!
//! A snapshot is committed by the writer of its volume, which may be an old client. So its owner claims the name
//! beforehand, and the snapshot has that owner from its first commit on.

use super::State;
use crate::model::{Command, Refusal, SnapshotOwner, Volume};

/// Claims stay when a snapshot fails. The oldest ones are forgotten.
const CLAIMS_MAX: usize = 16;

impl State {
    /// Refuses what would take a volume or a snapshot from the feature that needs it.
    pub(super) fn check_owner(&self, command: &Command) -> Result<(), Refusal> {
        let owner =
            |volume, snapshot| self.volumes.get(volume)?.snapshot(snapshot).ok()?.owner.as_ref();
        match command {
            Command::DeleteVolume { volume, .. }
            | Command::TrashVolume { volume, .. }
            | Command::RetireVolume { volume, .. }
                if self.volumes.get(volume).is_some_and(|it| it.mirror.is_some()) =>
            {
                Err(Refusal::MIRRORED)
            }
            Command::DeleteSnapshot { volume, snapshot, .. }
            | Command::RetireSnapshot { volume, snapshot }
            | Command::ProtectSnapshot { volume, snapshot, is_protected: false }
                if matches!(owner(volume, *snapshot), Some(SnapshotOwner::Mirror(_))) =>
            {
                Err(Refusal::MIRRORED)
            }
            Command::DeleteSnapshot { volume, snapshot, .. }
            | Command::RetireSnapshot { volume, snapshot }
            | Command::ProtectSnapshot { volume, snapshot, .. }
            | Command::PinSnapshot { volume, snapshot, .. }
            | Command::PinAnySnapshot { volume, snapshot, .. }
                if matches!(owner(volume, *snapshot), Some(SnapshotOwner::History(_))) =>
            {
                Err(Refusal::POINT)
            }
            Command::RestoreSnapshot { volume, snapshot, .. }
            | Command::ProtectSnapshot { volume, snapshot, is_protected: true }
                if owner(volume, *snapshot) == Some(&SnapshotOwner::Fill) =>
            {
                Err(Refusal::NotFilled { name: self.volume(*volume)?.name.clone() })
            }
            _ => Ok(()),
        }
    }
}

impl Volume {
    pub(super) fn claim(
        &mut self,
        name: String,
        owner: Option<SnapshotOwner>,
    ) -> Result<(), Refusal> {
        // The job of a mirror may still run after its removal.
        if matches!(&owner, Some(SnapshotOwner::Mirror(mirror)) if self.mirror.as_ref() != Some(mirror))
        {
            return Err(Refusal::Conflict);
        }
        self.take_claim(&name);
        match self.snapshots.iter_mut().find(|snapshot| snapshot.name == name) {
            Some(snapshot) => snapshot.owner = owner,
            None => self.claims.extend(owner.map(|owner| (name, owner))),
        }
        self.claims.drain(..self.claims.len().saturating_sub(CLAIMS_MAX));
        Ok(())
    }

    /// The owner of a new snapshot with this name.
    pub(super) fn take_claim(&mut self, name: &str) -> Option<SnapshotOwner> {
        let at = self.claims.iter().position(|(claimed, _)| claimed == name)?;
        Some(self.claims.remove(at).1)
    }

    pub(super) fn set_mirror(&mut self, mirror: Option<String>) {
        let is_former = |owner: &SnapshotOwner| match owner {
            SnapshotOwner::Mirror(name) => Some(name) != mirror.as_ref(),
            _ => false,
        };
        self.claims.retain(|(_, owner)| !is_former(owner));
        for snapshot in &mut self.snapshots {
            snapshot.owner.take_if(|owner| is_former(owner));
        }
        self.mirror = mirror;
    }
}
