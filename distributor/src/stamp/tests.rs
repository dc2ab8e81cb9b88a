//! A peer that is started again on the same disk, or on an older copy of it.

use std::path::Path;
use std::sync::Arc;

use futures::FutureExt;
use torus_blockstore::{DataFile, Disk, SimDisk};
use torus_metadata::TempService;
use torus_metadata_core::Peer;

use super::*;
use crate::testing::{block, initialised, peer, store_on, volume};
use crate::{PeerSession, Request, Response};

struct World(Arc<TempService>);

impl World {
    async fn new() -> Self {
        let metadata = initialised(1).await;
        let peer = Peer::new(peer(1), "host:1".to_owned(), String::new(), 4);
        metadata.execute(Command::RegisterPeer(peer)).await.unwrap();
        let create =
            Command::CreateVolume { name: "v".to_owned(), size: 1 << 20, spec: None, key: None };
        metadata.execute(create).await.unwrap();
        Self(Arc::new(metadata))
    }

    /// Returns when the peer has checked its store.
    async fn start(&self, disk: &SimDisk) -> (Arc<StoreService>, PeerSession) {
        let service = service(disk);
        let used = Arc::clone(&service);
        let attempt = move |attempt| std::future::ready(used.attempt(attempt)).boxed();
        let session = PeerSession::start_over(
            peer(1),
            Arc::clone(&service),
            Arc::clone(&self.0) as _,
            attempt,
        );
        tokio::time::sleep(INTERVAL).await;
        (service, session)
    }

    /// Opens the volume, and waits as long as the peer may need for its next stamp.
    async fn open_volume(&self, service: &StoreService) {
        let open = Command::OpenSession { owner: "client".to_owned(), ttl_ms: 1000, origin: None };
        let Outcome::Session(session) = self.0.execute(open).await.unwrap().outcome else {
            panic!()
        };
        let lock =
            Command::LockAnyVolume { volume: volume(1), session, writer: None, former: None };
        let Outcome::Epoch(epoch) = self.0.execute(lock).await.unwrap().outcome else { panic!() };
        service.fence(volume(1), epoch).unwrap();
        let unlock = Command::UnlockVolume { volume: volume(1), epoch, swept_snapshots: Some(0) };
        self.0.execute(unlock).await.unwrap();
        tokio::time::sleep(INTERVAL).await;
    }

    /// Whether the peer has gone back, and whether the volume needs a sweep.
    async fn findings(&self) -> (bool, bool) {
        let volumes = self.0.volumes().await.unwrap().volumes;
        (self.0.peers().await.unwrap()[0].went_back.is_some(), !volumes[&volume(1)].is_clean)
    }
}

fn service(disk: &SimDisk) -> Arc<StoreService> {
    let (store, fences) = store_on(disk, 4096);
    let service = StoreService::new(Arc::new(store), fences);
    service.hold_until_checked();
    Arc::new(service)
}

#[test]
fn an_unchecked_store_serves_only_complete_blocks() {
    let service = service(&SimDisk::new(1, 1 << 20));
    let refusal = |request| service.execute(request).err();
    let put = |epoch| Request::Put { block: block(1), epoch: Epoch(epoch), data: "data".into() };
    let fetch = || Request::Fetch { block: block(1) };
    for request in [put(1), fetch(), Request::Fence { volume: volume(1), epoch: Epoch(1) }] {
        assert_eq!(refusal(request), Some(Refusal::Unchecked));
    }
    assert_eq!([refusal(put(0)), refusal(fetch())], [None, None]);
    let status = service.execute(Request::FullStatus).unwrap().0;
    assert!(matches!(status, Response::FullStatus(status) if status.is_unchecked));
}

#[tokio::test(start_paused = true)]
async fn an_older_copy_is_noticed_and_gets_its_fences_back_and_a_crash_is_not() {
    let (world, disk) = (World::new().await, SimDisk::new(1, 1 << 20));
    let (service, session) = world.start(&disk).await;
    world.open_volume(&service).await;
    let older = disk.after_crash(1);
    world.open_volume(&service).await;
    drop(session);
    drop(world.start(&disk.after_crash(0)).await);
    assert_eq!(world.findings().await, (false, false));

    let (service, session) = world.start(&older).await;
    assert_eq!(world.findings().await, (true, true));
    assert_eq!(service.fence(volume(1), Epoch(1)), Ok(Epoch(2)));
    drop(session);
    let ring = world.0.ring(None).await.unwrap();
    drop(world.start(&older.after_crash(0)).await);
    assert_eq!(world.findings().await, (true, true), "a restart does not forget it");
    assert_eq!(world.0.ring(None).await.unwrap(), ring, "nor is it another step back");
}

#[tokio::test(start_paused = true)]
async fn lost_fences_return_before_a_writer_is_served_and_are_no_step_back() {
    let (world, disk) = (World::new().await, SimDisk::new(1, 1 << 20));
    let (first, session) = world.start(&disk).await;
    world.open_volume(&first).await;
    world.open_volume(&first).await;
    drop(session);
    let disk = disk.after_crash(0);
    disk.remove(&DataFile::FormerFences.path(Path::new("/data"))).unwrap();
    let (store, fences) = store_on(&disk, 4096);
    let refused = StoreService::new(Arc::new(store), fences).fence(volume(1), Epoch(1));
    assert_eq!(refused, Err(Refusal::Unchecked));

    let (restored, _session) = world.start(&disk).await;
    assert_eq!(restored.fence(volume(1), Epoch(1)), Ok(Epoch(2)));
    assert_eq!(world.findings().await, (false, false));
    assert_eq!(service(&disk.after_crash(0)).fences.newest(volume(1)), Epoch(2));
}

#[tokio::test(start_paused = true)]
async fn an_idle_store_costs_no_commit_and_a_busy_one_few() {
    let world = World::new().await;
    let (service, _session) = world.start(&SimDisk::new(1, 1 << 20)).await;
    let stamp = || service.stamp_state.stamp.load(Ordering::Acquire);
    tokio::time::sleep(INTERVAL * 100).await;
    assert_eq!(stamp(), 1);
    for _ in 0..1000 {
        service.stamp_state.note_promise();
        tokio::time::sleep(INTERVAL / 100).await;
    }
    assert!((18..=20).contains(&stamp()), "{}", stamp());
}
