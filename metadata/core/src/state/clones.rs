//! Clones: volumes that start as a snapshot of another volume, and need it as long as they refer to
//! its blocks.

use torus_blockstore::{BlockIndex, Epoch, INodeIndex, VolumeId};

use super::volumes::NewVolume;
use super::{Change, State, requests};
use crate::model::{
    Event, Feed, Head, LogPosition, Parent, Refusal, Snapshot, SnapshotId, Volume, WriterRequestId,
};

/// The log position of a volume without data: before its first generation.
const LOG_START: LogPosition =
    LogPosition { inode: INodeIndex(0), block: BlockIndex(0), offset: 0 };

impl State {
    pub(super) fn clone_volume(
        &mut self,
        volume: VolumeId,
        snapshot: SnapshotId,
        name: String,
    ) -> Result<Change, Refusal> {
        self.add_volume(self.new_clone(volume, snapshot, name)?)
    }

    pub(super) fn new_clone(
        &self,
        volume: VolumeId,
        snapshot: SnapshotId,
        name: String,
    ) -> Result<NewVolume, Refusal> {
        let parent = self.volume(volume)?;
        if matches!(parent.feed, Some(Feed::Preparing | Feed::Filling { .. })) {
            return Err(Refusal::NotFilled { name: parent.name.clone() });
        }
        let Snapshot { size, head, .. } = parent.snapshot(snapshot)?;
        let head = Head {
            epoch: Epoch(0),
            position: LOG_START,
            adopted: None,
            clock: None,
            ..head.clone()
        };
        Ok(NewVolume {
            name,
            size: *size,
            block_spec: Some(parent.block_spec.clone()),
            head: Some(head),
            parent: Some(Parent { volume, snapshot, needed_by_head: true }),
            key: parent.key.clone(),
        })
    }

    pub(super) fn commit_flattened(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        request: Option<WriterRequestId>,
    ) -> Result<Change, Refusal> {
        let volume = self.volume_of_epoch(volume, epoch)?;
        if volume.head.as_ref().is_some_and(|head| head.volume != volume.id) {
            return Err(Refusal::FLATTEN_HEAD);
        }
        requests::answer(volume, request)?;
        let needed = volume.parent.as_mut().map(|parent| &mut parent.needed_by_head);
        let was_needed = needed.is_some_and(std::mem::take);
        if request.is_none() && !was_needed {
            return Change::nothing();
        }
        release_parent(volume);
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    /// Checks that no volume that was made from `snapshot` still needs it.
    pub(super) fn check_no_clones(
        &self,
        volume: &Volume,
        snapshot: &Snapshot,
    ) -> Result<(), Refusal> {
        let parent = |clone: &Volume| clone.parent.map(|parent| (parent.volume, parent.snapshot));
        let is_clone = |clone: &&Volume| parent(clone) == Some((volume.id, snapshot.id));
        match self.volumes.values().filter(is_clone).count() as u64 {
            0 => Ok(()),
            clones => {
                let volume = volume.name.clone();
                let snapshot = snapshot.name.clone();
                Err(Refusal::HasClones { volume, snapshot, clones })
            }
        }
    }
}

/// Removes the reference to the parent once neither the head nor a snapshot needs it.
pub(super) fn release_parent(volume: &mut Volume) {
    let by_snapshots = volume.snapshots.iter().any(|snapshot| snapshot.needs_parent);
    volume.parent.take_if(|parent| !parent.needed_by_head && !by_snapshots);
}
