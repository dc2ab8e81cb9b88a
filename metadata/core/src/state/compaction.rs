//! What peers record when they free the space of a volume: forwardings, sweeps, and the space of snapshots.

use std::collections::BTreeMap;

use torus_blockstore::{INodeIndex, VolumeId};

use super::{Change, State};
use crate::model::{ContentVersion, Event, Forwarding, Outcome, Refusal, SnapshotId, Volume};

impl State {
    pub(super) fn begin_compaction(&mut self, id: VolumeId) -> Result<Change, Refusal> {
        let Volume { compaction, feed, .. } = self.volume(id)?;
        if feed.is_some()
            || compaction.lost_after.is_some()
            || compaction.forwardings.len() >= Forwarding::MAX
        {
            return Err(Refusal::Conflict);
        }
        let mut events = self.upgrade(id).ok_or(Refusal::Conflict)?;
        let floor = self.floor;
        let volume = self.volume_mut(id)?;
        let first = volume.assign_inodes(Forwarding::INODES, floor);
        volume.compaction.running = Some(first);
        events.push(Event::VolumeChanged(volume.clone()));
        Change::with(Outcome::INode(first), events)
    }

    pub(super) fn end_compaction(
        &mut self,
        volume: VolumeId,
        id: INodeIndex,
        forwarding: Option<Forwarding>,
    ) -> Result<Change, Refusal> {
        let volume = self.volume_mut(volume)?;
        if volume.compaction.running != Some(id) || forwarding.is_some_and(|it| it.id != id) {
            return Err(Refusal::Conflict);
        }
        volume.compaction.running = None;
        volume.add_forwardings(forwarding);
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn recover_forwardings(
        &mut self,
        id: VolumeId,
        found: Vec<Forwarding>,
        is_complete: bool,
    ) -> Result<Change, Refusal> {
        self.volume(id)?.compaction.lost_after.ok_or(Refusal::Conflict)?;
        // They were upgraded after the backup was made.
        let mut events = if found.is_empty() { Vec::new() } else { self.force_upgrade(id) };
        let volume = self.volume_mut(id)?;
        if is_complete {
            volume.compaction.lost_after = None;
            volume.compaction.forwardings = Vec::new();
        }
        volume.add_forwardings(found);
        events.push(Event::VolumeChanged(volume.clone()));
        Change::done(events)
    }

    pub(super) fn mark_swept(
        &mut self,
        id: VolumeId,
        version: ContentVersion,
    ) -> Result<Change, Refusal> {
        let volume = self.volume_mut(id)?;
        if volume.content_version() != version
            || volume.closed_head().is_none()
            || volume.feed.is_some()
        {
            return Change::nothing();
        }
        volume.unswept.clear();
        volume.is_clean = true;
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn record_space(
        &mut self,
        id: VolumeId,
        all: u64,
        own: Vec<(SnapshotId, u64)>,
    ) -> Result<Change, Refusal> {
        let volume = self.volume_mut(id)?;
        let own = BTreeMap::from_iter(own);
        volume.snapshot_bytes = Some(all);
        volume.snapshots.iter_mut().for_each(|it| it.own_bytes = own.get(&it.id).copied());
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }
}

impl Volume {
    fn add_forwardings(&mut self, new: impl IntoIterator<Item = Forwarding>) {
        let forwardings = &mut self.compaction.forwardings;
        forwardings.extend(new);
        forwardings.sort_by_key(|it| it.id);
        forwardings.dedup_by_key(|it| it.id);
        self.compaction.changed_in = Some(self.epoch);
        self.mark_unclean();
    }

    /// Drops the forwardings that no map needs any more. Returns whether there were any.
    pub(super) fn drop_adopted(&mut self) -> bool {
        let Self { compaction, head, snapshots, .. } = self;
        let before = compaction.forwardings.len();
        compaction.forwardings.retain(|forwarding| {
            let later = snapshots.iter().filter(|it| it.id >= forwarding.keeper).map(|it| &it.head);
            later.chain(&*head).any(|head| !forwarding.is_adopted_by(head))
        });
        let has_dropped = compaction.forwardings.len() < before;
        if has_dropped {
            compaction.changed_in = Some(self.epoch);
        }
        has_dropped
    }

    /// The head goes back to a snapshot.
    pub(super) fn begin_lineage(&mut self) {
        self.lineage += u64::from(self.lineage > 0);
    }
}
