//! A view of the service in memory.

use std::sync::Arc;

use futures::StreamExt;
use torus_blockstore::{BlockSpec, VolumeId};

use crate::{
    Answer, Command, Event, EventKind, Filter, GlobalMetadata, MetadataService, Ring, RingKind,
    RingVersion, Scope, TempService, View, WatchItem,
};

fn id(number: u64) -> VolumeId {
    VolumeId::new(number).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_client_gets_the_changes_of_its_volume_only() {
    let service = Arc::new(TempService::new());
    let global = GlobalMetadata {
        cluster: Default::default(),
        block_size: 1 << 16,
        block_spec: BlockSpec::default(),
    };
    let ring = Ring {
        version: RingVersion(1),
        kind: RingKind::Empty,
        replication: 1,
        members: Vec::new(),
        split: None,
    };
    service.execute(Command::Init { global, ring }).await.unwrap();
    for name in ["other", "own"].map(String::from) {
        service
            .execute(Command::CreateVolume { name, size: 4096, spec: None, key: None })
            .await
            .unwrap();
    }
    let view = View::new(service.clone(), Scope::InUse);
    view.wait_for(|known| known.ring.clone()).await;
    let mut own = view.follow(id(2)).await.unwrap();
    let mut sent = service
        .watch(None, Filter { kinds: vec![EventKind::Volume], volumes: Some([id(2)].into()) });
    let Some(Ok(WatchItem::Listed(Answer::Volumes { volumes, .. }))) = sent.next().await else {
        panic!("no list")
    };
    assert_eq!(volumes, [own.newest.borrow().1.clone()]);
    for volume in [id(1), id(2)] {
        service
            .execute(Command::ResizeVolume { volume, epoch: None, size: 8192, request: None })
            .await
            .unwrap();
    }
    let (revision, grown) = own.newest.wait_for(|(_, it)| it.size == 8192).await.unwrap().clone();
    let events = vec![Event::VolumeChanged(grown)];
    assert_eq!(sent.next().await.unwrap().unwrap(), WatchItem::Events { revision, events });
    assert_eq!(view.read().volume(id(1), |_| ()), None);
}
