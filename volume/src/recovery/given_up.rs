//! Peers that the operator has given up, and what a recovery does without them.
//!
//! A recovery waits for peers that it needs, however long they are away. The metadata keeps every peer
//! of a ring that a window names, so that it can be found. Only `torusctl peer remove --force --lose-data`
//! removes one all the same. Then
//!
//! - a block whose peers were all given up needs no fence: the former writer reaches none of them either,
//! - its copy may be on any other peer, as complete blocks are copied to returned peers,
//! - if all peers say several times that they have no copy, it is lost, and the log ends before it. So the
//!   volume has the state of an earlier moment, and not a mixture.
//!
//! The last rule also holds if a peer has gone back in time, as it may have had the only copy.

use std::collections::BTreeSet;

use torus_blockstore::PeerId;
use torus_metadata_core::{Queries, RingVersion, Volume};

use crate::cluster::Cluster;

/// How often all peers must say that they lack a block, as it may be moving between two of them.
pub(super) const ROUNDS: u32 = 5;

/// The peers according to the metadata.
#[derive(Debug, Default)]
pub(super) struct Registered {
    /// The peers that store blocks.
    pub(super) storing: BTreeSet<PeerId>,
    /// The peers that a window of the volume may name, and that are no longer registered.
    pub(super) given_up: BTreeSet<PeerId>,
    /// Whether any peer may have forgotten a part of the volume's log.
    pub(super) has_forgetful: bool,
}

impl Registered {
    /// Whether all these peers of a block were given up.
    pub(super) fn has_given_up(&self, peers: &[PeerId]) -> bool {
        !peers.is_empty() && peers.iter().all(|peer| self.given_up.contains(peer))
    }

    /// Asks the metadata, because the view of this process may lack a peer that has joined just now. While
    /// there is no answer, no peer counts as given up.
    pub(super) async fn query(cluster: &Cluster, volume: &Volume) -> Self {
        let members = async |version| {
            let ring = cluster.view.service().ring(version).await.ok()??;
            Some(ring.members.iter().map(|member| member.peer).collect::<BTreeSet<PeerId>>())
        };
        let windows = &volume.windows;
        let rings: BTreeSet<RingVersion> = windows.iter().map(|window| window.ring).collect();
        let mut named = BTreeSet::new();
        for ring in rings {
            let Some(mut members) = members(Some(ring)).await else { return Self::default() };
            named.append(&mut members);
        }
        // Read after the rings: every member of a ring was registered before the ring was made.
        let Ok(peers) = cluster.view.service().peers().await else {
            return Self::default();
        };
        // A member of the current ring cannot be given up.
        let Some(mut kept) = members(None).await else { return Self::default() };
        kept.extend(peers.iter().map(|peer| peer.id));
        let storing = peers.iter().filter(|peer| peer.stores_blocks()).map(|peer| peer.id);
        let has_forgetful = peers.iter().any(|peer| peer.is_behind_with(volume));
        Self { storing: storing.collect(), given_up: &named - &kept, has_forgetful }
    }
}
