//! Peers leave the ring, or the cluster.
//!
//! Each operation can be interrupted and repeated, because of the order of its steps: first the ring changes,
//! so that the other peers take over the blocks. When no blocks are left, `remove` deletes the registration.
//! Last it removes the peer from the Raft group, which gives its vote to another member.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use torus_blockstore::{DiskClass, PeerId};
pub use torus_metadata::Force;
use torus_metadata::{Command, Effect, NodeId, Peer, Presence, Refusal, Ring, Site};
use uuid::Uuid;

use super::add;
use super::moving::{added_again, settle_volumes, wait_until_empty};
use crate::address::Address;
use crate::admission::admit;
use crate::advice::refused;
use crate::census::Inquiry;
use crate::cluster::{Cluster, wait_for};
use crate::metadata::{Daemon, Metadata, ids};
use crate::observer::Observer;
use crate::peer_name::PeerName;
use crate::peers::probe::statuses;
use crate::peers::rings::{change, too_small};
use crate::peers::space::shortage_warning;
use crate::{Code, Failure};

/// Time for the writers of volumes to end the windows that contain the peer.
const WINDOW_TIMEOUT: Duration = Duration::from_secs(20);

/// The result of [`drain`].
#[derive(Debug)]
pub struct Drained {
    pub peers: Vec<Daemon>,
    pub ring: Ring,
}

/// The result of [`remove`] and [`replace`].
#[derive(Debug)]
pub struct Removed {
    pub peers: Vec<Daemon>,
    /// Those that stay registered, because the log of a volume may end on them.
    pub still_listed: Vec<Daemon>,
    /// Whether the daemon of one of them is still running.
    pub is_running: bool,
    pub ring: Ring,
    /// An address that works, if all by which the cluster was reached have left it.
    pub other_address: Option<Address>,
    /// What to do if the remaining hosts are too small for the volumes.
    pub shortage: Option<String>,
}

/// Takes peers out of the ring, so that their blocks move to others. With `wait`, returns when they are empty.
pub async fn drain(
    cluster: &Cluster,
    names: &[PeerName],
    wait: bool,
    observer: &dyn Observer,
) -> Result<Drained, Failure> {
    let metadata = Metadata::read(cluster).await?;
    let leaving = metadata.find_to_change(names)?;
    admit(cluster, Effect { leaving: Vec::new(), ..effect(&metadata, &leaving, &[]) }, Force::No)
        .await?;
    if wait {
        // From here on, Ctrl-C must say that the blocks keep moving.
        observer.stop()?;
    }
    let ring = cluster.change_ring(|ring| change(ring, &[], &ids(&leaving))).await?;
    if wait {
        wait_until_empty(cluster, &metadata, &leaving, ring.version, observer).await?;
    }
    Ok(Drained { peers: leaving, ring })
}

/// Waits until peers that were drained are empty. It changes nothing.
pub async fn await_drain(
    cluster: &Cluster,
    names: &[PeerName],
    observer: &dyn Observer,
) -> Result<(), Failure> {
    let metadata = Metadata::read(cluster).await?;
    let leaving = metadata.find_all(names)?;
    if ids(&leaving).into_iter().any(|id| metadata.is_in_ring(id)) {
        return Err(added_again());
    }
    wait_until_empty(cluster, &metadata, &leaving, metadata.ring.version, observer).await
}

/// Moves the blocks of peers to others, and removes the peers from the cluster.
pub async fn remove(
    cluster: &Cluster,
    names: &[PeerName],
    force: Force,
    observer: &dyn Observer,
) -> Result<Removed, Failure> {
    let metadata = Metadata::read(cluster).await?;
    let leaving = metadata.find_to_change(names)?;
    let departure = Departure::begin(cluster, &metadata, &leaving, &[], force, observer).await?;
    departure.complete(cluster, observer).await
}

