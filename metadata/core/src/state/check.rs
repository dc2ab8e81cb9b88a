//! The invariants of the state, as assertions. Unit tests and simulations run them after every command.
//!
//! Production does not: a command that broke one is in the log already, and would stop every member at every start.

use std::collections::{BTreeMap, BTreeSet};

use super::State;
use crate::model::{Head, Response, Volume};

impl State {
    /// Checks a command that has changed the state from `before`.
    pub(super) fn check_change(&self, before: &Self, response: &Response) {
        if let Err(refusal) = response {
            return assert!(
                self == before,
                "a command has changed the state, but failed: {refusal}"
            );
        }
        assert!(
            before.revision <= self.revision,
            "the revision, and so the session IDs, only grow"
        );
        assert!(before.ring <= self.ring, "ring versions only grow");
        assert!(before.last_volume_id <= self.last_volume_id, "volume IDs only grow");
        assert!(before.last_node_id <= self.last_node_id, "node IDs only grow");
        for volume in self.all_volumes() {
            let former = before.volumes.get(&volume.id).or(before.trash.get(&volume.id));
            match former {
                Some(former) if former == volume => {}
                Some(former) => {
                    volume.check_counters(former);
                    self.check_layout(before, former, volume);
                }
                None => assert!(volume.id.get() > before.last_volume_id, "a reused ID: {volume:?}"),
            }
        }
        self.check();
    }

    /// Peers drop a copy if others confirm theirs under the same ring, so all must agree on its places.
    fn check_layout(&self, before: &Self, former: &Volume, volume: &Volume) {
        let is_written = former.head.is_some() || !former.windows.is_empty();
        let has_blocks = is_written && !former.awaits_first_home();
        if let Some(ring) = self.rings.get(&self.ring).filter(|_| self.ring == before.ring)
            && has_blocks
        {
            assert_eq!(former.layout(ring), volume.layout(ring), "a new layout needs a new ring");
        }
    }

    /// Checks the state by itself.
    pub(super) fn check(&self) {
        let names = self.volumes.values().map(|volume| (volume.name.clone(), volume.id));
        assert_eq!(self.names, names.collect::<BTreeMap<_, _>>(), "the index of names");
        assert_eq!(self.names.len(), self.volumes.len(), "names are unique");
        assert_eq!(self.global.is_some(), self.rings.contains_key(&self.ring), "the current ring");
        assert!(
            self.nodes.values().all(|node| *node <= self.last_node_id),
            "an unassigned node ID"
        );
        for volume in self.all_volumes() {
            assert!(volume.id.get() <= self.last_volume_id, "an unassigned ID: {volume:?}");
            let is_live = self.volumes.contains_key(&volume.id);
            assert_eq!(
                is_live,
                volume.trashed.is_none(),
                "either live or in the trash: {volume:?}"
            );
            volume.check_snapshots();
            volume.check_holds();
            volume.check_cooling();
            self.check_windows(volume);
            self.check_parent(volume);
            self.check_sessions(volume);
        }
        self.check_retired_are_needed();
        self.check_ledger();
    }

