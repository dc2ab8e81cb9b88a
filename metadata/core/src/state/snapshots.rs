//! Snapshots: heads that are kept under a name.
//!
//! When neither the head nor a snapshot refers to a checkpoint any more, the volume is not clean:
//! the next writer, or the current one, deletes the blocks that only this checkpoint needed.

use torus_blockstore::{BlockIndex, Epoch, VolumeId};

use super::validation::{check_new_snapshot, check_size, recorded_until};
use super::{Change, State, clones, requests};
use crate::model::{
    Event, FeatureLevel, Head, LogPosition, Outcome, Refusal, SessionId, Snapshot, SnapshotId,
    SnapshotOwner, Volume, WriterRequestId,
};

/// After this many deletions, a sweep looks at all blocks.
pub(super) const UNSWEPT_MAX: usize = 64;

impl State {
    pub(super) fn commit_snapshot(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        (name, size): (String, u64),
        created_ms: u64,
        request: Option<WriterRequestId>,
    ) -> Result<Change, Refusal> {
        let level = self.level;
        let volume = self.volume_locked_by(volume, epoch)?;
        add_snapshot(volume, name, size, created_ms, request, level)
    }

    pub(super) fn snapshot_closed(
        &mut self,
        volume: VolumeId,
        head: &Head,
        name: String,
        created_ms: u64,
    ) -> Result<Change, Refusal> {
        let level = self.level;
        let volume = self.volume_mut(volume)?;
        // Programs before level 10 do not know the clock.
        if volume.closed_head().is_none_or(|it| *it != Head { clock: it.clock, ..head.clone() }) {
            return Err(Refusal::HeadOrder);
        }
        add_snapshot(volume, name, volume.size, created_ms, None, level)
    }