/// Like [`remove`], but `new` takes the place of `old` in the same step.
pub async fn replace(
    cluster: &Cluster,
    old: &PeerName,
    new: &PeerName,
    force: Force,
    observer: &dyn Observer,
) -> Result<Removed, Failure> {
    let (metadata, leaving, joining) = find_replacement(cluster, old, new).await?;
    let departure = Departure::begin(cluster, &metadata, &leaving, &joining, force, observer);
    departure.await?.complete(cluster, observer).await
}

/// A peer that is yet to be started, on the host of the peer that it replaces.
#[derive(Clone, Debug)]
pub struct Successor {
    pub address: Address,
    /// Bytes for blocks.
    pub size: u64,
    /// `None`: that of the old peer.
    pub class: Option<DiskClass>,
}

/// Fails if [`remove`] would be refused now. It changes nothing.
pub async fn check_removal(
    cluster: &Cluster,
    names: &[PeerName],
    force: Force,
) -> Result<(), Failure> {
    let metadata = Metadata::read(cluster).await?;
    let leaving = metadata.find_to_change(names)?;
    admit(cluster, effect(&metadata, &leaving, &[]), force).await.map(drop)
}

/// Fails if [`replace`] would be refused once the successor runs. It changes nothing.
pub async fn check_replacement(
    cluster: &Cluster,
    old: &PeerName,
    new: &Successor,
    force: Force,
) -> Result<(), Failure> {
    let metadata = Metadata::read(cluster).await?;
    let leaving = metadata.find_to_change(std::slice::from_ref(old))?;
    let registered = metadata.peers.iter().find(|peer| ids(&leaving).contains(&peer.id));
    let old = registered.cloned().ok_or_else(|| refused(&Refusal::NoSuchPeer))?;
    let size_blocks = new.size / u64::from(metadata.global.block_size);
    let peer = Peer {
        id: PeerId::random(),
        address: new.address.to_string(),
        size_blocks,
        node: None,
        site: old.site.map(|site| Site { class: new.class.clone().or(site.class), ..site }),
        went_back: None,
        store: None,
        ..old
    };
    let effect = effect(&metadata, &leaving, std::slice::from_ref(&peer));
    admit(cluster, Effect { successor: Some(peer), ..effect }, force).await.map(drop)
}

/// Removes members from the Raft group. Their peers keep their blocks.
pub async fn remove_members(cluster: &Cluster, members: &[NodeId]) -> Result<(), Failure> {
    admit(cluster, Effect { leaving: members.to_vec(), ..Effect::default() }, Force::No).await?;
    for member in members {
        cluster.administer(cluster.admin.remove_member(*member)).await?;
    }
    Ok(())
}

/// What all steps of a removal do together. It always has a ring, which says that running peers are emptied first.
fn effect(metadata: &Metadata, leaving: &[Daemon], joining: &[Peer]) -> Effect {
    let forgotten = ids(leaving);
    let ring = change(&metadata.ring, joining, &forgotten).unwrap_or_else(|| metadata.ring.clone());
    let leaving = leaving.iter().filter_map(|daemon| daemon.id).map(NodeId).collect();
    Effect { ring: Some(ring), forgotten, leaving, ..Effect::default() }
}

/// The daemon that leaves and the peer that takes its place.
async fn find_replacement(
    cluster: &Cluster,
    old: &PeerName,
    new: &PeerName,
) -> Result<(Metadata, Vec<Daemon>, Vec<Peer>), Failure> {
    let leaving = Metadata::read(cluster).await?.find_to_change(std::slice::from_ref(old))?;
    let (metadata, joining) = add::find(cluster, std::slice::from_ref(new)).await?;
    let is_old = |peer: &Peer| ids(&leaving).contains(&peer.id);
    // If the command is repeated, the new peer is in the ring already, and the old one no longer is.
    let old_is_in_ring = ids(&leaving).into_iter().any(|id| metadata.is_in_ring(id));
    let stores_blocks = |peer: &Peer| old_is_in_ring && metadata.is_in_ring(peer.id);
    if joining.iter().any(|peer| is_old(peer) || stores_blocks(peer)) {
        return Err(Failure::new(Code::WrongState, format!("disk {new} stores blocks already"))
            .with_hint(format!("name a new one, or remove {old} without a replacement")));
    }
    Ok((metadata, leaving, joining))
}

