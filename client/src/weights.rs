//! Gives a new ring its weights and its split. Commands and daemons do that in the change that they make anyway, so data moves once.

use torus_blockstore::Split;
use torus_distributor::Balancer;
use torus_metadata::{
    Answer, Domains, Error, FeatureLevel, MetadataService, Presence, Queries, Query, Refusal, Ring,
    RingMember,
};

/// The ring with the weights that the settings and the volumes of the cluster call for.
pub async fn weigh(meta: &dyn MetadataService, ring: &Ring) -> Result<Ring, Error> {
    let Answer::Cluster { global: Some(global), healing, level, .. } =
        meta.query(Query::Cluster).await?
    else {
        return Err(Error::Refused(Refusal::NotInitialised));
    };
    let (peers, all, current) = tokio::try_join!(meta.peers(), meta.volumes(), meta.ring(None))?;
    // A rebuild must move only the blocks of the missing member. One that is starting with a new size is not missing.
    let is_missing = |member: &RingMember| {
        peers
            .iter()
            .any(|it| it.id == member.peer && matches!(it.presence, Presence::Absent { .. }))
            && ring.members.iter().all(|it| it.peer != member.peer || it.size() == member.size())
    };
    if level < FeatureLevel::ROOM || current.iter().flat_map(|it| &it.members).any(is_missing) {
        return Ok(ring.clone());
    }
    let volumes: Vec<_> = all.volumes.into_values().filter(|it| it.trashed.is_none()).collect();
    // Older clients cannot recover a log that is split evenly, so only rings get that which gain from it.
    let copies = volumes.iter().map(|it| it.copies(ring)).fold(ring.replication.max(4), u32::max);
    let split = Domains::of(ring).can_be_uneven(copies as usize).then_some(Split::Even);
    let mut ring = Ring { split: ring.split.or(split), ..ring.clone() };
    if !healing.balances() {
        return Ok(Balancer::plain(&ring));
    }
    ring.take_classes(|id| peers.iter().find(|peer| peer.id == id));
    let balancing = tokio::task::spawn_blocking(move || {
        Balancer { volumes: &volumes, block_size: global.block_size }.balance(&ring)
    });
    balancing.await.map_err(|_| Error::Protocol { what: "a ring that cannot be balanced" })
}