    pub(super) fn protect_snapshot(
        &mut self,
        volume: VolumeId,
        snapshot: SnapshotId,
        is_protected: bool,
    ) -> Result<Change, Refusal> {
        let volume = self.volume_mut(volume)?;
        let missing = Refusal::NoSuchSnapshot { volume: volume.name.clone() };
        match volume.snapshots.iter_mut().find(|kept| kept.id == snapshot) {
            Some(found) => found.is_protected = is_protected,
            None => volume.kept_second_mut(snapshot).ok_or(missing)?.is_protected = is_protected,
        }
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    /// Checks what `force` does not override.
    pub(super) fn check_deletable(
        &self,
        volume: &Volume,
        snapshot: &Snapshot,
    ) -> Result<(), Refusal> {
        if snapshot.is_protected {
            Err(Refusal::PROTECTED)
        } else {
            self.check_no_clones(volume, snapshot)
        }
    }

    pub(super) fn restore_snapshot(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        snapshot: SnapshotId,
    ) -> Result<Change, Refusal> {
        let floor = self.floor;
        let volume = self.volume_locked_by(volume, epoch)?;
        // That needs `Rewind`, which takes the points.
        if volume.active_history().is_some() {
            return Err(Refusal::HeadOrder);
        }
        let Snapshot { size, head, needs_parent, .. } = volume.snapshot(snapshot)?.clone();
        let former = volume.head.take().ok_or(Refusal::NoCheckpoint)?;
        // The log goes on in a new generation, so nothing from before the restore can follow.
        let inode = volume.assign_inodes(1, floor);
        let position = LogPosition { inode, block: BlockIndex(0), offset: 0 };
        volume.head = Some(Head { epoch, position, ..head });
        volume.size = size;
        // A volume that goes back to its newest snapshot still descends from all of them.
        if volume
            .snapshots
            .last()
            .is_none_or(|it| (it.id, it.lineage) != (snapshot, volume.lineage))
        {
            volume.begin_lineage();
        }
        release_checkpoint(volume, &former);
        if let Some(parent) = &mut volume.parent {
            parent.needed_by_head = needs_parent;
        }
        clones::release_parent(volume);
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn delete_snapshot(
        &mut self,
        id: VolumeId,
        snapshot: SnapshotId,
        force: bool,
    ) -> Result<Change, Refusal> {
        if let Some(deleted) = self.delete_kept_second(id, snapshot) {
            return deleted;
        }
        let volume = self.volume(id)?;
        let found = volume.snapshot(snapshot)?;
        self.check_deletable(volume, found)?;
        if !force {
            volume.check_unread(found)?;
        }
        let head = found.head.clone();
        let volume = self.volume_mut(id)?;
        volume.snapshots.retain(|kept| kept.id != snapshot);
        let mut unswept = std::mem::take(&mut volume.unswept);
        let is_known = volume.lineage > 0 && (volume.is_clean || !unswept.is_empty());
        release_checkpoint(volume, &head);
        volume.is_clean &= !volume.drop_adopted();
        if is_known && !volume.is_clean && unswept.len() < UNSWEPT_MAX {
            unswept.insert(snapshot);
            volume.unswept = unswept;
        }
        clones::release_parent(volume);
        let mut events = vec![Event::VolumeChanged(volume.clone())];
        let is_clone = |clone: &Volume| {
            clone.parent.is_some_and(|it| (it.volume, it.snapshot) == (id, snapshot))
        };
        events.extend(self.purge(is_clone));
        Change::done(events)
    }

    pub(super) fn pin_snapshot(
        &mut self,
        volume: VolumeId,
        snapshot: SnapshotId,
        session: SessionId,
        is_new: bool,
    ) -> Result<Change, Refusal> {
        if !self.sessions.contains_key(&session) {
            return Err(Refusal::NoSuchSession);
        }
        let volume = self.volume_mut(volume)?;
        let found = volume.snapshots.iter_mut().find(|kept| kept.id == snapshot);
        let pin = |it: &mut Snapshot| {
            it.readers.insert(session) | (is_new && it.new_readers.insert(session))
        };
        match found.map(pin) {
            Some(true) => Change::done(vec![Event::VolumeChanged(volume.clone())]),
            Some(false) => Change::nothing(),
            None => Err(Refusal::NoSuchSnapshot { volume: volume.name.clone() }),
        }
    }
}

impl Volume {
    pub(super) fn snapshot(&self, id: SnapshotId) -> Result<&Snapshot, Refusal> {
        let found = self.snapshots.iter().find(|snapshot| snapshot.id == id);
        found.ok_or_else(|| Refusal::NoSuchSnapshot { volume: self.name.clone() })
    }

    pub(super) fn check_unread(&self, snapshot: &Snapshot) -> Result<(), Refusal> {
        if snapshot.readers.is_empty() {
            return Ok(());
        }
        let volume = self.name.clone();
        let snapshot = snapshot.name.clone();
        Err(Refusal::SnapshotInUse { volume, snapshot })
    }
}

impl Head {
    /// Whether it is the same checkpoint; the log position may differ.
    pub fn has_inode_of(&self, other: &Self) -> bool {
        self.inode_ref() == other.inode_ref()
    }
}

/// After this head was replaced, or its snapshot deleted: the volume is not clean unless something
/// else needs the checkpoint.
pub(super) fn release_checkpoint(volume: &mut Volume, head: &Head) {
    let mut others = volume.head.iter().chain(volume.snapshots.iter().map(|kept| &kept.head));
    let is_needed = others.any(|kept| kept.has_inode_of(head));
    if !is_needed && head.volume == volume.id {
        volume.mark_unclean();
    }
}

/// Keeps the head under a name.
pub(super) fn add_snapshot(
    volume: &mut Volume,
    name: String,
    size: u64,
    created_ms: u64,
    request: Option<WriterRequestId>,
    level: FeatureLevel,
) -> Result<Change, Refusal> {
    check_size(size)?;
    check_new_snapshot(volume, &name, level)?;
    let head = volume.head.clone().ok_or(Refusal::NoCheckpoint)?;
    let id = if name.starts_with(Snapshot::POINT) {
        volume.check_point()?;
        requests::answer(volume, request)?;
        // The daemon has put its time there.
        volume.add_point(size, recorded_until(level, created_ms / 1000))?
    } else {
        requests::answer(volume, request)?;
        let owner = volume.take_claim(&name);
        push_snapshot(volume, head, (name, size), created_ms, owner)
    };
    Change::with(Outcome::Snapshot(id), vec![Event::VolumeChanged(volume.clone())])
}

pub(super) fn push_snapshot(
    volume: &mut Volume,
    head: Head,
    (name, size): (String, u64),
    created_ms: u64,
    owner: Option<SnapshotOwner>,
) -> SnapshotId {
    let id = SnapshotId(volume.last_snapshot_id.0 + 1);
    volume.last_snapshot_id = id;
    volume.snapshots.push(Snapshot {
        id,
        name,
        size,
        head,
        created_ms,
        needs_parent: volume.parent.is_some_and(|parent| parent.needed_by_head),
        readers: [].into(),
        is_protected: false,
        is_retired: false,
        owner,
        lineage: volume.lineage,
        own_bytes: None,
        new_readers: [].into(),
    });
    id
}