/// Peers that have left the ring, and are yet to leave the cluster. All decisions were made then, so a later attempt to
/// complete it gives up nothing more. Jobs of the API keep its JSON.
#[derive(Debug, Serialize, Deserialize)]
pub struct Departure {
    /// Their handles.
    pub peers: Vec<String>,
    /// Those that were up, and must be emptied.
    up: Vec<Uuid>,
    /// Those that were down, and whose last copies are given up.
    lost: Vec<Uuid>,
    /// The leader has found nothing that only those have. So the user was shown no loss, and none is allowed.
    #[serde(default)]
    is_lossless: bool,
    #[serde(skip)]
    former_ring: Option<Ring>,
}

impl Departure {
    /// The first step of [`remove`].
    pub async fn of_removal(
        cluster: &Cluster,
        names: &[PeerName],
        force: Force,
    ) -> Result<Self, Failure> {
        let metadata = Metadata::read(cluster).await?;
        Self::begin(cluster, &metadata, &metadata.find_to_change(names)?, &[], force, &()).await
    }

    /// The first step of [`replace`].
    pub async fn of_replacement(
        cluster: &Cluster,
        old: &PeerName,
        new: &PeerName,
        force: Force,
    ) -> Result<Self, Failure> {
        let (metadata, leaving, joining) = find_replacement(cluster, old, new).await?;
        Self::begin(cluster, &metadata, &leaving, &joining, force, &()).await
    }

    /// Takes peers out of the ring, and adds others in the same step.
    async fn begin(
        cluster: &Cluster,
        metadata: &Metadata,
        leaving: &[Daemon],
        joining: &[Peer],
        force: Force,
        observer: &dyn Observer,
    ) -> Result<Self, Failure> {
        let overruled = admit(cluster, effect(metadata, leaving, joining), force).await?;
        let loss = overruled.iter().find(|objection| objection.holds(Force::LoseCopies));
        if let Some(loss) = loss {
            observer.confirm_loss(&format!("This gives up data: {}.", loss.reason))?;
        }
        let statuses = statuses(metadata).await;
        let storing = ids(leaving).into_iter().filter(|id| statuses.contains_key(id));
        // Without force, the leader has reached all of them.
        let (up, down): (Vec<_>, Vec<_>) =
            storing.partition(|id| force == Force::No || statuses[id].is_ok());
        // From here on, the peers that leave are not asked any more.
        let others = cluster.at(&staying(metadata, leaving));
        let shown = force.min(Force::of(true, loss.is_some()));
        others.change_ring_with(shown, |ring| change(ring, joining, &ids(leaving))).await?;
        Ok(Self {
            peers: leaving.iter().map(Daemon::handle).collect(),
            up: up.iter().map(|id| id.0).collect(),
            lost: down.iter().filter(|_| force == Force::LoseData).map(|id| id.0).collect(),
            is_lossless: loss.is_none(),
            former_ring: Some(metadata.ring.clone()),
        })
    }

