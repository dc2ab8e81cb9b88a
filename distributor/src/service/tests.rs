//! Tests of single requests.

use std::sync::Arc;

use bytes::Bytes;
use expect_test::{Expect, expect};
use torus_blockstore::{
    Append, BlockKind, BlockRef, BlockStore, ByteRange, Epoch, FenceTable, Seal,
};
use torus_metadata_core::RingVersion;

use super::StoreService;
use crate::testing::{BLOCK_SIZE, FaultyStore, block, volume};
use crate::{Request, StateQuery};

fn service() -> (StoreService, Arc<FaultyStore>) {
    let store = FaultyStore::new(3);
    let fences = Arc::new(FenceTable::in_memory());
    (StoreService::new(Arc::clone(&store) as _, fences), store)
}

#[track_caller]
fn check(service: &StoreService, request: Request, expected: Expect) {
    expected.assert_eq(&match service.execute(request) {
        Ok((response, due)) => format!("{response:?} {due:?}"),
        Err(refusal) => format!("{refusal:?}"),
    });
}

fn append(epoch: u64, offset: u32, data: &'static str, sync: bool) -> Request {
    let data = Bytes::from_static(data.as_bytes()).into();
    Request::Append(Append {
        block: block(1),
        epoch: Epoch(epoch),
        offset,
        data,
        sync,
        past_cache: false,
    })
}

fn put(epoch: u64, data: &'static str) -> Request {
    Request::Put { block: block(1), epoch: Epoch(epoch), data: data.into() }
}

fn seal(epoch: u64, data: &str) -> Request {
    Request::Seal { block: block(1), epoch: Epoch(epoch), seal: Seal::of(data.as_bytes()) }
}

fn state(verify: bool, ring: Option<u64>) -> Request {
    let blocks = vec![block(1)];
    Request::State(StateQuery { blocks, verify, ring: ring.map(RingVersion) })
}

#[test]
fn appends_are_ordered_and_replies_are_sent_when_due() {
    let (service, _) = service();
    check(&service, append(1, 0, "abc", false), expect!["Done Now"]);
    check(&service, append(1, 3, "def", true), expect!["Done AfterSync"]);
    check(&service, append(1, 3, "def", true), expect!["Done AfterSync"]);
    check(&service, append(1, 3, "dex", true), expect!["BadOffset"]);
    check(&service, append(1, 3, "defg", true), expect!["BadOffset"]);
    check(&service, append(1, 3, "", true), expect!["BadOffset"]);
    check(&service, append(1, 6, "", true), expect!["Done AfterSync"]);
    check(&service, append(1, 9, "", true), expect!["BadOffset"]);
    check(&service, seal(1, "abcdef"), expect!["Done AfterSync"]);
    check(&service, append(1, 6, "ghi", true), expect!["Sealed"]);
}

#[test]
fn an_append_succeeds_if_a_repaired_copy_already_has_its_data() {
    let (service, _) = service();
    check(&service, append(1, 0, "abc", false), expect!["Done Now"]);
    check(&service, put(0, "abcdef"), expect!["Done AfterSync"]);
    check(&service, append(1, 3, "de", false), expect!["Done Now"]);
    check(&service, append(1, 5, "f", true), expect!["Done AfterSync"]);
    check(&service, append(1, 5, "", true), expect!["Done AfterSync"]);
    check(&service, append(1, 5, "g", true), expect!["Sealed"]);
    check(&service, append(1, 5, "fg", true), expect!["Sealed"]);
    check(&service, append(1, 7, "", true), expect!["BadOffset"]);
    check(&service, seal(1, "abcdef"), expect!["Done AfterSync"]);
}

#[test]
fn a_sync_fails_if_earlier_appends_may_be_lost() {
    let (service, store) = service();
    check(&service, append(1, 0, "abc", false), expect!["Done Now"]);
    store.unsettled.lock().insert(block(1));
    check(&service, append(1, 3, "", true), expect!["Unsettled"]);
    store.delete(block(1)).unwrap();
    check(&service, append(1, 3, "", true), expect!["NoSuchBlock"]);
}

