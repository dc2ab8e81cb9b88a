//! What the leader's admission check needs from the state: the effect that a command would have, and whether an earlier
//! verdict still holds.

use torus_blockstore::PeerId;

use super::State;
use crate::model::{
    Command, Effect, Event, Group, Maintenance, Presence, Refusal, RingVersion, SessionId,
};

/// The parts of the state on which a verdict rests. New copies, classes or homes of a volume give the ring a new version.
#[derive(Debug, PartialEq, Eq)]
pub struct Basis {
    ring: RingVersion,
    group: Group,
    maintenance: Option<Maintenance>,
    sessions: Vec<(PeerId, Option<SessionId>)>,
}

impl Command {
    /// Whether it can cost availability or data, so that the leader has to admit it.
    pub fn needs_admission(&self) -> bool {
        self.description().needs_admission
    }
}

impl State {
    pub fn basis(&self) -> Basis {
        let sessions = self.peers.values().map(|peer| match peer.presence {
            Presence::Present(session) => (peer.id, Some(session)),
            Presence::Unknown | Presence::Absent { .. } => (peer.id, None),
        });
        Basis {
            ring: self.ring,
            group: self.group.clone(),
            maintenance: self.maintenance.clone(),
            sessions: sessions.collect(),
        }
    }

    /// Applies a command to this copy of the state, and returns what that changes for the admission check.
    pub fn rehearse(mut self, command: Command) -> Result<Effect, Refusal> {
        let needs_admission = command.needs_admission();
        let announced = self.maintenance.clone().unwrap_or_default();
        let (response, events) = self.apply(command);
        response?;
        let mut effect = Effect::default();
        for event in events.into_iter().filter(|_| needs_admission) {
            match event {
                Event::RingChanged(ring) => effect.ring = Some(ring),
                Event::VolumeChanged(volume) => effect.volumes.push(volume),
                Event::PeerRemoved(peer) => effect.forgotten.push(peer),
                _ => {}
            }
        }
        // Without a new ring, no block moves.
        effect.volumes.retain(|_| effect.ring.is_some());
        let hosts = self.maintenance.unwrap_or_default().into_keys();
        effect.announced = hosts.filter(|host| !announced.contains_key(host)).collect();
        Ok(effect)
    }

    /// Whether the host of this address is in maintenance.
    pub fn is_announced(&self, address: &str) -> bool {
        let host = crate::model::host_of(address);
        self.maintenance.as_ref().is_some_and(|hosts| hosts.contains_key(host))
    }
}
