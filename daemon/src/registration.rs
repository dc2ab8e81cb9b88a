//! Registers the daemon as a peer, and keeps its place in the ring up to date.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use torus_base::poll;
use torus_blockstore::{DiskClass, PeerId};
use torus_client::Failure;
use torus_client::weights::weigh;
use torus_metadata::{
    AdminClient, Command, Error as MetadataError, MetadataService, Peer, Queries, Refusal, Ring,
    RingMember, RingVersion, Site,
};
use uuid::Uuid;

use crate::place::PlaceError;
use crate::site;

/// Interval between attempts while the metadata service does not answer.
pub(crate) const RETRY: Duration = Duration::from_millis(200);

/// How the daemon registers as a peer.
pub(crate) struct PeerOptions {
    pub(crate) address: String,
    pub(crate) moved_from: Option<String>,
    pub(crate) zone: String,
    /// Whether to join the ring.
    pub(crate) auto_join: bool,
    /// For an error message.
    pub(crate) data_dir: PathBuf,
    /// `None` for a store in memory.
    pub(crate) site: Option<Site>,
    /// The class that the operator has set.
    pub(crate) class: Option<DiskClass>,
}

impl PeerOptions {
    pub(crate) async fn register(
        &self,
        metadata: &Arc<dyn MetadataService>,
        cluster: Uuid,
        id: PeerId,
        size_blocks: u64,
    ) -> Result<Peer, Failure> {
        let (address, zone) = (self.address.clone(), self.zone.clone());
        let registration = Peer::new(id, address, zone, size_blocks);
        let peers = answered(async || metadata.peers().await).await?;
        let former = peers.iter().find(|peer| peer.id == id);
        let known = former.and_then(|former| former.site.as_ref());
        // A class stays, so that no data moves because a new kernel or hypervisor describes the disk differently.
        let class = self.class.as_ref().or(former.and_then(Peer::class)).cloned();
        let site = self.site.clone().map(|site| Site { class: class.or(site.class), ..site });
        if let Some(former) = former
            && (&former.address, &former.zone, former.size_blocks)
                != (&self.address, &self.zone, size_blocks)
        {
            self.check_unique(cluster, former, &peers).await?;
            // By its machine, the metadata tells a disk that was moved from a host that has a new address.
            if let Some((site, known)) =
                site.as_ref().zip(known).filter(|(it, known)| it.machine != known.machine)
            {
                let site = Site { machine: site.machine.clone(), ..known.clone() };
                let describe = Command::DescribePeer { peer: id, site };
                answered(async || metadata.execute(describe.clone()).await).await?;
            }
            // The ring comes first: after a crash in between, the old registration leads here again.
            let change = |ring: &mut Ring| follow(ring, former, &registration);
            change_ring(
                metadata,
                change,
                "the ring has the new size, address or zone of this peer",
            )
            .await?;
        }
        let register = Command::RegisterPeer(registration.clone());
        answered(async || metadata.execute(register.clone()).await).await?;
        if let Some(site) = site.filter(|site| Some(site) != known) {
            tokio::spawn(site::record(Arc::clone(metadata), id, site));
        }
        Ok(registration)
    }

    /// Fails if a daemon with the same identity runs at the former address. Registering would replace it.
    async fn check_unique(
        &self,
        cluster: Uuid,
        former: &Peer,
        peers: &[Peer],
    ) -> Result<(), PlaceError> {
        let address = &former.address;
        // After a move from an address to its name, this daemon answers at both.
        if *address == self.address || Some(address) == self.moved_from.as_ref() {
            return Ok(());
        }
        let is_another = |node| peers.iter().any(|it| it.id != former.id && it.node == Some(node));
        match AdminClient::own_status(address).await {
            Ok(status) if status.cluster == cluster && !is_another(status.node) => {
                Err(PlaceError::Copy { address: address.clone(), dir: self.data_dir.clone() })
            }
            _ => Ok(()),
        }
    }
}

/// Calls the metadata service until it answers.
async fn answered<T>(
    mut call: impl AsyncFnMut() -> Result<T, MetadataError>,
) -> Result<T, Refusal> {
    poll(RETRY, async || {
        match call().await {
            Ok(answer) => return Ok(Some(answer)),
            Err(MetadataError::Refused(refusal)) => return Err(refusal),
            Err(error) => tracing::info!(%error, "waiting for the metadata service"),
        }
        Ok(None)
    })
    .await
}

/// Adds this peer to the ring, unless it is already a member.
pub(crate) async fn join_ring(
    metadata: &Arc<dyn MetadataService>,
    peer: Peer,
) -> Result<(), Failure> {
    let join = |ring: &mut Ring| {
        if ring.members.iter().all(|member| member.peer != peer.id) {
            ring.members.push(RingMember::new(peer.id, peer.size_blocks, peer.failure_domain()));
        }
    };
    change_ring(metadata, join, "joined the ring").await
}

/// Gives a member its new size, host and zone. A weight that an operator has set stays.
fn follow(ring: &mut Ring, former: &Peer, now: &Peer) {
    for member in ring.members.iter_mut().filter(|member| member.peer == now.id) {
        if member.size() == former.size_blocks {
            member.resize(former.size_blocks.max(now.size_blocks));
        }
        if (&former.address, &former.zone) != (&now.address, &now.zone) {
            member.zone = now.failure_domain();
        }
    }
}

/// Changes the ring. Logs `done` if that made a difference.
async fn change_ring(
    metadata: &Arc<dyn MetadataService>,
    change: impl Fn(&mut Ring),
    done: &str,
) -> Result<(), Failure> {
    loop {
        let current = answered(async || metadata.ring(None).await).await?;
        let current = current.ok_or(Refusal::NotInitialised)?;
        let mut ring = Ring { version: RingVersion(current.version.0 + 1), ..current.clone() };
        change(&mut ring);
        if ring.members == current.members {
            return Ok(());
        }
        // A new address must move no data.
        if ring
            .members
            .iter()
            .map(RingMember::size)
            .ne(current.members.iter().map(RingMember::size))
        {
            ring = answered(async || weigh(&**metadata, &ring).await).await?;
        }
        match answered(async || metadata.execute(Command::SetRing(ring.clone())).await).await {
            Ok(_) => {
                tracing::info!("{done}");
                return Ok(());
            }
            // The ring was changed in the meantime: read it again.
            Err(Refusal::RingVersion { .. }) => {}
            Err(refusal) => return Err(refusal.into()),
        }
    }
}