    /// Waits until the peers are empty, and removes them. It never changes the ring, and can be repeated.
    pub async fn complete(
        &self,
        cluster: &Cluster,
        observer: &dyn Observer,
    ) -> Result<Removed, Failure> {
        let metadata = Metadata::read(cluster).await?;
        // An earlier attempt may have removed some.
        let known = self.peers.iter().filter_map(|it| metadata.find(&it.parse().ok()?).ok());
        let (leaving, ring): (Vec<_>, _) = (known.collect(), &metadata.ring);
        if ids(&leaving).into_iter().any(|id| metadata.is_in_ring(id)) {
            return Err(added_again());
        }
        let staying = staying(&metadata, &leaving);
        let others = cluster.at(&staying);
        let was_up = |it: &&Daemon| it.peer().is_some_and(|id| self.up.contains(&id.0));
        let up: Vec<Daemon> = leaving.iter().filter(was_up).cloned().collect();
        wait_until_empty(&others, &metadata, &up, ring.version, observer).await?;
        let mut listed = Vec::new();
        for daemon in &leaving {
            let id = daemon.peer();
            let lost = id.filter(|id| self.lost.contains(&id.0));
            if lost.is_some() {
                // The group learns new commands only when all of its members answer.
                leave_group(&others, &metadata, daemon).await?;
            }
            let is_forgotten = match (lost, id) {
                (Some(id), _) => give_up(&others, id, Force::of(true, !self.is_lossless)).await?,
                (None, Some(id)) => {
                    forget(&others, id, Force::of(!was_up(&daemon), false), ring).await?
                }
                (None, None) => true,
            };
            if !is_forgotten {
                listed.push(daemon.clone());
            }
            if lost.is_none() {
                leave_group(&others, &metadata, daemon).await?;
            }
        }
        if !self.lost.is_empty() {
            record_cut_logs(&others).await.unwrap_or_else(|failure| observer.warn(&failure.line()));
        }
        let is_leaving = |address: &Address| {
            leaving.iter().any(|daemon| daemon.address.as_deref() == Some(address.as_str()))
        };
        let must_change_address = cluster.addresses.iter().all(is_leaving);
        Ok(Removed {
            peers: leaving,
            still_listed: listed,
            is_running: !up.is_empty(),
            ring: ring.clone(),
            other_address: staying.into_iter().next().filter(|_| must_change_address),
            shortage: shortage_warning(&others, self.former_ring.as_ref().unwrap_or(ring)).await?,
        })
    }
}

/// The addresses of the other members.
fn staying(metadata: &Metadata, leaving: &[Daemon]) -> Vec<Address> {
    let members = metadata.group.members.iter();
    let staying = members.filter(|member| leaving.iter().all(|it| it.id != Some(member.node.0)));
    staying.filter_map(|member| member.address.parse().ok()).collect()
}

/// Once such a volume is recovered, nothing shows any more that its log went on.
async fn record_cut_logs(cluster: &Cluster) -> Result<(), Failure> {
    let inquiry = Inquiry::begin(cluster).await?;
    for family in inquiry.families().filter(|it| !it.volume().windows.is_empty()) {
        inquiry.examine(cluster, family.volume().id).await?;
    }
    Ok(())
}

/// Deletes the registration of a peer that the ring no longer contains. Returns `false` if the log of a
/// volume may still end on it.
async fn forget(
    cluster: &Cluster,
    peer: PeerId,
    force: Force,
    ring: &Ring,
) -> Result<bool, Failure> {
    let forgotten = wait_for(WINDOW_TIMEOUT, async || {
        match cluster.attempt_with(Command::RemovePeer(peer), force).await? {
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
async fn give_up(cluster: &Cluster, peer: PeerId, force: Force) -> Result<bool, Failure> {
    // The metadata remembers a removed peer, and offers its return, only if its session has ended.
    let is_missed = wait_for(WINDOW_TIMEOUT, async || {
        let presence = Metadata::without_volumes(cluster).await?.presence(peer);
        Ok((!matches!(presence, Presence::Present(_))).then_some(()))
    });
    is_missed.await?;
    // The writers of open volumes leave it first, and lose nothing.
    let left = wait_for(WINDOW_TIMEOUT, async || {
        match cluster.attempt_with(Command::RemovePeer(peer), force).await? {
            Ok(_) | Err(Refusal::NoSuchPeer) => Ok(Some(())),
            Err(Refusal::PeerInWindow) => Ok(None),
            Err(refusal) => Err(refused(&refusal)),
        }
    });
    if left.await?.is_some() {
        return Ok(true);
    }
    let given_up = wait_for(WINDOW_TIMEOUT, async || {
        match cluster.attempt_with(Command::GiveUpPeer(peer), force).await? {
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
