//! Tests of opening, creating and growing a store, and of the error messages.

use expect_test::{Expect, expect};

use super::*;
use crate::{DirLock, Disk, MfileOptions, OsDisk};

const FILES: [&str; 5] = [
    "block/data-current.blk",
    "block/map-current.blk",
    "block/seal-current.blk",
    "block/fence-current.log",
    "block/superblock",
];

fn open_as(disk: &SimDisk, options: MfileOptions) -> Result<Mfile, Error> {
    let identity = PeerIdentity::open(disk.shared(), Path::new(DIR), PEER)?;
    Mfile::open(Arc::new(identity), options)
}

fn sized(capacity_bytes: u64) -> MfileOptions {
    MfileOptions { capacity_bytes, ..OPTIONS }
}

fn image(disk: &SimDisk) -> Vec<Vec<u8>> {
    let paths = FILES.iter().map(|file| Path::new(DIR).join(file));
    paths.filter(|path| disk.exists(path).unwrap()).map(|path| disk.content(&path)).collect()
}

/// Checks that opening fails with this message and changes no file.
#[track_caller]
fn check_refused(disk: &SimDisk, options: MfileOptions, expected: Expect) {
    let before = image(disk);
    let refused = open_as(disk, options).err().unwrap();
    expected.assert_eq(&refused.to_string());
    assert_eq!(image(disk), before);
}

fn write(disk: &SimDisk, file: &str, bytes: &[u8]) {
    let path = Path::new(DIR).join(file);
    disk.remove(&path).unwrap();
    let file = disk.create(&path).unwrap();
    file.write_at(0, bytes).unwrap();
}

#[test]
fn a_store_of_20_gib_has_a_map_of_960_kib() {
    let dir = tempfile::tempdir().unwrap();
    let identity = PeerIdentity::open(OsDisk::shared(), dir.path(), PEER).unwrap();
    // The test reserves only 1/128 of 20 GiB.
    let options = MfileOptions { block_size: 512 << 10, capacity_bytes: (20 << 30) / 128 };
    let store = Mfile::open(Arc::new(identity), options).unwrap();
    assert_eq!(store.geometry().capacity_blocks, 40_960 / 128);
    let length = |file: &str| std::fs::metadata(dir.path().join(file)).unwrap().len();
    assert_eq!(length(FILES[0]), (20 << 30) / 128);
    assert_eq!(length(FILES[1]) * 128, 960 << 10);
}

#[test]
fn invalid_sizes_are_rejected() {
    let disk = SimDisk::new(1, 1 << 20);
    let odd = MfileOptions { block_size: 5000, ..OPTIONS };
    let expected = expect!["block size 5000 is not a power of two from 512 to 1073741824"];
    check_refused(&disk, odd, expected);
    let expected = expect!["a store of 4.0 KiB cannot hold a block of 4.0 KiB"];
    check_refused(&disk, sized(4095), expected);
    let expected = expect!["/data needs 1.0 MiB, but the file system has only 1024 KiB free"];
    check_refused(&disk, sized(1 << 20), expected);
    assert!(!disk.exists(Path::new("/data/block.new")).unwrap());
    open_as(&disk, sized(1 << 19)).unwrap();
}

#[test]
fn space_is_reserved_before_the_block_size_is_known() {
    let disk = SimDisk::new(1, 1 << 20);
    let free = || disk.free_space(Path::new(DIR)).unwrap();
    let identity = PeerIdentity::open(disk.shared(), Path::new(DIR), PEER).unwrap();
    let all = free();
    Mfile::reserve(&identity, 1 << 19).unwrap();
    assert_eq!(free(), all - (1 << 19));
    let refused = Mfile::reserve(&identity, 2 << 20).unwrap_err();
    assert!(matches!(refused, Error::NoSpace { .. }), "{refused}");
    Mfile::reserve(&identity, 1 << 19).unwrap();
    // Others take all the rest but what the tables need.
    let other = disk.create(Path::new("/data/other")).unwrap();
    other.allocate(free() - (16 << 10)).unwrap();
    drop(identity);
    assert_eq!(open_as(&disk, sized(1 << 19)).unwrap().geometry().capacity_blocks, 128);
}

#[test]
fn a_store_whose_files_were_deleted_says_so() {
    for file in [FILES[0], FILES[1], FILES[2]] {
        let disk = SimDisk::new(1, 1 << 20);
        let store = open_as(&disk, OPTIONS).unwrap();
        store.check_files().unwrap();
        disk.remove(&Path::new(DIR).join(file)).unwrap();
        let error = store.check_files().unwrap_err().to_string();
        assert!(error.contains("deleted while") && error.contains(file), "{error}");
    }
}

