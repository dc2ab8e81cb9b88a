//! What belongs to a mirror, a restore or another feature, and what users may not do with it.
//!
//! A snapshot is committed by the writer of its volume, which may be an old client. So its owner claims the name
//! beforehand, and the snapshot has that owner from its first commit on.

use super::Action;
use crate::model::{Refusal, SnapshotOwner, Volume};

/// Claims stay when a snapshot fails. The oldest ones are forgotten.
const CLAIMS_MAX: usize = 16;

/// Refuses what would take a volume or a snapshot from the feature that needs it.
pub(super) fn guard(volume: &Volume, action: Action) -> Result<(), Refusal> {
    let owner = |id| volume.snapshot(id).ok()?.owner.as_ref();
    let not_filled = || Refusal::NotFilled { name: volume.name.clone() };
    let refusal = match action {
        Action::Delete => volume.mirror.is_some().then_some(Refusal::MIRRORED),
        Action::DeleteSnapshot(id) | Action::UnprotectSnapshot(id) => match owner(id) {
            Some(SnapshotOwner::Mirror(_)) => Some(Refusal::MIRRORED),
            Some(SnapshotOwner::History(_)) => Some(Refusal::POINT),
            _ => None,
        },
        Action::ProtectSnapshot(id) => match owner(id) {
            Some(SnapshotOwner::History(_)) => Some(Refusal::POINT),
            Some(SnapshotOwner::Fill) => Some(not_filled()),
            _ => None,
        },
        Action::ReadSnapshot(id) => {
            matches!(owner(id), Some(SnapshotOwner::History(_))).then_some(Refusal::POINT)
        }
        Action::RestoreSnapshot(id) => (owner(id) == Some(&SnapshotOwner::Fill)).then(not_filled),
        Action::Bootstrap
        | Action::ChangeCluster
        | Action::Lock
        | Action::Relock(_)
        | Action::Commit
        | Action::UseContent
        | Action::Annotate
        | Action::Maintain
        | Action::Trash
        | Action::CloneSnapshot(_) => None,
    };
    refusal.map_or(Ok(()), Err)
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
