//! Changes the number of copies and the weights of the ring, and estimates what a change would move.

use std::collections::BTreeMap;

use torus_blockstore::PeerId;
use torus_metadata::{Command, Effect, Force, Peer, Ring};

use super::probe::statuses;
use super::rings::{self, change, with_replication, with_weights};
use super::shares::{Estimate, estimate};
use super::space::shortage_warning;
use crate::admission::{admit, objections};
use crate::cluster::Cluster;
use crate::metadata::{Daemon, Metadata, ids};
use crate::peer_name::PeerName;
use crate::records::peers::Share;
use crate::size::Bytes;
use crate::{Code, Failure, checks};

/// A change of the ring, and its effect.
#[derive(Debug)]
pub struct Plan {
    /// From before the change.
    pub metadata: Metadata,
    pub after: Ring,
    pub estimate: Estimate,
    pub is_applied: bool,
    pub warning: Option<String>,
}

impl Plan {
    pub fn shares(&self) -> Vec<Share> {
        let share = |(peer, [now, then]): (&PeerId, &[u64; 2])| Share {
            uuid: peer.0,
            permille_now: *now,
            permille_then: *then,
        };
        self.estimate.shares.iter().map(share).collect()
    }
}

/// Returns the new ring, and a warning if the hosts are too small for the volumes.
pub async fn set_replication(
    cluster: &Cluster,
    copies: u32,
) -> Result<(Ring, Option<String>), Failure> {
    checks::replication(copies)?;
    let metadata = Metadata::read(cluster).await?;
    match with_replication(&metadata.ring, copies) {
        ring @ Some(_) => {
            _ = admit(cluster, Effect { ring, ..Effect::default() }, Force::No).await?
        }
        // The operator confirms the number that an emergency has left.
        None if metadata.sacrifices.copies.is_some() => {
            cluster.execute(Command::KeepCopies).await?;
        }
        None => {}
    }
    let ring = cluster.change_ring(|ring| with_replication(ring, copies)).await?;
    Ok((ring, shortage_warning(cluster, &metadata.ring).await?))
}

/// Returns the metadata with the new ring.
pub async fn set_weights(
    cluster: &Cluster,
    weights: &[(PeerName, Bytes)],
) -> Result<Metadata, Failure> {
    let mut metadata = Metadata::read(cluster).await?;
    let weights = in_blocks(&metadata, &metadata.ring, weights)?;
    if let Some(peer) = metadata.peers.iter().find(|it| weights.get(&it.id) > Some(&it.size_blocks))
    {
        let size = Bytes(peer.size_blocks * u64::from(metadata.global.block_size));
        let peer = Daemon::from(peer);
        return Err(Failure::new(Code::WrongState, format!("disk {peer} has only {size}"))
            .with_hint("restart it with a larger size"));
    }
    metadata.ring = cluster.change_ring(|ring| with_weights(ring, &weights)).await?;
    Ok(metadata)
}

/// Changes nothing.
pub async fn plan(
    cluster: &Cluster,
    add: &[PeerName],
    remove: &[PeerName],
    weights: &[(PeerName, Bytes)],
) -> Result<Plan, Failure> {
    let metadata = Metadata::read(cluster).await?;
    let peers = |names: &[PeerName]| -> Result<Vec<Peer>, Failure> {
        let found = metadata.find_all(names)?;
        let peers = metadata.peers.iter().filter(|peer| found.contains(&Daemon::from(*peer)));
        Ok(peers.cloned().collect())
    };
    let (joining, leaving) = (peers(add)?, peers(remove)?);
    let leaving: Vec<Daemon> = leaving.iter().map(Daemon::from).collect();
    let before = &metadata.ring;
    let mut after = change(before, &joining, &ids(&leaving)).unwrap_or_else(|| before.clone());
    after = with_weights(&after, &in_blocks(&metadata, &after, weights)?).unwrap_or(after);
    if after != *before {
        after = cluster.weigh(&after).await?;
    }
    let statuses = statuses(&metadata).await;
    let objections = match leaving.is_empty() {
        true => Vec::new(),
        false => {
            let effect =
                Effect { ring: Some(after.clone()), forgotten: ids(&leaving), ..Effect::default() };
            objections(cluster, effect, None).await?
        }
    };
    let warning =
        objections.first().map(|it| format!("this change would be refused, because {it}"));
    let estimate = estimate(&metadata, &after, &statuses);
    Ok(Plan { metadata, after, estimate, is_applied: false, warning })
}

/// Corrects the weights, so that unequal hosts fill evenly.
pub async fn balance(cluster: &Cluster, is_dry_run: bool) -> Result<Plan, Failure> {
    let metadata = Metadata::read(cluster).await?;
    let statuses = statuses(&metadata).await;
    let after = rings::balance(cluster, &metadata, &statuses, is_dry_run).await?;
    let note = "weights only follow the sizes, until you run 'torusctl cluster set balance on'";
    Ok(Plan {
        estimate: estimate(&metadata, &after, &statuses),
        is_applied: after.version != metadata.ring.version,
        warning: (!metadata.healing.balances()).then(|| note.to_owned()),
        metadata,
        after,
    })
}

/// The weights of members of a ring, in blocks.
fn in_blocks(
    metadata: &Metadata,
    ring: &Ring,
    weights: &[(PeerName, Bytes)],
) -> Result<BTreeMap<PeerId, u64>, Failure> {
    let mut blocks = BTreeMap::new();
    for (peer, size) in weights {
        let named = metadata.find_to_change(std::slice::from_ref(peer))?;
        let members = ring.members.iter().map(|member| member.peer);
        let members: Vec<_> =
            members.filter(|id| named.iter().any(|it| it.peer() == Some(*id))).collect();
        if members.is_empty() {
            return Err(Failure::new(Code::WrongState, format!("disk {peer} stores no blocks")));
        }
        blocks.extend(
            members.into_iter().map(|id| (id, size.0 / u64::from(metadata.global.block_size))),
        );
    }
    Ok(blocks)
}
