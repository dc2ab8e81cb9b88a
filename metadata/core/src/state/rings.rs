//! The ring: replaced by compare-and-swap, and kept while an open window refers to it.

use std::collections::BTreeSet;

use super::{Change, State};
use crate::model::{Event, Refusal, Ring, RingKind, RingVersion};

const REPLICATION_MAX: u32 = 16;

impl State {
    pub(super) fn set_ring(&mut self, mut ring: Ring) -> Result<Change, Refusal> {
        if ring.version.0 != self.ring.0 + 1 {
            return Err(Refusal::RingVersion { current: self.ring, found: ring.version });
        }
        validate(&ring)?;
        let old = self.rings.get(&self.ring);
        // Older programs do not know the split, the sizes and the classes, and would drop them.
        ring.split = ring.split.or_else(|| old?.split);
        for member in &mut ring.members {
            let former = old.and_then(|old| old.members.iter().find(|it| it.peer == member.peer));
            if former.is_none() && !self.peers.contains_key(&member.peer) {
                return Err(Refusal::NoSuchPeer);
            }
            member.size =
                member.size.or_else(|| former.filter(|it| it.weight == member.weight)?.size);
        }
        ring.take_classes(|peer| self.peers.get(&peer));
        self.note_replication(&ring);
        let mut events = self.rename_homes(&ring);
        events.push(self.replace_ring(ring));
        Change::done(events)
    }

    pub(super) fn replace_ring(&mut self, ring: Ring) -> Event {
        let replaced = std::mem::replace(&mut self.ring, ring.version);
        self.rings.insert(ring.version, ring.clone());
        self.drop_unused_rings(&BTreeSet::from([replaced]));
        Event::RingChanged(ring)
    }

    /// Drops those of `candidates` that are neither the current ring nor used by a window.
    pub(super) fn drop_unused_rings(&mut self, candidates: &BTreeSet<RingVersion>) {
        for version in candidates {
            let is_used = || {
                self.volumes
                    .values()
                    .chain(self.trash.values())
                    .any(|v| v.windows.iter().any(|window| window.ring == *version))
            };
            if *version != self.ring && !is_used() {
                self.rings.remove(version);
            }
        }
    }
}

/// Checks the ring by itself.
pub fn validate(ring: &Ring) -> Result<(), Refusal> {
    if !(1..=REPLICATION_MAX).contains(&ring.replication) {
        return Err(Refusal::REPLICATION);
    }
    let peers: BTreeSet<_> = ring.members.iter().map(|member| member.peer).collect();
    if peers.len() != ring.members.len() {
        return Err(Refusal::RING_TWICE);
    }
    if ring.members.iter().any(|member| member.weight == 0) {
        return Err(Refusal::RING_WEIGHT);
    }
    match (ring.kind, ring.members.len()) {
        (RingKind::Empty, 1..) => Err(Refusal::RING_EMPTY),
        (RingKind::Single, 0 | 2..) => Err(Refusal::RING_SINGLE),
        _ => Ok(()),
    }
}
