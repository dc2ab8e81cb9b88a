//! Prepares a state for a new Raft group: the state of a backup, or what one member of a lost group
//! had.
//!
//! The former group may have continued after this state was written, and other groups may have been
//! created from the same state. So whatever they assigned must stay below what this group assigns:
//! revisions (and with them session and request IDs), epochs, INode indexes, volume IDs, snapshot IDs
//! and ring versions are set from the clock, to values that no group can have reached by then.
//! Sessions end and their locks are released. Volumes that were created since are not known: their
//! IDs are *lost*, and their blocks must not be mistaken for those of deleted volumes.

use std::collections::BTreeSet;

use torus_blockstore::{Epoch, INodeIndex, VolumeId};

use super::{Change, State};
use crate::model::{
    AccessId, Event, Group, LastKnown, Refusal, Revision, RingVersion, SnapshotId, Table,
};

/// The counters start from zero in 2020.
const ZERO_MS: u64 = 1_577_836_800_000;

/// How a counter is advanced.
pub(super) struct Counter {
    /// Assignments per second, as a power of two. No group reaches this rate in the long run.
    pub(super) rate: u32,
    /// The step if the clock is too far back.
    step: u64,
}

/// 2^53, the limit of exact integers in JSON, is reached in 2290.
const REVISIONS: Counter = Counter { rate: 20, step: 1 << 40 };
/// Epochs and INode indexes.
pub(super) const NAMES: Counter = Counter { rate: 20, step: 1 << 32 };
/// There are 2^40 - 1 volume IDs, which last until 2156.
const VOLUMES: Counter = Counter { rate: 8, step: 1 << 20 };
const VOLUMES_MAX: u64 = (1 << 40) - 1;
const SNAPSHOTS: Counter = Counter { rate: 8, step: 1 << 20 };
const RINGS: Counter = Counter { rate: 0, step: 1 << 20 };

impl Counter {
    /// The new value of a counter that was at `assigned`, at `seconds` of the clock.
    fn advance(&self, assigned: u64, seconds: u64) -> u64 {
        let by_clock = seconds << self.rate;
        if by_clock > assigned { by_clock } else { assigned.saturating_add(self.step) }
    }
}

/// The clock of the counters. The limit keeps their shifts from overflowing.
pub(super) fn seconds(now_ms: u64) -> u64 {
    (now_ms.saturating_sub(ZERO_MS) / 1000).min(1 << 33)
}

impl State {
    /// Turns this into the state of the next generation, at `now_ms`, in milliseconds since 1970.
    pub(crate) fn begin_generation(&mut self, now_ms: u64) {
        self.note_fork(now_ms);
        let seconds = seconds(now_ms);
        let sessions: Vec<_> = self.sessions.keys().copied().collect();
        // No events are needed: whoever watched the former group has to list everything again.
        sessions.into_iter().for_each(|session| drop(self.end_session(session, None)));
        self.drop_retired(&mut Vec::new());
        self.revision = Revision(REVISIONS.advance(self.revision.0, seconds));
        for volume in self.volumes.values_mut().chain(self.trash.values_mut()) {
            let running = volume.compaction.running.take().map(|id| INodeIndex(id.0 - 1));
            if let Some(head) = &volume.head {
                let forwarding = running.unwrap_or(volume.inode_index);
                let last =
                    LastKnown { forwarding, snapshot: volume.last_snapshot_id, head: head.inode };
                volume.compaction.lost_after.get_or_insert(last);
            }
            volume.epoch = Epoch(NAMES.advance(volume.epoch.0, seconds));
            volume.inode_index = INodeIndex(NAMES.advance(volume.inode_index.0, seconds));
            let snapshots = SNAPSHOTS.advance(volume.last_snapshot_id.0, seconds);
            volume.last_snapshot_id = SnapshotId(snapshots);
            volume.mark_unclean();
            // Another writer may have followed, which this state does not know.
            volume.writer = None;
        }
        let minted = VOLUMES.advance(self.last_volume_id, seconds).min(VOLUMES_MAX);
        if minted > self.last_volume_id {
            self.lost.push(self.last_volume_id + 1..=minted);
            self.last_volume_id = minted;
        }
        let former = self.ring;
        if let Some(mut ring) = self.rings.get(&former).cloned() {
            ring.version = RingVersion(RINGS.advance(former.0, seconds));
            self.ring = ring.version;
            self.rings.insert(ring.version, ring);
            self.drop_unused_rings(&BTreeSet::from([former]));
        }
        // Node IDs of the former group are no longer valid.
        self.group = Group { voters_max: self.group.voters_max, ..Group::default() };
        self.nodes.clear();
        for peer in self.peers.values_mut() {
            peer.node = None;
        }
        // They may have been revoked or used up since, and each yields the key of the cluster.
        self.forget(&self.tokens.keys().copied().map(AccessId::JoinToken).collect());
        self.tables.remove(&Table::Series);
        self.tables.remove(&Table::Requests);
        self.generation = self.generation.max(1) + 1;
        if torus_base::is_checking!() {
            self.check();
        }
    }

    /// Treats the IDs that former generations may have assigned as those of deleted volumes.
    pub(super) fn forget_lost_volumes(&mut self) -> Result<Change, Refusal> {
        if self.lost.is_empty() {
            return Change::nothing();
        }
        // One event per range is enough to start the deletion on the peers.
        let first = std::mem::take(&mut self.lost).into_iter().map(|ids| *ids.start());
        Change::done(first.filter_map(VolumeId::new).map(Event::VolumeDeleted).collect())
    }
}
