//! Peers leave the ring, or the cluster.
//!
//! Each operation can be interrupted and repeated, because of the order of its steps: first the ring changes,
//! so that the other peers take over the blocks. When no blocks are left, `remove` deletes the registration.
//! Last it removes the peer from the Raft group, which gives its vote to another member.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use torus_blockstore::{DiskClass, PeerId};
use torus_distributor::Status;
use torus_metadata::{Command, GroupMember, NodeId, Peer, Refusal, Ring, Site};
use uuid::Uuid;

use super::add;
use super::moving::{added_again, check, ids, remaining, settle_volumes, wait_until_empty};
use crate::address::Address;
use crate::advice::refused;
use crate::census::Inquiry;
use crate::cluster::{Cluster, wait_for};
use crate::metadata::{Daemon, Metadata};
use crate::observer::Observer;
use crate::peer_name::PeerName;
use crate::peers::last_copies::{self, only_on};
use crate::peers::probe::{Statuses, statuses};
use crate::peers::rings::{change, too_small};
use crate::peers::space::shortage_warning;
use crate::{Code, Failure};

/// Time for the writers of volumes to end the windows that contain the peer.
const WINDOW_TIMEOUT: Duration = Duration::from_secs(20);

/// What may happen to the blocks of peers that leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Force {
    /// All copies are moved first.
    No,
    /// Copies on peers that are down are given up if there are others.
    LoseCopies,
    /// Blocks without other copies are given up too.
    LoseData,
}

impl Force {
    pub fn of(force: bool, lose_data: bool) -> Self {
        match (force, lose_data) {
            (false, _) => Self::No,
            (true, false) => Self::LoseCopies,
            (true, true) => Self::LoseData,
        }
    }
}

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
    check(&metadata, &leaving, &[], &statuses(&metadata).await)?;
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
    Departure::of_removal(cluster, names, force).await?.complete(cluster, observer).await
}

/// Like [`remove`], but `new` takes the place of `old` in the same step.
pub async fn replace(
    cluster: &Cluster,
    old: &PeerName,
    new: &PeerName,
    force: Force,
    observer: &dyn Observer,
) -> Result<Removed, Failure> {
    Departure::of_replacement(cluster, old, new, force).await?.complete(cluster, observer).await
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
    check_departure(cluster, &metadata, &leaving, &[], &statuses(&metadata).await, force).await
}

/// Fails if [`replace`] would be refused once the successor runs. It changes nothing.
pub async fn check_replacement(
    cluster: &Cluster,
    old: &PeerName,
    new: &Successor,
    force: Force,
) -> Result<(), Failure> {
    let mut metadata = Metadata::read(cluster).await?;
    let leaving = metadata.find_to_change(std::slice::from_ref(old))?;
    let mut statuses = statuses(&metadata).await;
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
    statuses.insert(peer.id, Ok(Status { capacity_blocks: size_blocks, ..Status::default() }));
    metadata.peers.push(peer.clone());
    // Its daemon also joins the Raft group, under an ID that no other member has.
    let (node, address) = (NodeId(u64::MAX), peer.address.clone());
    let member = metadata.group.members.first().cloned();
    metadata.group.members.extend(member.map(|member| GroupMember { node, address, ..member }));
    check_departure(cluster, &metadata, &leaving, &[peer], &statuses, force).await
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
        Self::begin(cluster, &metadata, &metadata.find_to_change(names)?, &[], force).await
    }

    /// The first step of [`replace`].
    pub async fn of_replacement(
        cluster: &Cluster,
        old: &PeerName,
        new: &PeerName,
        force: Force,
    ) -> Result<Self, Failure> {
        let leaving = Metadata::read(cluster).await?.find_to_change(std::slice::from_ref(old))?;
        let (metadata, joining) = add::find(cluster, std::slice::from_ref(new)).await?;
        let is_old = |peer: &Peer| ids(&leaving).contains(&peer.id);
        // If the command is repeated, the new peer is in the ring already, and the old one no longer is.
        let old_is_in_ring = ids(&leaving).into_iter().any(|id| metadata.is_in_ring(id));
        let stores_blocks = |peer: &Peer| old_is_in_ring && metadata.is_in_ring(peer.id);
        if joining.iter().any(|peer| is_old(peer) || stores_blocks(peer)) {
            return Err(Failure::new(
                Code::WrongState,
                format!("peer {new} stores blocks already"),
            )
            .with_hint(format!("name a new one, or remove {old} without a replacement")));
        }
        Self::begin(cluster, &metadata, &leaving, &joining, force).await
    }

    /// Takes peers out of the ring, and adds others in the same step.
    async fn begin(
        cluster: &Cluster,
        metadata: &Metadata,
        leaving: &[Daemon],
        joining: &[Peer],
        force: Force,
    ) -> Result<Self, Failure> {
        let statuses = statuses(metadata).await;
        check_departure(cluster, metadata, leaving, joining, &statuses, force).await?;
        let (up, down) = up_and_down(leaving, &statuses);
        // From here on, the peers that leave are not asked any more.
        let others = cluster.at(&staying(metadata, leaving));
        others.change_ring(|ring| change(ring, joining, &ids(leaving))).await?;
        Ok(Self {
            peers: leaving.iter().map(Daemon::handle).collect(),
            up: up.iter().map(|id| id.0).collect(),
            lost: down.iter().filter(|_| force == Force::LoseData).map(|id| id.0).collect(),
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
                (Some(id), _) => give_up(&others, id).await?,
                (None, Some(id)) => forget(&others, id, ring).await?,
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

/// Refuses a change of the ring that would lose more than `force` allows.
async fn check_departure(
    cluster: &Cluster,
    metadata: &Metadata,
    leaving: &[Daemon],
    joining: &[Peer],
    statuses: &Statuses,
    force: Force,
) -> Result<(), Failure> {
    let staying = staying(metadata, leaving);
    let is_last = !metadata.ring.members.is_empty() && remaining(metadata, leaving, joining) == 0;
    if staying.is_empty() || is_last {
        return Err(Failure::new(Code::Unsafe, "no peer would be left to store blocks")
            .with_hint("add another one first"));
    }
    let (_, down) = up_and_down(leaving, statuses);
    match force {
        Force::No => check(metadata, leaving, joining, statuses)?,
        Force::LoseCopies if !down.is_empty() => {
            check_copies(&cluster.at(&staying), metadata, &down).await?;
        }
        Force::LoseCopies | Force::LoseData => {}
    }
    // Even with force, a running peer is emptied first. It never would be of a copy that has no other place.
    match change(&metadata.ring, joining, &ids(leaving)) {
        Some(after) => super::moving::check_homes(metadata, &after, statuses),
        None => Ok(()),
    }
}

fn up_and_down(leaving: &[Daemon], statuses: &Statuses) -> (Vec<PeerId>, Vec<PeerId>) {
    let asked = ids(leaving).into_iter().filter(|id| statuses.contains_key(id));
    asked.partition(|id| statuses[id].is_ok())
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
        inquiry.examine(family.volume().id).await?;
    }
    Ok(())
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
    let lack = match metadata.codings().is_empty() {
        true => "no peer that is up has an intact copy",
        false => "the peers that are up have neither an intact copy nor enough intact pieces",
    };
    Err(Failure::new(
        Code::Unsafe,
        format!("{lack} of some blocks of volume {}", last_copies::names(&found)),
    )
    .with_hint(
        "start a peer that has them, run 'torusctl volume purge' for a volume in the trash, or \
         add --lose-data to give them up",
    ))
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
