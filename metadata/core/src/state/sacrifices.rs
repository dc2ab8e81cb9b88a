//! Remembers what operators have given up, from level 11 on: copies, peers, and the later changes of a former generation.

use torus_blockstore::PeerId;

use super::{Change, State};
use crate::model::{
    Domains, Event, FeatureLevel, Fork, FormerState, Incident, LaterChanges, LogExtent, LostLog,
    Outcome, Peer, Presence, Refusal, Ring, Sacrifices, Volume,
};

/// The most removed peers that are remembered.
const PEERS_MAX: usize = 16;

impl State {
    /// Must be called before `new` replaces the ring.
    pub(super) fn note_replication(&mut self, new: &Ring) {
        let Some(old) = self.rings.get(&self.ring) else { return };
        let is_sacrifice = new.replication < old.replication
            && self.volumes.len() > 0
            && self.is_short_of(old.replication);
        let lowered_from = is_sacrifice.then_some(old.replication);
        self.change_sacrifices(|sacrifices| {
            let wanted = sacrifices.copies.max(lowered_from);
            sacrifices.copies = wanted.filter(|wanted| *wanted > new.replication);
        });
    }

    pub(super) fn keep_copies(&mut self) -> Result<Change, Refusal> {
        let wanted = self.sacrifices.as_ref().and_then(|sacrifices| sacrifices.copies);
        if wanted.is_none_or(|wanted| self.is_short_of(wanted)) {
            return Change::nothing();
        }
        self.change_sacrifices(|sacrifices| sacrifices.copies = None);
        Change::done(Vec::new())
    }

    /// Whether the ring lacks the peers, the hosts or the space for so many copies now.
    fn is_short_of(&self, copies: u32) -> bool {
        let Some(ring) = self.rings.get(&self.ring) else { return false };
        let members = || ring.members.iter().filter_map(|member| self.peers.get(&member.peer));
        let is_up = |peer: &&Peer| matches!(peer.presence, Presence::Present(_));
        let up: Vec<_> = members().filter(is_up).map(|peer| peer.id).collect();
        let all: Vec<_> = members().map(|peer| peer.id).collect();
        let domains = Domains::of(ring);
        let found = if domains.hosts(&all) > 1 { domains.hosts(&up) } else { up.len() };
        found < copies as usize || members().any(|peer| peer.store.is_some_and(|it| it.is_full))
    }

    pub(super) fn note_removal(&mut self, peer: Peer) {
        if peer.stores_blocks() && !matches!(peer.presence, Presence::Present(_)) {
            self.change_sacrifices(|Sacrifices { peers, .. }| {
                peers.push((peer.id, peer.address));
                peers.drain(..peers.len().saturating_sub(PEERS_MAX));
            });
        }
    }

    pub(super) fn note_return(&mut self, peer: PeerId) {
        self.change_sacrifices(|sacrifices| sacrifices.peers.retain(|(id, _)| *id != peer));
    }

    fn change_sacrifices(&mut self, change: impl FnOnce(&mut Sacrifices)) {
        if self.level >= FeatureLevel::ADMISSION {
            let mut sacrifices = self.sacrifices.take().unwrap_or_default();
            change(&mut sacrifices);
            self.sacrifices = (sacrifices != Sacrifices::default()).then_some(sacrifices);
        }
    }

    /// Must be called before the next generation begins.
    pub(super) fn note_fork(&mut self, at_ms: u64) {
        self.fork = (self.level >= FeatureLevel::ADMISSION).then(|| Fork {
            generation: self.generation,
            revision: self.revision,
            last_volume_id: self.last_volume_id,
            logs: self.volumes.values().map(|volume| (volume.id, LogExtent::of(volume))).collect(),
            at_ms,
            given_up: Vec::new(),
        });
    }

    /// Where this generation has left the former one, if that is known.
    pub fn fork(&self) -> Option<&Fork> {
        self.fork.as_ref()
    }

    /// Names the members that the new generation has taken for lost.
    pub fn give_up_members(&mut self, addresses: Vec<String>) {
        if let Some(fork) = &mut self.fork {
            fork.given_up = addresses;
        }
    }

    /// What the member at `address` tells a later generation about this state.
    pub fn as_former(&self, address: String, at_ms: u64) -> FormerState {
        let entry = |volume: &Volume| (volume.id, volume.name.clone(), LogExtent::of(volume));
        let volumes = self.volumes.values().map(entry).collect();
        FormerState {
            address,
            generation: self.generation,
            revision: self.revision,
            volumes,
            at_ms,
        }
    }

    /// A daemon reports at each of its starts, so only a report that goes further than all earlier ones changes anything.
    pub(super) fn report_former_state(&mut self, former: FormerState) -> Result<Change, Refusal> {
        let fork = self.fork.as_mut().filter(|fork| fork.generation == former.generation);
        let Some(fork) = fork else { return Change::nothing() };
        let mut later = LaterChanges::default();
        let mut written = Vec::new();
        for (id, name, log) in former.volumes {
            if id.get() > fork.last_volume_id {
                later.created.push(name);
            } else if fork.logs.get(&id).is_some_and(|known| log.is_beyond(known)) {
                later.written.push(name);
                written.push(id);
            }
        }
        if later.is_empty() || former.revision <= fork.revision {
            return Ok(Change { outcome: Outcome::LaterChanges(later), events: None });
        }
        fork.revision = former.revision;
        let mut events = Vec::new();
        for id in written {
            let Some(volume) = self.volumes.get_mut(&id) else { continue };
            let loss = volume.findings.get_or_insert_default().loss.get_or_insert_default();
            loss.log = Some(LostLog::Cut);
            loss.is_acknowledged = false;
            events.push(Event::VolumeChanged(volume.clone()));
        }
        let message = format!(
            "the cluster continues from older metadata than the peer at {} has, so it lacks {later}",
            former.address
        );
        let kind = "changes-lost".to_owned();
        self.record_incident(Incident {
            at_ms: former.at_ms,
            kind,
            subject: former.address,
            message,
        })?;
        Change::with(Outcome::LaterChanges(later), events)
    }
}
