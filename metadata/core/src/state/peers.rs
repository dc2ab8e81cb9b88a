//! Storage nodes: their registration and their node IDs in the Raft group.

use std::collections::BTreeSet;

use torus_blockstore::PeerId;

use super::{Change, State};
use crate::model::{Event, NodeId, Outcome, Peer, Presence, Refusal, Site};

const TEXT_MAX: usize = 255;
/// `PATH_MAX` of Linux.
const PATH_MAX: usize = 4096;

impl State {
    /// Whether all of these are registered.
    pub fn has_peers(&self, peers: &BTreeSet<PeerId>) -> bool {
        peers.iter().all(|peer| self.peers.contains_key(peer))
    }

    /// A node ID is never used twice in a group, not even after its member was removed.
    pub(super) fn allocate_node(&mut self, peer: PeerId) -> Result<Change, Refusal> {
        let node = self.next_node(peer);
        let changed = self.peers.get(&peer).cloned().map(Event::PeerChanged);
        Change::with(Outcome::Node(node), changed.into_iter().collect())
    }

    /// Gives a daemon its next node ID. Outside of a command: to the first member of a new group.
    pub(crate) fn next_node(&mut self, peer: PeerId) -> NodeId {
        let node = NodeId(self.last_node_id.0 + 1);
        self.last_node_id = node;
        self.nodes.insert(peer, node);
        if let Some(known) = self.peers.get_mut(&peer) {
            known.node = Some(node);
        }
        node
    }

    pub(super) fn register_peer(&mut self, mut peer: Peer) -> Result<Change, Refusal> {
        if peer.address.is_empty() || peer.address.len() > TEXT_MAX {
            return Err(Refusal::PEER_ADDRESS);
        }
        if peer.zone.len() > TEXT_MAX {
            return Err(Refusal::PEER_ZONE);
        }
        match peer.node {
            Some(node) => {
                self.nodes.insert(peer.id, node);
            }
            None => peer.node = self.nodes.get(&peer.id).copied(),
        }
        peer.presence = self.peers.get(&peer.id).map_or(Presence::Unknown, |it| it.presence);
        peer.site = self.peers.get(&peer.id).and_then(|known| known.site.clone());
        peer.store = self.peers.get(&peer.id).and_then(|known| known.store);
        peer.faults = self.peers.get(&peer.id).and_then(|known| known.faults.clone());
        peer.went_back = self.peers.get(&peer.id).and_then(|known| known.went_back);
        if self.peers.get(&peer.id) == Some(&peer) {
            return Change::nothing();
        }
        self.note_return(peer.id);
        self.peers.insert(peer.id, peer.clone());
        Change::done(vec![Event::PeerChanged(peer)])
    }

    pub(super) fn describe_peer(&mut self, peer: PeerId, site: Site) -> Result<Change, Refusal> {
        let name_len = site.machine.len().max(site.host_name.as_ref().map_or(0, String::len));
        if name_len > TEXT_MAX || site.data_dir.len().max(site.device.len()) > PATH_MAX {
            return Err(Refusal::PEER_SITE);
        }
        let peer = self.peers.get_mut(&peer).ok_or(Refusal::NoSuchPeer)?;
        if peer.site.as_ref() == Some(&site) {
            return Change::nothing();
        }
        peer.site = Some(site);
        let changed = Event::PeerChanged(peer.clone());
        Change::done([changed].into_iter().chain(self.renew_classes()).collect())
    }

    pub(super) fn remove_peer(&mut self, peer: PeerId) -> Result<Change, Refusal> {
        if !self.peers.contains_key(&peer) {
            return Err(Refusal::NoSuchPeer);
        }
        for (version, ring) in &self.rings {
            if ring.members.iter().any(|member| member.peer == peer) {
                // Recovery may need the address of the peer while a window uses this ring.
                let present = *version == self.ring;
                return Err(if present { Refusal::PeerInRing } else { Refusal::PeerInWindow });
            }
        }
        self.forget_peer(peer)
    }

    pub(super) fn give_up_peer(&mut self, peer: PeerId) -> Result<Change, Refusal> {
        if !self.peers.contains_key(&peer) {
            return Err(Refusal::NoSuchPeer);
        }
        let ring = self.rings.get(&self.ring);
        if ring.is_some_and(|ring| ring.members.iter().any(|member| member.peer == peer)) {
            return Err(Refusal::PeerInRing);
        }
        self.forget_peer(peer)
    }

    fn forget_peer(&mut self, peer: PeerId) -> Result<Change, Refusal> {
        if let Some(removed) = self.peers.remove(&peer) {
            self.note_removal(removed);
        }
        self.nodes.remove(&peer);
        if let Some(stamps) = &mut self.stamps {
            stamps.remove(&peer);
        }
        Change::done(vec![Event::PeerRemoved(peer)])
    }
}
