//! Recovers from the permanent loss of a group's majority: creates a new group with the state of a
//! single member. Offline: the daemon of the data directory must be stopped.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use torus_blockstore::PeerId;
use torus_raft::{Identity, Options, RaftNode, RecoveredState};
use uuid::Uuid;

use super::machine::Applier;
use crate::machine::Machine;
use crate::machine::image::Image;
use crate::model::{FeatureLevel, NodeId, Peer};
use crate::now_ms;
use crate::replica::Replica;
use crate::rpc::admin::Restored;
use crate::state::State;

/// Why the recovery failed. The folder of the old member was not changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoverError {
    #[error("cannot use the metadata in {}", .dir.display())]
    Raft { dir: PathBuf, source: torus_raft::Error },
    #[error("the member in {} does not belong to an initialised cluster", .dir.display())]
    NotInitialised { dir: PathBuf },
}

impl RecoverError {
    /// Whether the folder has lost something that its member had stored.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Raft { source, .. } if source.is_damage())
    }
}

/// The state of one member of a lost group.
#[derive(Debug)]
pub struct OfflineMember {
    recovered: RecoveredState,
    machine: Machine,
}

impl OfflineMember {
    /// Reads what is left in a copy of a folder whose log [is damaged](RecoverError::is_damage). The copy is changed.
    pub async fn salvage(dir: &Path) -> Result<Self, RecoverError> {
        let salvaged = RaftNode::salvage(dir);
        salvaged.map_err(|source| RecoverError::Raft { dir: dir.to_owned(), source })?;
        Self::read(dir).await
    }

    /// Reads the folder of a stopped member.
    pub async fn read(dir: &Path) -> Result<Self, RecoverError> {
        let replica = Arc::new(Replica::default());
        let applier = Applier { replica: Arc::clone(&replica), level: FeatureLevel::OWN };
        let recovered = RaftNode::read_state(&Options::new(dir, ""), applier).await;
        let recovered =
            recovered.map_err(|source| RecoverError::Raft { dir: dir.to_owned(), source })?;
        let machine = replica.update(std::mem::take);
        if machine.state.global().is_none() {
            return Err(RecoverError::NotInitialised { dir: dir.to_owned() });
        }
        Ok(Self { recovered, machine })
    }

    pub fn cluster(&self) -> Uuid {
        Uuid::from_bytes(self.recovered.identity.cluster)
    }

    /// The ID of the member.
    pub fn node(&self) -> NodeId {
        NodeId(self.recovered.identity.node)
    }

    /// The peer that its daemon has registered.
    pub fn peer(&self) -> Option<&Peer> {
        // The founder of a cluster has never joined it, so only its address links it to its peer.
        let is_own = |peer: &&Peer| match peer.node {
            Some(node) => node == self.node(),
            None => Some(&*peer.address) == self.address(),
        };
        let peers = self.machine.state.peers().values();
        let (linked, unlinked): (Vec<_>, Vec<_>) =
            peers.filter(is_own).partition(|it| it.node.is_some());
        // A peer that was replaced may have had the same address.
        linked.first().or(unlinked.first().filter(|_| unlinked.len() == 1)).copied()
    }

    /// Its address in the group's membership, if it was still a member.
    pub fn address(&self) -> Option<&str> {
        let own = self.recovered.members.iter().find(|(node, _)| *node == self.node().0);
        own.map(|(_, address)| address.as_str())
    }

    /// The members of the lost group, with their addresses.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.recovered.members.iter().map(|(node, address)| (NodeId(*node), address.as_str()))
    }

    /// Index of the last entry of the log.
    pub fn last_entry(&self) -> u64 {
        self.recovered.last.index
    }

    /// How many entries at the end of the log are not known to be committed. The state includes
    /// them.
    pub fn unconfirmed(&self) -> u64 {
        self.recovered.unconfirmed
    }

    /// The state of the member.
    pub fn state(&self) -> &State {
        &self.machine.state
    }

    /// Writes the folder `dir`, which must be new, for the daemon `peer` at `address`. It is
    /// the only member of the group's next generation.
    pub async fn found(
        self,
        dir: &Path,
        address: &str,
        peer: PeerId,
    ) -> Result<Restored, RecoverError> {
        let cluster = self.cluster();
        let last = self.recovered.last;
        let origin = format!("the peer at {address}");
        let others = self.members().filter(|(node, _)| *node != self.node());
        let others = others.map(|(_, address)| address.to_owned()).collect();
        let (mut machine, node) = self.machine.into_new_group(now_ms(), (peer, address), &origin);
        machine.state.give_up_members(others);
        let generation = machine.state.generation();
        let group = *Uuid::new_v4().as_bytes();
        let identity = Identity { cluster: *cluster.as_bytes(), group, node: node.0 };
        let image = Image::of(&machine);
        let state = Box::new(move |to: &mut dyn Write| image.write(to));
        let created =
            RaftNode::create_from_state(&Options::new(dir, address), identity, last, state).await;
        created.map_err(|source| RecoverError::Raft { dir: dir.to_owned(), source })?;
        Ok(Restored { cluster, generation, node })
    }
}
