//! `torusctl peer drain`, `remove` and `replace`: peers leave the ring, or the cluster.
//!
//! Each command can be interrupted and repeated, because of the order of its steps: first the ring changes,
//! so that the other peers take over the blocks. When no blocks are left, `remove` deletes the registration.
//! Last it removes the peer from the Raft group, which gives its vote to another member.

use std::time::Duration;

use serde_json::json;
use torus_blockstore::PeerId;
use torus_client::address::Address;
use torus_client::advice::refused;
use torus_client::cluster::{Cluster, wait_for};
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::peers::last_copies::{self, only_on};
use torus_client::peers::probe::statuses;
use torus_client::peers::rings::{change, summary, too_small};
use torus_client::peers::space::shortage_warning;
use torus_client::records;
use torus_client::{Code, Failure};
use torus_metadata::{Command, Peer, Refusal, Ring};

use super::moving::{check, ids, remaining, settle_volumes, wait_until_empty};
use super::{add, names};
use crate::report::Report;

/// Time for the writers of volumes to end the windows that contain the peer.
const WINDOW_TIMEOUT: Duration = Duration::from_secs(20);

/// What may happen to the blocks of peers that leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Force {
    /// All copies are moved first.
    No,
    /// Copies on peers that are down are given up if there are others.
    LoseCopies,
    /// Blocks without other copies are given up too.
    LoseData,
}

impl Force {
    pub(super) fn of(force: bool, lose_data: bool) -> Self {
        match (force, lose_data) {
            (false, _) => Self::No,
            (true, false) => Self::LoseCopies,
            (true, true) => Self::LoseData,
        }
    }
}

pub(super) async fn drain(
    cluster: &Cluster,
    names: &[PeerName],
    wait: bool,
) -> Result<Report, Failure> {
    let metadata = Metadata::read(cluster).await?;
    let leaving = metadata.find_to_change(names)?;
    check(&metadata, &leaving, &[], &statuses(&metadata).await)?;
    let ring = cluster.change_ring(|ring| change(ring, &[], &ids(&leaving))).await?;
    if wait {
        wait_until_empty(cluster, &metadata, &leaving, ring.version).await?;
    }
    let uuids = uuids(&leaving);
    let peers = super::names(leaving);
    let text = match wait {
        true => format!(
            "Drained peer {peers}: no blocks are left there.\n{}\n\
             Next: 'torusctl peer add' to use it again, or 'torusctl peer remove' to remove it for good\n",
            summary(&ring)
        ),
        false => format!(
            "The blocks of peer {peers} are moving. Keep it running until 'torusctl peer list' shows \
             that it is empty.\n"
        ),
    };
    let ring = records::ring(&ring);
    Ok(Report::new(text, json!({ "drained": uuids, "is_empty": wait, "ring": ring })))
}

pub(super) async fn remove(
    cluster: &Cluster,
    names: &[PeerName],
    force: Force,
) -> Result<Report, Failure> {
    let metadata = Metadata::read(cluster).await?;
    let leaving = metadata.find_to_change(names)?;
    exchange(cluster, &metadata, leaving, &[], force).await
}

pub(super) async fn replace(
    cluster: &Cluster,
    old: &PeerName,
    new: &PeerName,
    force: Force,
) -> Result<Report, Failure> {
    let leaving = Metadata::read(cluster).await?.find_to_change(std::slice::from_ref(old))?;
    let (metadata, joining) = add::find(cluster, std::slice::from_ref(new)).await?;
    let is_old = |peer: &Peer| ids(&leaving).contains(&peer.id);
    // If the command is repeated, the new peer is in the ring already, and the old one no longer is.
    let old_is_in_ring = ids(&leaving).into_iter().any(|id| metadata.is_in_ring(id));
    let stores_blocks = |peer: &Peer| old_is_in_ring && metadata.is_in_ring(peer.id);
    if joining.iter().any(|peer| is_old(peer) || stores_blocks(peer)) {
        return Err(Failure::new(Code::WrongState, format!("peer {new} stores blocks already"))
            .with_hint(format!("name one that does not, or run 'torusctl peer remove {old}'")));
    }
    exchange(cluster, &metadata, leaving, &joining, force).await
}