#[test]
fn the_size_of_a_store_is_known_before_it_is_opened() {
    let disk = SimDisk::new(1, 1 << 20);
    let identity = || PeerIdentity::open(disk.shared(), Path::new(DIR), PEER).unwrap();
    assert_eq!(Mfile::size_of(&identity()).unwrap(), None);
    let reserved = Path::new("/data/block.new");
    Mfile::reserve(&identity(), 1 << 19).unwrap();
    assert!(disk.exists(reserved).unwrap());
    Mfile::release(&identity()).unwrap();
    assert!(!disk.exists(reserved).unwrap());
    drop(open(&disk).unwrap());
    Mfile::release(&identity()).unwrap();
    let size = Mfile::size_of(&identity()).unwrap();
    assert_eq!(size, Some(CAPACITY * u64::from(BLOCK_SIZE)));
}

#[test]
fn each_file_that_names_the_store_is_restored_from_the_others() {
    let (disk, store) = new_store();
    store.put(block(1), &[1; 100]).unwrap();
    store.sync().unwrap();
    drop(store);
    let cluster = uuid::Uuid::from_u128(3);
    let identity = |disk: &SimDisk| {
        let other = PeerId(uuid::Uuid::from_u128(2));
        PeerIdentity::open(disk.shared(), Path::new(DIR), other).unwrap()
    };
    identity(&disk).bind_cluster(cluster).unwrap();
    for (file, size) in [("peer", 1), ("block/superblock", 1), ("block/superblock", 2)] {
        let disk = disk.after_crash(1);
        disk.remove(&Path::new(DIR).join(file)).unwrap();
        let identity = identity(&disk);
        assert_eq!((identity.peer(), identity.cluster().unwrap()), (PEER, Some(cluster)));
        assert_eq!(Mfile::size_of(&identity).unwrap(), Some(OPTIONS.capacity_bytes));
        let options = sized(size * OPTIONS.capacity_bytes);
        let store = Mfile::open(Arc::new(identity), options).unwrap();
        assert_eq!(read(&store, block(1), 100), [1; 100]);
        assert_eq!(store.geometry().capacity_blocks, size * CAPACITY);
        drop(store);
        drop(open_as(&disk.after_crash(0), options).unwrap());
    }
}

#[test]
fn a_store_grows() {
    let (disk, store) = new_store();
    store.put(block(1), &[1; 100]).unwrap();
    store.sync().unwrap();
    drop(store);
    for capacity in [2 * CAPACITY, 2 * CAPACITY + 1] {
        let store = open_as(&disk, sized(capacity * u64::from(BLOCK_SIZE) + 5)).unwrap();
        assert_eq!(store.geometry().capacity_blocks, capacity);
        assert_eq!(read(&store, block(1), 100), [1; 100]);
        for index in 2..=capacity {
            store.put(block(index), &[1]).unwrap();
        }
        store.sync().unwrap();
        for index in 2..=capacity {
            store.delete(block(index)).unwrap();
        }
        store.sync().unwrap();
    }
    let expected = expect!["/data needs 2.0 MiB, but the file system has only 955 KiB free"];
    check_refused(&disk, sized(2 << 20), expected);
}

#[test]
fn growing_is_atomic() {
    let (disk, store) = new_store();
    store.put(block(1), &[1; 100]).unwrap();
    store.sync().unwrap();
    drop(store);
    let larger = sized(2 * CAPACITY * u64::from(BLOCK_SIZE));
    for operations in 0.. {
        let disk = disk.after_crash(1);
        disk.crash_after(operations);
        let grown = open_as(&disk, larger).is_ok();
        for seed in 0..8 {
            let disk = disk.after_crash(seed);
            let found = match open(&disk) {
                Ok(store) => store,
                // It had grown before the crash, and cannot shrink.
                Err(Error::Shrink { .. }) => open_as(&disk, larger).unwrap(),
                Err(error) => panic!("after {operations} operations: {error}"),
            };
            assert_eq!(read(&found, block(1), 100), [1; 100]);
            drop(found);
            open_as(&disk, larger).unwrap();
        }
        if grown {
            return;
        }
    }
}

#[test]
fn a_store_does_not_shrink() {
    let (disk, store) = new_store();
    store.put(block(1), &[1; 100]).unwrap();
    store.put(block(2), &[1; 100]).unwrap();
    store.sync().unwrap();
    drop(store);
    let expected = expect!["/data/block has a size of 32.0 KiB and cannot shrink to 16.0 KiB"];
    check_refused(&disk, sized(16384), expected);
    let expected = expect!["/data/block uses 8.0 KiB and cannot shrink to 4.0 KiB"];
    check_refused(&disk, sized(4096), expected);
    open(&disk).unwrap();
}

