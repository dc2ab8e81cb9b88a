//! Bugs that can be planted. Most take from the programs what the metadata tells them, or change what they send to it.

use torus_metadata::{Answer, Command, Event, Volume, VolumeEdit};
use torus_simulation::PlantedBug;

/// A bug that Torus has had, or that its design must avoid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeatureBug {
    /// F1: a front end completes the requests of a client that has died.
    DeadClientWrites,
    /// F2: a client that has handed a volume over does not notice a restore or an eviction.
    RestoreUnnoticed,
    /// F3: the schedule of a deleted volume goes on.
    DeletedVolumeExpires,
    /// F4: deleting an expired snapshot purges its deleted clones.
    ExpiryPurgesClones,
    /// F5: nothing marks what a mirror needs.
    MirrorOwnsNothing,
    /// F6: only writers free space.
    ClosedVolumesNotSwept,
    /// F7: a cluster that was rolled back adds to the folder that it had.
    RollbackUnnoticed,
    /// F8: a volume gets the default schedule of the cluster, and not that of its label.
    LabelsIgnored,
    /// F9: an object keeps its first lock.
    LocksNotRenewed,
}

impl PlantedBug for FeatureBug {
    const ALL: &[Self] = &[
        Self::DeadClientWrites,
        Self::RestoreUnnoticed,
        Self::DeletedVolumeExpires,
        Self::ExpiryPurgesClones,
        Self::MirrorOwnsNothing,
        Self::ClosedVolumesNotSwept,
        Self::RollbackUnnoticed,
        Self::LabelsIgnored,
        Self::LocksNotRenewed,
    ];

    fn name(self) -> &'static str {
        ["F1", "F2", "F3", "F4", "F5", "F6", "F7", "F8", "F9"][self as usize]
    }

    fn is_available(self) -> bool {
        true
    }
}

impl FeatureBug {
    /// The command that a program with this bug would send.
    pub(crate) fn change(bug: Option<&Self>, command: Command) -> Command {
        match (bug, command) {
            (Some(Self::ExpiryPurgesClones), Command::RetireSnapshot { volume, snapshot }) => {
                Command::DeleteSnapshot { volume, snapshot, force: false }
            }
            (Some(Self::MirrorOwnsNothing), Command::Transact(mut transaction)) => {
                transaction.volumes.retain(|(_, edit)| !matches!(edit, VolumeEdit::Claim(..)));
                Command::Transact(transaction)
            }
            (_, command) => command,
        }
    }

    pub(crate) fn hide_in_answer(self, answer: &mut Answer) {
        match answer {
            Answer::Volume { volume: Some(volume), .. } => self.hide(volume),
            Answer::Volumes { volumes, .. } => volumes.iter_mut().for_each(|it| self.hide(it)),
            _ => {}
        }
    }

    pub(crate) fn hide_in_events(self, events: &mut [Event]) {
        for event in events {
            if let Event::VolumeChanged(volume) = event {
                self.hide(volume);
            }
        }
    }

    fn hide(self, volume: &mut Volume) {
        match self {
            Self::RestoreUnnoticed => volume.continuous_since = None,
            Self::DeletedVolumeExpires => volume.retired = None,
            Self::LabelsIgnored => volume.labels.clear(),
            Self::ClosedVolumesNotSwept => volume.is_clean |= volume.lock.is_none(),
            _ => {}
        }
    }
}