    fn all_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.values().chain(self.trash.values())
    }

    fn check_windows(&self, volume: &Volume) {
        for window in &volume.windows {
            assert!(self.rings.contains_key(&window.ring), "a window lacks its ring: {volume:?}");
            assert!(window.epoch <= volume.epoch, "a window has a future epoch: {volume:?}");
            assert!(window.inode <= volume.inode_index, "a window is not reserved: {volume:?}");
        }
        let starts = volume.windows.iter().map(|window| (window.inode, window.first));
        assert!(starts.is_sorted_by(|a, b| a < b), "windows are out of order: {volume:?}");
    }

    /// A snapshot is kept as long as a volume made from it may refer to its blocks.
    fn check_parent(&self, volume: &Volume) {
        let is_needed_by_snapshot = volume.snapshots.iter().any(|snapshot| snapshot.needs_parent);
        let mut foreign = volume.checkpoints().filter(|head| head.volume != volume.id);
        let Some(parent) = volume.parent else {
            let needs_parent = is_needed_by_snapshot || foreign.next().is_some();
            return assert!(!needs_parent, "a clone has released its parent too early: {volume:?}");
        };
        assert!(parent.needed_by_head || is_needed_by_snapshot, "an unneeded parent: {volume:?}");
        let trashed = self.trash.get(&parent.volume).filter(|_| volume.trashed.is_some());
        let source = self.volumes.get(&parent.volume).or(trashed);
        let source = source.and_then(|source| source.snapshot(parent.snapshot).ok());
        assert!(
            source.is_some_and(|source| foreign.all(|head| head.has_inode_of(&source.head))),
            "a clone lacks the snapshot that it was made from: {volume:?}"
        );
    }

    fn check_sessions(&self, volume: &Volume) {
        for session in volume.sessions() {
            assert!(self.sessions.contains_key(session), "session {session} has ended: {volume:?}");
        }
        match &volume.lock {
            Some(lock) => assert_eq!(lock.epoch, volume.epoch, "a lock has the newest epoch"),
            None => assert!(volume.requests.is_empty(), "requests without a writer: {volume:?}"),
        }
    }

    /// Fails if the description of a command lacks `releases`.
    fn check_retired_are_needed(&self) {
        let cloned = &Volume::parents_of(self.all_volumes()) | &self.replayed_points();
        for volume in self.volumes.values() {
            for snapshot in volume.snapshots.iter().filter(|snapshot| snapshot.is_retired) {
                let is_needed = snapshot.is_protected
                    || !snapshot.readers.is_empty()
                    || cloned.contains(&(volume.id, snapshot.id));
                assert!(is_needed, "nothing needs retired snapshot {}: {volume:?}", snapshot.name);
            }
            let may_be_needed = volume.lock.is_some() || !volume.snapshots.is_empty();
            assert!(volume.retired.is_none() || may_be_needed, "nothing needs {volume:?}");
        }
    }
}

impl Volume {
    pub(super) fn checkpoints(&self) -> impl Iterator<Item = &Head> {
        self.head.iter().chain(self.snapshots.iter().map(|snapshot| &snapshot.head))
    }

    fn check_snapshots(&self) {
        let names: BTreeSet<_> = self.listed_snapshots().map(|snapshot| &snapshot.name).collect();
        assert_eq!(
            names.len(),
            self.listed_snapshots().count(),
            "snapshots share a name: {self:?}"
        );
        let ids = || self.snapshots.iter().map(|snapshot| snapshot.id);
        assert!(ids().is_sorted_by(|a, b| a < b), "snapshots are out of order: {self:?}");
        assert!(ids().all(|id| id <= self.last_snapshot_id), "an unassigned snapshot ID: {self:?}");
    }

    fn check_holds(&self) {
        let has_points = self.holds().iter().all(|it| self.points_of(it.moment).is_some());
        assert!(has_points, "a hold lacks its points: {self:?}");
        let is_safe = self.held_log().is_empty() || !self.has_older_writer() || self.feed.is_some();
        assert!(is_safe, "an older writer would delete a log that is held: {self:?}");
    }

    /// Only sealed blocks can be cold, and only the head proves that they are.
    fn check_cooling(&self) {
        if let Some((mark, head)) = self.cooling.cold.zip(self.head.as_ref()) {
            let position = (head.position.inode, head.position.block);
            assert!(mark.log <= position, "the cold mark has passed the head: {self:?}");
        }
    }

    fn check_counters(&self, former: &Self) {
        let position = |volume: &Self| volume.head.as_ref().map(|head| head.position);
        // A feed that starts again drops the head.
        let log_grows = self.head.is_none() || position(former) <= position(self);
        assert!(
            log_grows
                && former.epoch <= self.epoch
                && former.inode_index <= self.inode_index
                && former.last_snapshot_id <= self.last_snapshot_id,
            "a counter has gone back from {former:?} to {self:?}"
        );
    }
}