#[test]
fn all_writes_of_older_epochs_are_rejected() {
    let (service, _) = service();
    let fence = |epoch| Request::Fence { volume: volume(1), epoch: Epoch(epoch) };
    check(&service, append(4, 0, "abc", false), expect!["Done Now"]);
    check(&service, fence(3), expect!["Newest(Epoch(4)) Now"]);
    check(&service, fence(5), expect!["Newest(Epoch(5)) Now"]);
    check(&service, append(4, 3, "def", false), expect!["Fenced { newest: Epoch(5) }"]);
    check(&service, append(4, 3, "", true), expect!["Fenced { newest: Epoch(5) }"]);
    check(&service, seal(4, "abc"), expect!["Fenced { newest: Epoch(5) }"]);
    check(&service, put(4, "abc"), expect!["Fenced { newest: Epoch(5) }"]);
    let delete = Request::Delete { epoch: Epoch(4), blocks: vec![block(1)] };
    check(&service, delete, expect!["Fenced { newest: Epoch(5) }"]);
}

#[test]
fn the_repair_epoch_can_put_and_seal_only() {
    let (service, _) = service();
    check(&service, append(0, 0, "abc", false), expect!["Invalid"]);
    let fence = Request::Fence { volume: volume(1), epoch: Epoch(0) };
    check(&service, fence, expect!["Invalid"]);
    let delete = Request::Delete { epoch: Epoch(0), blocks: vec![block(1)] };
    check(&service, delete, expect!["Invalid"]);
    check(&service, put(0, "abc"), expect!["Done AfterSync"]);
    check(&service, seal(0, "abc"), expect!["Done AfterSync"]);
}

#[test]
fn only_the_writer_can_replace_a_valid_sealed_copy() {
    let (service, store) = service();
    check(&service, put(0, "first"), expect!["Done AfterSync"]);
    check(&service, put(0, "first"), expect!["Done AfterSync"]);
    check(&service, put(0, "other"), expect!["Sealed"]);
    check(&service, seal(0, "other"), expect!["Sealed"]);
    check(&service, put(1, "other"), expect!["Done AfterSync"]);
    store.corrupt.lock().insert(block(1));
    check(&service, put(0, "third"), expect!["Done AfterSync"]);
    assert_eq!(store.state(block(1)), Some(super::BlockState::Sealed(Seal::of(b"third"))));
}

#[test]
fn a_repair_cannot_restore_a_deleted_block() {
    let (service, store) = service();
    check(&service, put(1, "abc"), expect!["Done AfterSync"]);
    let delete = Request::Delete { epoch: Epoch(1), blocks: vec![block(1)] };
    check(&service, delete, expect!["Done AfterSync"]);
    check(&service, put(0, "abc"), expect!["Deleted"]);
    assert_eq!(store.state(block(1)), None);
    check(&service, put(1, "abc"), expect!["Done AfterSync"]);
    store.delete(block(1)).unwrap();
    check(&service, put(0, "abc"), expect!["Done AfterSync"]);
}

#[test]
fn a_seal_that_does_not_match_is_rejected() {
    let (service, _) = service();
    check(&service, append(1, 0, "abc", false), expect!["Done Now"]);
    check(&service, seal(1, "abcd"), expect!["BadOffset"]);
    check(&service, seal(1, "abx"), expect!["Corrupt"]);
    check(&service, seal(1, "ab"), expect!["Done AfterSync"]);
}

