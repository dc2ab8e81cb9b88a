//! Gives a new ring its weights. Commands and daemons do that in the change that they make anyway, so data moves once.

use torus_distributor::Balancer;
use torus_metadata::{Answer, Error, FeatureLevel, MetadataService, Queries, Query, Refusal, Ring};

/// The ring with the weights that the settings and the volumes of the cluster call for.
pub async fn weigh(meta: &dyn MetadataService, ring: &Ring) -> Result<Ring, Error> {
    let Answer::Cluster { global: Some(global), healing, level, .. } =
        meta.query(Query::Cluster).await?
    else {
        return Err(Error::Refused(Refusal::NotInitialised));
    };
    if level < FeatureLevel::ROOM || !healing.balances() {
        return Ok(Balancer::plain(ring));
    }
    let (peers, all) = tokio::try_join!(meta.peers(), meta.volumes())?;
    let mut ring = ring.clone();
    ring.take_classes(|id| peers.iter().find(|peer| peer.id == id));
    let volumes: Vec<_> = all.volumes.into_values().filter(|it| it.trashed.is_none()).collect();
    let balancing = tokio::task::spawn_blocking(move || {
        Balancer { volumes: &volumes, block_size: global.block_size }.balance(&ring)
    });
    balancing.await.map_err(|_| Error::Protocol { what: "a ring that cannot be balanced" })
}
