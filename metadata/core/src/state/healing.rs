//! The sessions of peers, and the settings and steps of [`healing`](crate::model::healing).

use std::time::Duration;

use torus_blockstore::PeerId;

use super::{Change, State};
use crate::model::healing::{Step, counts, deciding_layouts, next_step};
use crate::model::{
    Command, Event, FeatureLevel, Healing, Outcome, Peer, Presence, Refusal, SessionId, layouts,
};

impl State {
    /// Opens the session that says that a peer serves its blocks. Ends its former one: if this
    /// command arrived late, the peer notices that, and opens another.
    pub(super) fn open_peer_session(
        &mut self,
        peer: PeerId,
        ttl_ms: u32,
    ) -> Result<Change, Refusal> {
        let Some(known) = self.peers.get(&peer) else { return Err(Refusal::NoSuchPeer) };
        let former = known.presence;
        let mut opened = self.open_session(format!("peer {}", known.address), ttl_ms, None)?;
        if let (Outcome::Session(session), Some(events), Some(peer)) =
            (&opened.outcome, &mut opened.events, self.peers.get_mut(&peer))
        {
            peer.presence = Presence::Present(*session);
            events.push(Event::PeerChanged(peer.clone()));
            if let Presence::Present(former) = former {
                events.extend(self.expire_sessions(&[former])?.events.unwrap_or_default());
            }
        }
        Ok(opened)
    }

    /// The peers whose session has ended are absent now.
    pub(super) fn end_presence(&mut self, session: SessionId) -> Vec<Event> {
        let peers = self.peers.values_mut();
        let ended = peers.filter(|peer| peer.presence == Presence::Present(session));
        let absent = ended.map(|peer| {
            peer.presence = Presence::Absent { ms: 0 };
            Event::PeerChanged(peer.clone())
        });
        absent.collect()
    }

    pub(super) fn set_healing(&mut self, healing: Healing) -> Result<Change, Refusal> {
        if healing.after_ms.is_some_and(|ms| !Healing::AFTER_MS.contains(&ms)) {
            return Err(Refusal::HEAL_AFTER);
        }
        let healing = self.healing.changed_to(healing);
        if healing == self.healing {
            return Change::nothing();
        }
        self.healing = healing;
        Change::done(vec![Event::HealingChanged(healing)])
    }

    pub(super) fn count_absence(
        &mut self,
        elapsed_ms: u64,
        unknown_too: bool,
    ) -> Result<Change, Refusal> {
        let mut events = Vec::new();
        for peer in self.peers.values_mut() {
            let healing = self.healing.on_host(peer.host(), self.maintenance.as_ref());
            if let Some(ms) = counts(peer.presence, healing, unknown_too) {
                peer.presence = Presence::Absent { ms: ms.saturating_add(elapsed_ms) };
                events.push(Event::PeerChanged(peer.clone()));
            }
        }
        if events.is_empty() { Change::nothing() } else { Change::done(events) }
    }

    fn healing_of(&self, peer: &Peer) -> Healing {
        self.healing.on_host(peer.host(), self.maintenance.as_ref())
    }

    /// Whether a peer has been absent for so long that its blocks get other places, if there are any.
    pub fn is_given_up(&self, peer: &Peer) -> bool {
        let mut members = self.rings.get(&self.ring).into_iter().flat_map(|ring| &ring.members);
        // A peer without a store has no session, so it seems to be absent while it runs.
        (peer.stores_blocks() && self.healing_of(peer).is_overdue(peer.presence))
            || members.any(|member| member.peer == peer.id && member.is_away)
    }

    /// The next command of the leader, which last counted the absences `uncounted` ago. Resets
    /// `uncounted` when that time is no longer needed.
    pub(super) fn next_healing_command(&self, uncounted: &mut Duration) -> Option<Command> {
        let ring = self.rings.get(&self.ring)?;
        let presence = |peer| self.peers.get(&peer).map_or(Presence::Unknown, |it| it.presence);
        let layouts =
            deciding_layouts(ring, presence, layouts(ring, self.volumes.values()), self.level);
        // Then all peers have sessions.
        let unknown_too = self.level >= FeatureLevel(3);
        let healing = |id| self.peers.get(&id).map_or(self.healing, |peer| self.healing_of(peer));
        let step = next_step(ring, presence, &layouts, healing, unknown_too, *uncounted);
        let command = match step {
            Step::Wait => return None,
            Step::Rest => None,
            Step::Count => {
                let elapsed_ms = u64::try_from(uncounted.as_millis()).unwrap_or(u64::MAX);
                Some(Command::CountAbsence { elapsed_ms, unknown_too })
            }
            Step::Change(ring) => Some(Command::SetRing(ring)),
        };
        *uncounted = Duration::ZERO;
        // Older members would ignore what the command says about peers.
        command.filter(|command| command.level() <= self.level)
    }
}