/// Removes peers, and adds others to the ring in the same step.
async fn exchange(
    cluster: &Cluster,
    metadata: &Metadata,
    leaving: Vec<Daemon>,
    joining: &[Peer],
    force: Force,
) -> Result<Report, Failure> {
    let members = metadata.group.members.iter();
    let staying = members.filter(|member| leaving.iter().all(|it| it.id != Some(member.node.0)));
    let staying: Vec<Address> = staying.filter_map(|member| member.address.parse().ok()).collect();
    let is_last = !metadata.ring.members.is_empty() && remaining(metadata, &leaving, joining) == 0;
    if staying.is_empty() || is_last {
        return Err(Failure::new(Code::Unsafe, "no peer would be left to store blocks")
            .with_hint("add another one first"));
    }
    let statuses = statuses(metadata).await;
    // From here on, the peers that leave are not asked any more.
    let others = Cluster::new(&staying);
    let is_down = |id: &PeerId| matches!(statuses.get(id), Some(Err(_)));
    let down: Vec<PeerId> = ids(&leaving).into_iter().filter(is_down).collect();
    match force {
        Force::No => check(metadata, &leaving, joining, &statuses)?,
        Force::LoseCopies if !down.is_empty() => check_copies(&others, metadata, &down).await?,
        Force::LoseCopies | Force::LoseData => {}
    }
    let ring = others.change_ring(|ring| change(ring, joining, &ids(&leaving))).await?;
    let answers =
        |it: &&Daemon| it.peer().is_some_and(|id| matches!(statuses.get(&id), Some(Ok(_))));
    let up: Vec<Daemon> = leaving.iter().filter(answers).cloned().collect();
    wait_until_empty(&others, metadata, &up, ring.version).await?;
    let mut listed = Vec::new();
    for daemon in &leaving {
        let id = daemon.peer();
        let lost = id.filter(|id| force == Force::LoseData && down.contains(id));
        if lost.is_some() {
            // The group learns new commands only when all of its members answer.
            leave_group(&others, metadata, daemon).await?;
        }
        let is_forgotten = match (lost, id) {
            (Some(id), _) => give_up(&others, id).await?,
            (None, Some(id)) => forget(&others, id, &ring).await?,
            (None, None) => true,
        };
        if !is_forgotten {
            listed.push(daemon.clone());
        }
        if lost.is_none() {
            leave_group(&others, metadata, daemon).await?;
        }
    }
    let is_leaving = |address: &Address| {
        leaving.iter().any(|daemon| daemon.address.as_deref() == Some(address.as_str()))
    };
    let must_change_address = cluster.addresses.iter().all(is_leaving);
    let json = json!({
        "removed": uuids(&leaving),
        "still_listed": uuids(&listed),
        "ring": records::ring(&ring),
    });
    let mut text = format!("Removed peer {}.\n{}\n", names(leaving), summary(&ring));
    if !listed.is_empty() {
        text.push_str(&format!(
            "Peer {} stays in 'torusctl peer list' until all volumes that were open have been written \
             or closed; repeat the command then.\n",
            names(listed)
        ));
    }
    text.extend(too_small(&ring).map(|task| format!("To do: {task}\n")));
    if !up.is_empty() {
        text.push_str("To do: stop its daemon, and delete the data directory\n");
    }
    if must_change_address {
        text.push_str(&format!("To do: use another peer, as in torusctl -C {}\n", staying[0]));
    }
    Ok(Report::new(text, json).with_warning(shortage_warning(&others, &metadata.ring).await?))
}

/// Refuses to give up the last copy of anything.
async fn check_copies(
    cluster: &Cluster,
    metadata: &Metadata,
    down: &[PeerId],
) -> Result<(), Failure> {
    let found = only_on(cluster, metadata, down).await?;
    if found.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        Code::Unsafe,
        format!(
            "no peer that is up has a copy of some blocks of volume {}",
            last_copies::names(&found)
        ),
    )
    .with_hint("start a peer that has them, or add --lose-data to give them up"))
}

fn uuids(daemons: &[Daemon]) -> Vec<uuid::Uuid> {
    daemons.iter().filter_map(|daemon| daemon.uuid).collect()
}

/// Deletes the registration of a peer that the ring no longer contains. Returns `false` if the log of a
/// volume may still end on it.
async fn forget(cluster: &Cluster, peer: PeerId, ring: &Ring) -> Result<bool, Failure> {
    let forgotten = wait_for(WINDOW_TIMEOUT, async || {
        match cluster.attempt(Command::RemovePeer(peer)).await? {
            Ok(_) | Err(Refusal::NoSuchPeer) => Ok(Some(true)),
            // A volume that cannot be recovered without the peer keeps it in the list.
            Err(Refusal::PeerInWindow) => {
                let stays = too_small(ring).is_some()
                    || settle_volumes(cluster, ring.version).await.is_err();
                Ok(stays.then_some(false))
            }
            Err(refusal) => Err(refused(&refusal)),
        }
    });
    Ok(forgotten.await?.unwrap_or(false))
}

/// Deletes the registration of a peer that is lost for good. Then recoveries do not wait for it, even if the
/// log of a volume ends on it. Returns `false` if some daemons are too old for this.
async fn give_up(cluster: &Cluster, peer: PeerId) -> Result<bool, Failure> {
    // The writers of open volumes leave it first, and lose nothing.
    let left = wait_for(WINDOW_TIMEOUT, async || {
        match cluster.attempt(Command::RemovePeer(peer)).await? {
            Ok(_) | Err(Refusal::NoSuchPeer) => Ok(Some(())),
            Err(Refusal::PeerInWindow) => Ok(None),
            Err(refusal) => Err(refused(&refusal)),
        }
    });
    if left.await?.is_some() {
        return Ok(true);
    }
    let given_up = wait_for(WINDOW_TIMEOUT, async || {
        match cluster.attempt(Command::GiveUpPeer(peer)).await? {
            Ok(_) | Err(Refusal::NoSuchPeer) => Ok(Some(())),
            // The dead member may just have left the group.
            Err(Refusal::Level { .. }) => Ok(None),
            Err(refusal) => Err(refused(&refusal)),
        }
    });
    Ok(given_up.await?.is_some())
}

async fn leave_group(
    cluster: &Cluster,
    metadata: &Metadata,
    daemon: &Daemon,
) -> Result<(), Failure> {
    let mut members = metadata.group.members.iter();
    if let Some(member) = members.find(|member| Some(member.node.0) == daemon.id) {
        cluster.administer(cluster.admin.remove_member(member.node)).await?;
    }
    Ok(())
}
