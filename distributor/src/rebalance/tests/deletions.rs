//! Copies of a deleted block on peers that missed the deletion. The clock is simulated.

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use torus_blockstore::{FenceTable, Geometry, Temp};

use super::*;
use crate::service::REPAIR_EPOCH;
use crate::{Health, HealthMap, PeerError, PeerFuture, StoreService, StoreWork, Usage};

/// Three peers without a network.
struct Direct {
    services: BTreeMap<PeerId, Arc<StoreService>>,
    health: watch::Sender<HealthMap>,
}

impl Peers for Direct {
    fn request(&self, peer: PeerId, request: Request) -> PeerFuture {
        let answer = self.services[&peer].execute(request).map(|(response, _)| response);
        Box::pin(std::future::ready(answer.map_err(PeerError::Refused)))
    }

    fn local(&self) -> Option<PeerId> {
        None
    }

    fn health(&self) -> watch::Receiver<HealthMap> {
        self.health.subscribe()
    }

    fn usage(&self, peer: PeerId) -> Option<Usage> {
        Some(self.services[&peer].usage())
    }
}

/// The peers of block 1 in the order of the ring. Only the second rebalances. The third has deleted the block.
async fn start() -> ([Arc<StoreService>; 3], Rebalancer) {
    let cluster = Cluster::start(3, 3, 3).await;
    cluster.create_volume(1, None).await;
    let order = cluster.ring().await.places(&block(1), &BTreeSet::new(), None);
    let services = [(); 3].map(|()| {
        let store = Temp::new(Geometry { block_size: BLOCK_SIZE, capacity_blocks: 100 });
        Arc::new(StoreService::new(Arc::new(store), Arc::new(FenceTable::in_memory())))
    });
    services[2].drop_deleted(block(1)).unwrap();
    let health = order.iter().map(|peer| (*peer, Health::Up { since: Instant::now() }));
    let peers = Arc::new(Direct {
        services: order.iter().copied().zip(services.clone()).collect(),
        health: watch::Sender::new(Arc::new(health.collect())),
    });
    let (metadata, view) = (cluster.metadata.clone(), cluster.view.clone());
    view.wait_for(|known| known.volume(volume(1), |_| ())).await;
    tokio::time::pause();
    let (service, work) = (Arc::clone(&services[1]), StoreWork::InPlace);
    (services, Rebalancer::start_over(order[1], service, peers, metadata, view, work, 0))
}

#[tokio::test]
async fn the_second_holder_drops_its_copy_soon_after_the_first() {
    let ([first, second, _], _rebalancer) = start().await;
    for service in [&first, &second] {
        service.store().put(block(1), &content(1)).unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    assert!(second.store().state(block(1)).is_some(), "it relies on the first");
    first.drop_deleted(block(1)).unwrap();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(second.store().state(block(1)), None);
}

#[tokio::test]
async fn a_copy_that_another_peer_has_sealed_is_checked() {
    let ([_, second, _], _rebalancer) = start().await;
    second.store().append(block(1), 0, &content(1)).unwrap();
    sleep(Duration::from_secs(1)).await;
    let seal = Seal::of(&content(1));
    second.execute(Request::Seal { block: block(1), epoch: REPAIR_EPOCH, seal }).unwrap();
    sleep(Duration::from_secs(25)).await;
    assert_eq!(second.store().state(block(1)), None);
}

#[tokio::test]
async fn a_last_copy_of_a_deleted_block_is_neither_counted_nor_sent() {
    let ([first, second, _], _rebalancer) = start().await;
    second.store().put(block(1), &content(1)).unwrap();
    sleep(Duration::from_millis(100)).await;
    assert_eq!([&first, &second].map(|it| it.store().state(block(1))), [None; 2]);
    assert_eq!(second.progress().redundancy.incomplete, 0);
}