#[test]
fn damaged_and_foreign_files_are_not_changed() {
    let (disk, store) = new_store();
    drop(store);
    let other = MfileOptions { block_size: 8192, ..OPTIONS };
    let expected = expect!["/data/block has a block size of 4096 bytes, not 8192"];
    check_refused(&disk, other, expected);

    let disk_with = |file: &str, bytes: &[u8]| {
        let disk = disk.after_crash(1);
        write(&disk, file, bytes);
        disk
    };
    let mut damaged = disk.content(Path::new("/data/block/superblock"));
    damaged[20] ^= 3;
    for superblock in [&damaged[..], &[b'x'; 44]] {
        let unusable = expect![
            "/data/block/superblock is damaged, or not from Torus; if this is the data directory of a peer with blocks, move this file out of it, and torusd restores it"
        ];
        check_refused(&disk_with("block/superblock", superblock), OPTIONS, unusable);
    }
    let short =
        expect!["/data/block/map-current.blk is damaged: it is shorter than the superblock says"];
    check_refused(&disk_with("block/map-current.blk", &[0; 191]), OPTIONS, short);
    let huge = expect![
        "/data/peer is damaged, or not from Torus; if this is the data directory of a peer with blocks, move this file out of it, and torusd restores it"
    ];
    check_refused(&disk_with("peer", &[0; 1000]), OPTIONS, huge);

    for (file, expected) in [
        (
            "block/superblock",
            expect!["/data/block does not belong to a Torus store; choose another data directory"],
        ),
        (
            "block/data-current.blk",
            expect!["/data/block/data-current.blk is damaged: it is missing"],
        ),
    ] {
        let disk = disk.after_crash(1);
        disk.remove(&Path::new(DIR).join(file)).unwrap();
        check_refused(&disk, OPTIONS, expected);
    }
}

#[test]
fn a_store_of_another_peer_is_rejected() {
    let (disk, store) = new_store();
    drop(store);
    disk.remove(Path::new("/data/peer")).unwrap();
    disk.rename(Path::new("/data/block"), Path::new("/data/hidden")).unwrap();
    drop(
        PeerIdentity::open(disk.shared(), Path::new(DIR), PeerId(uuid::Uuid::from_u128(2)))
            .unwrap(),
    );
    disk.rename(Path::new("/data/hidden"), Path::new("/data/block")).unwrap();
    let expected = expect![
        "/data/block/superblock belongs to peer 00000000-0000-0000-0000-000000000001, the data directory to peer 00000000-0000-0000-0000-000000000002"
    ];
    check_refused(&disk, OPTIONS, expected);
}

#[test]
fn a_store_in_use_cannot_be_opened() {
    let (disk, store) = new_store();
    let refused = open(&disk).err().unwrap();
    assert_eq!(refused.to_string(), "/data is in use by another process");
    drop(store);
    assert!(matches!(disk.lock_dir(Path::new(DIR)).unwrap(), DirLock::Held(_)));
}

#[test]
fn a_store_on_a_real_disk_can_be_reopened() {
    let dir = tempfile::tempdir().unwrap();
    let open = |capacity_bytes| {
        let identity = PeerIdentity::open(OsDisk::shared(), dir.path(), PeerId::random()).unwrap();
        let peer = identity.peer();
        (Mfile::open(Arc::new(identity), sized(capacity_bytes)).unwrap(), peer)
    };
    let size = OPTIONS.capacity_bytes;
    let (store, peer) = open(size);
    let bytes = content(1, 1000);
    store.append(block(1), 0, &bytes).unwrap();
    store.put(block(2), &bytes).unwrap();
    store.put(block(3), &bytes).unwrap();
    store.sync().unwrap();
    store.delete(block(3)).unwrap();
    store.sync().unwrap();
    drop(store);
    let (store, again) = open(2 * size);
    assert_eq!(again, peer);
    assert_eq!(
        store.list(None, 9),
        [(block(1), BlockState::Unsettled), (block(2), BlockState::Sealed(Seal::of(&bytes))),]
    );
    store.seal(block(1), Seal::of(&bytes)).unwrap();
    assert_eq!(read(&store, block(1), 1000), bytes);
    assert_eq!(read(&store, block(2), 1000), bytes);
    assert_eq!(store.geometry().capacity_blocks, 2 * CAPACITY);
}
