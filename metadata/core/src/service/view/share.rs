//! How the peers divide background work among them, without asking each other.

use torus_blockstore::{PeerId, VolumeId};

use super::known::Known;
use crate::model::SessionId;

/// The part of the work that falls to one of the present peers. Their views can differ for a moment, so it must be harmless
/// if two peers do the same.
#[derive(Clone, Debug)]
pub struct Share {
    /// In the order of the IDs of their peers.
    sessions: Vec<SessionId>,
    position: usize,
}

impl Known {
    /// `None` unless the peer is present.
    pub fn share(&self, peer: PeerId) -> Option<Share> {
        let peers = self.peers.as_ref()?.values();
        let present = peers.filter_map(|peer| Some((peer.id, peer.presence.session()?)));
        let (ids, sessions): (Vec<_>, _) = present.unzip();
        Some(Share { sessions, position: ids.iter().position(|id| *id == peer)? })
    }
}

impl Share {
    /// Whether the peer looks after this volume.
    pub fn has(&self, volume: VolumeId) -> bool {
        volume.get() % self.sessions.len() as u64 == self.position as u64
    }

    /// How many peers come before this one for the work with this number. Each peer has another rank.
    pub fn rank(&self, work: u64) -> usize {
        let first = usize::try_from(work % self.peers() as u64).unwrap_or(0);
        (self.position + self.peers() - first) % self.peers()
    }

    /// How many peers are present.
    pub fn peers(&self) -> usize {
        self.sessions.len()
    }

    /// Whether it does the work that belongs to no volume.
    pub fn is_first(&self) -> bool {
        self.position == 0
    }

    /// The session with which it claims work.
    pub fn session(&self) -> SessionId {
        self.sessions[self.position]
    }

    /// Whether this is the session of another present peer.
    pub fn is_of_other(&self, session: SessionId) -> bool {
        session != self.session() && self.sessions.contains(&session)
    }
}