#[test]
fn a_corrupt_copy_is_reported_and_scheduled_for_repair() {
    let (service, store) = service();
    check(&service, put(0, "abc"), expect!["Done AfterSync"]);
    store.corrupt.lock().insert(block(1));
    let sealed = expect!["States([Some(Sealed(Seal { length: 3, crc: 891568578 }))]) Now"];
    check(&service, state(false, None), sealed);
    check(&service, state(true, None), expect!["States([Some(Unsettled)]) Now"]);
    assert!(service.suspects.lock().contains(&block(1)));
    check(
        &service,
        Request::Fetch { block: block(1) },
        expect![[r#"Fetched(Some((Sealed(Seal { length: 3, crc: 891568578 }), b"`bc"))) Now"#]],
    );
}

#[test]
fn state_queries_and_drops_require_the_same_ring_version() {
    let (service, store) = service();
    check(&service, put(0, "abc"), expect!["Done AfterSync"]);
    check(&service, state(false, Some(7)), expect!["OtherRing { current: RingVersion(0) }"]);
    service.set_ring(RingVersion(7));
    let sealed = expect!["States([Some(Sealed(Seal { length: 3, crc: 891568578 }))]) Now"];
    check(&service, state(false, Some(7)), sealed);
    assert_eq!(service.drop_misplaced(block(1), RingVersion(6)), Ok(false));
    assert!(store.state(block(1)).is_some());
    assert_eq!(service.drop_misplaced(block(1), RingVersion(7)), Ok(true));
    check(&service, state(false, Some(7)), expect!["States([None]) Now"]);
}

#[test]
fn reads_are_limited() {
    let (service, _) = service();
    check(&service, put(0, "abc"), expect!["Done AfterSync"]);
    let read = |offset, length| {
        let ranges = vec![ByteRange { offset, length }; 2];
        Request::Read { block: block(1), ranges }
    };
    check(&service, read(1, 2), expect![[r#"Data(b"bcbc") Now"#]]);
    check(&service, read(2, 2), expect!["BadOffset"]);
    check(&service, read(0, BLOCK_SIZE), expect!["BadOffset"]);
    check(&service, read(0, u32::MAX), expect!["Invalid"]);
    let big = Request::Put { block: block(2), epoch: Epoch(0), data: vec![0; 65537].into() };
    check(&service, big, expect!["Invalid"]);
}

fn put_at(index: u64, epoch: u64) -> Request {
    Request::Put { block: block(index), epoch: Epoch(epoch), data: "x".into() }
}

#[test]
fn only_writers_can_use_the_reserve() {
    // Two of eight blocks are the reserve.
    let store = FaultyStore::new(8);
    let service = StoreService::new(Arc::clone(&store) as _, Arc::new(FenceTable::in_memory()));
    for index in 1..=6 {
        check(&service, put_at(index, 0), expect!["Done AfterSync"]);
    }
    check(&service, put_at(7, 0), expect!["Full"]);
    check(&service, put_at(7, 1), expect!["Done AfterSync"]);
    let append = |index| {
        let (block, data) = (block(index), Bytes::from_static(b"abc").into());
        Request::Append(Append {
            block,
            epoch: Epoch(1),
            offset: 0,
            data,
            sync: true,
            past_cache: false,
        })
    };
    check(&service, append(8), expect!["Done AfterSync"]);
    check(&service, append(9), expect!["Full"]);
    check(&service, put_at(9, 1), expect!["Full"]);
    // An existing copy can still be repaired.
    store.corrupt.lock().insert(block(3));
    check(&service, put_at(3, 0), expect!["Done AfterSync"]);
    check(&service, put_at(4, 0), expect!["Done AfterSync"]);
}

#[test]
fn two_repairs_at_once_do_not_both_take_the_last_room() {
    let store = FaultyStore::new(8);
    let service = StoreService::new(Arc::clone(&store) as _, Arc::new(FenceTable::in_memory()));
    for index in 1..=5 {
        check(&service, put_at(index, 0), expect!["Done AfterSync"]);
    }
    let (done, results) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let slow_disk = store.put_lock.lock();
        for index in [6, 7] {
            let (service, done) = (&service, done.clone());
            scope.spawn(move || done.send(service.execute(put_at(index, 0)).map(drop)));
        }
        let first = results.recv_timeout(std::time::Duration::from_secs(30));
        drop(slow_disk);
        assert_eq!(first, Ok(Err(crate::Refusal::Full)));
    });
    assert_eq!(results.recv(), Ok(Ok(())));
    assert_eq!(service.usage().free_blocks(), 2);
}

#[test]
fn the_last_quarter_of_the_reserve_is_for_checkpoints() {
    // Ten of forty blocks are the reserve. Two are its last quarter.
    let store = FaultyStore::new(40);
    let service = StoreService::new(Arc::clone(&store) as _, Arc::new(FenceTable::in_memory()));
    for index in 2..=37 {
        check(&service, put_at(index, 1), expect!["Done AfterSync"]);
    }
    let begin = |block: BlockRef| {
        let data = Bytes::from_static(b"abc").into();
        Request::Append(Append {
            block,
            epoch: Epoch(1),
            offset: 0,
            data,
            sync: true,
            past_cache: false,
        })
    };
    check(&service, begin(block(1)), expect!["Done AfterSync"]);
    check(&service, append(1, 3, "def", true), expect!["Done AfterSync"]);
    assert_eq!(service.usage().free_blocks(), 3);
    check(&service, begin(block(38)), expect!["Done AfterSync"]);
    check(&service, begin(block(39)), expect!["Full"]);
    check(&service, append(1, 6, "ghi", true), expect!["Done AfterSync"]);
    check(&service, put_at(39, 1), expect!["Done AfterSync"]);
    let inode = BlockRef { kind: BlockKind::INode, ..block(40) };
    check(&service, begin(inode), expect!["Done AfterSync"]);
    check(&service, put_at(41, 1), expect!["Full"]);
}

#[test]
fn a_full_store_can_read_seal_fence_and_delete() {
    let (service, store) = service();
    check(&service, append(1, 0, "abc", true), expect!["Done AfterSync"]);
    check(&service, put_at(2, 1), expect!["Done AfterSync"]);
    check(&service, put_at(3, 1), expect!["Done AfterSync"]);
    assert_eq!(service.usage().free_blocks(), 0);
    check(&service, put_at(4, 1), expect!["Full"]);
    check(&service, append(1, 3, "def", true), expect!["Done AfterSync"]);
    check(&service, seal(1, "abcdef"), expect!["Done AfterSync"]);
    let fence = Request::Fence { volume: volume(1), epoch: Epoch(2) };
    check(&service, fence, expect!["Newest(Epoch(2)) Now"]);
    let ranges = vec![ByteRange { offset: 2, length: 2 }];
    check(&service, Request::Read { block: block(1), ranges }, expect![[r#"Data(b"cd") Now"#]]);
    let blocks = (1..=3).map(block).collect();
    check(&service, Request::Delete { epoch: Epoch(2), blocks }, expect!["Done AfterSync"]);
    assert_eq!(store.used_blocks(), 0);
    check(&service, put_at(4, 2), expect!["Done AfterSync"]);
}

/// The fence is written to disk, but its sync fails.
#[test]
fn an_epoch_that_is_not_durable_is_never_admitted() {
    let disk = torus_blockstore::SimDisk::new(1, 1 << 20);
    let (_, fences) = crate::testing::store_on(&disk, 512);
    let service = StoreService::new(FaultyStore::new(3), fences);
    check(&service, append(1, 0, "abc", true), expect!["Done AfterSync"]);
    disk.fail(2, torus_blockstore::Fault::Io);
    check(&service, append(2, 3, "def", true), expect!["Disk"]);
    check(&service, append(2, 3, "def", true), expect!["Disk"]);
    check(&service, put(2, "other"), expect!["Disk"]);
    check(&service, append(1, 3, "def", true), expect!["Fenced { newest: Epoch(2) }"]);
}

/// A disk write of volume 1 hangs. The fence of its next writer must wait for it.
#[test]
fn other_volumes_do_not_wait_for_a_slow_put() {
    let (service, store) = service();
    let service = Arc::new(service);
    let hanging = store.put_lock.lock();
    let start = |request| {
        let (service, (done, result)) = (Arc::clone(&service), std::sync::mpsc::channel());
        std::thread::spawn(move || drop(done.send(service.execute(request))));
        result
    };
    let is_waiting = |what: &dyn Fn() -> bool| {
        (0..1_000_000).any(|_| {
            std::thread::yield_now();
            what()
        })
    };
    let first_put = start(put(1, "abc"));
    assert!(is_waiting(&|| service.fences.is_raised(volume(1), Epoch(1))));
    let first_fence = start(Request::Fence { volume: volume(1), epoch: Epoch(2) });
    assert!(is_waiting(&|| service.fences.newest(volume(1)) == Epoch(2)));

    let other = BlockRef { volume: volume(2), ..block(1) };
    let requests = [
        Request::Put { block: other, epoch: Epoch(1), data: "abc".into() },
        Request::Delete { epoch: Epoch(1), blocks: vec![other] },
        Request::Fence { volume: volume(2), epoch: Epoch(2) },
    ];
    for request in requests {
        let result = start(request).recv_timeout(std::time::Duration::from_secs(10));
        result.expect("it does not wait").unwrap();
    }
    assert!(first_fence.try_recv().is_err());
    drop(hanging);
    first_put.recv().unwrap().unwrap();
    first_fence.recv().unwrap().unwrap();
}

#[test]
fn one_verification_serves_all_former_holders_but_no_scrub() {
    let (service, store) = service();
    service.set_ring(RingVersion(1));
    check(&service, put(0, "abc"), expect!["Done AfterSync"]);
    let is_good = |ring| format!("{:?}", service.execute(state(true, ring))).contains("Sealed");
    assert!(is_good(Some(1)));
    store.corrupt.lock().insert(block(1));
    assert!(is_good(Some(1)), "it was read again");
    assert!(!is_good(None));
    assert!(!is_good(Some(1)), "the finding of the scrub was ignored");
}

#[test]
fn a_file_system_without_room_for_the_intent_log_is_no_disk_error() {
    let disk = torus_blockstore::SimDisk::new(1, 1 << 20);
    let (store, fences) = crate::testing::store_on(&disk, 512);
    let service = StoreService::new(Arc::new(store), fences);
    disk.fail(1, torus_blockstore::Fault::NoSpace);
    assert_eq!(service.attempt(crate::Attempt::StartIntentLog), Err(crate::Refusal::Full));
    assert_eq!(service.attempt(crate::Attempt::StartIntentLog), Ok(()));
}
