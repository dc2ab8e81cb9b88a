//! Tests of `Mfile` on a disk that crashes and fails.

mod cells;
mod copies;
mod crash;
mod intents;
mod open;
mod pieces;

use std::path::Path;
use std::sync::Arc;

use crate::disk::{Fault, SilentWriteFault, SimDisk};
use crate::store::conformance::{BLOCK_SIZE, CAPACITY, OPTIONS, block, content};
use crate::{BlockRef, BlockState, BlockStore, Error, Mfile, PeerId, PeerIdentity, Seal};

const DIR: &str = "/data";
const PEER: PeerId = PeerId(uuid::Uuid::from_u128(1));

fn open(disk: &SimDisk) -> Result<Mfile, Error> {
    let identity = PeerIdentity::open(disk.shared(), Path::new(DIR), PEER)?;
    Mfile::open(Arc::new(identity), OPTIONS)
}

fn new_store() -> (SimDisk, Mfile) {
    let disk = SimDisk::new(5, 1 << 20);
    let store = open(&disk).unwrap();
    (disk, store)
}

fn read(store: &Mfile, block: BlockRef, length: usize) -> Vec<u8> {
    let mut buffer = vec![0; length];
    store.read(block, 0, &mut buffer).unwrap();
    buffer
}

#[test]
fn an_append_and_its_sync_cost_one_write_and_one_fdatasync() {
    let (disk, store) = new_store();
    store.append(block(1), 0, &[1; 512]).unwrap();
    store.sync().unwrap();
    let before = disk.counts();
    store.append(block(1), 512, &[2; 512]).unwrap();
    store.sync().unwrap();
    let after = disk.counts();
    assert_eq!(after.writes - before.writes, 1);
    assert_eq!(after.syncs - before.syncs, 1);
    assert_eq!(after.reads, before.reads);
    read(&store, block(1), 100);
    assert_eq!(disk.counts().reads - before.reads, 1);
    store.sync().unwrap();
    assert_eq!(disk.counts().syncs, after.syncs, "there was nothing to sync");
}

#[test]
fn sealing_a_block_and_starting_the_next_sync_each_file_once() {
    let (disk, store) = new_store();
    store.append(block(1), 0, &[1; 512]).unwrap();
    store.sync().unwrap();
    let before = disk.counts();
    store.seal(block(1), Seal::of(&[1; 512])).unwrap();
    store.append(block(2), 0, &[2; 512]).unwrap();
    store.sync().unwrap();
    assert_eq!(disk.counts().syncs - before.syncs, 3);
}

#[test]
fn open_blocks_are_unsettled_after_a_restart_and_can_be_sealed() {
    let (disk, store) = new_store();
    let bytes = content(1, 1000);
    store.append(block(1), 0, &bytes).unwrap();
    store.append(block(2), 0, &bytes).unwrap();
    store.put(block(3), &bytes).unwrap();
    store.sync().unwrap();
    let disk = disk.after_crash(0);
    let store = open(&disk).unwrap();
    assert_eq!(store.state(block(1)), Some(BlockState::Unsettled));
    assert_eq!(store.state(block(3)), Some(BlockState::Sealed(Seal::of(&bytes))));
    let refused = store.append(block(1), 1000, &[1]).unwrap_err();
    assert!(matches!(refused, Error::Unsettled { .. }));
    assert_eq!(read(&store, block(1), BLOCK_SIZE as usize)[..1000], bytes);
    store.seal(block(1), Seal::of(&bytes[..600])).unwrap();
    store.put(block(2), &bytes).unwrap();
    store.sync().unwrap();
    let store = open(&disk.after_crash(0)).unwrap();
    assert_eq!(store.state(block(1)), Some(BlockState::Sealed(Seal::of(&bytes[..600]))));
    assert_eq!(store.state(block(2)), Some(BlockState::Sealed(Seal::of(&bytes))));
    assert_eq!(store.used_blocks(), 3);
}

#[test]
fn data_of_a_killed_process_is_synced_at_the_next_start() {
    let (disk, store) = new_store();
    store.append(block(1), 0, &[1; 512]).unwrap();
    store.sync().unwrap();
    store.append(block(1), 512, &[2; 512]).unwrap();
    drop(store);
    let store = open(&disk).unwrap();
    assert_eq!(store.state(block(1)), Some(BlockState::Unsettled));
    // Opening the store synced the data that was only in the cache.
    let store = open(&disk.after_crash(0)).map(|after| (store, after)).unwrap().1;
    assert_eq!(read(&store, block(1), 1024)[512..], [2; 512]);
}

#[test]
fn after_a_failed_sync_nothing_is_acknowledged() {
    // The operations of a sync after a new block and a delete: 1 sync the data, 2 write a map entry, 3
    // sync it, 4 and 5 write two seal entries, 6 sync them.
    for nth in 1..=6 {
        let (disk, store) = new_store();
        store.put(block(1), &[1; 100]).unwrap();
        store.put(block(2), &[2; 100]).unwrap();
        store.sync().unwrap();
        store.append(block(3), 0, &[3; 100]).unwrap();
        store.delete(block(1)).unwrap();
        disk.fail(nth, Fault::Io);
        let refused = store.sync();
        assert!(matches!(refused, Err(Error::Io { .. })), "{nth}: {refused:?}");
        for refused in [
            store.sync(),
            store.append(block(3), 100, &[3]),
            store.append(block(4), 0, &[3]),
            store.put(block(2), &[1]),
            store.seal(block(3), Seal::of(&[3; 100])),
            store.delete(block(2)).map(|_| ()),
        ] {
            assert!(matches!(refused, Err(Error::Poisoned { .. })), "{nth}: {refused:?}");
        }
        assert_eq!(read(&store, block(2), 100), [2; 100], "reads still work");
    }
}

#[test]
fn a_restart_after_a_failed_sync_does_not_trust_the_cache() {
    for seed in 0..32 {
        let disk = SimDisk::new(seed, 1 << 20);
        let store = open(&disk).unwrap();
        let bytes = content(seed, 4096);
        store.append(block(1), 0, &bytes[..512]).unwrap();
        store.sync().unwrap();
        store.append(block(1), 512, &bytes[512..]).unwrap();
        disk.fail(1, Fault::Io);
        store.sync().unwrap_err();
        drop(store);
        // The process restarts on the same machine, which still has all the data in its cache.
        let store = open(&disk).unwrap();
        let sealed = store.seal(block(1), Seal::of(&bytes)).and_then(|()| store.sync());
        if sealed.is_ok() {
            let store = open(&disk.after_crash(0)).unwrap();
            assert_eq!(read(&store, block(1), 4096), bytes);
        }
    }
}

#[test]
fn a_failed_write_affects_only_its_call() {
    let (disk, store) = new_store();
    store.append(block(1), 0, &[1; 100]).unwrap();
    for fault in [Fault::Io, Fault::NoSpace] {
        disk.fail(1, fault);
        store.append(block(1), 100, &[2; 100]).unwrap_err();
        disk.fail(1, fault);
        store.append(block(2), 0, &[2; 100]).unwrap_err();
        disk.fail(1, fault);
        store.put(block(1), &[2; 100]).unwrap_err();
        disk.fail(1, fault);
        store.put(block(3), &[2; 100]).unwrap_err();
    }
    assert_eq!(store.used_blocks(), 1);
    assert_eq!((store.state(block(2)), store.list(None, 9).len()), (None, 1));
    store.append(block(1), 100, &[3; 100]).unwrap();
    for index in 2..=CAPACITY {
        store.append(block(index), 0, &[1]).unwrap();
    }
    store.sync().unwrap();
    assert_eq!(read(&store, block(1), 200)[100..], [3; 100]);
    disk.fail_read(1);
    store.read(block(1), 0, &mut [0]).unwrap_err();
    store.read(block(1), 0, &mut [0]).unwrap();
}

#[test]
fn a_copy_that_is_only_in_the_cache_is_noticed() {
    let (disk, store) = new_store();
    let bytes = content(1, 1000);
    disk.fail_silently(1, SilentWriteFault::Lost);
    store.put(block(1), &bytes).unwrap();
    store.sync().unwrap();
    assert_eq!(read(&store, block(1), 1000), bytes);
    let mut found = vec![0; 1000];
    store.read_from_disk(block(1), &mut found).unwrap();
    assert_ne!(found, bytes);
}

#[test]
fn an_unreadable_sector_below_a_table_is_an_error() {
    for table in ["map", "seal"] {
        let (disk, store) = new_store();
        store.put(block(1), &[1; 100]).unwrap();
        store.sync().unwrap();
        disk.lose_sector(Path::new(&format!("/data/block/{table}-current.blk")), 0);
        // Changing an entry needs the rest of its sector.
        store.put(block(2), &[1; 100]).unwrap();
        let refused = store.sync().unwrap_err();
        assert!(refused.is_failed_write(), "{refused}");
        drop(store);
        let refused = open(&disk).err().unwrap();
        assert!(refused.is_of_disk(), "{refused}");
    }
}

#[test]
fn a_lost_sector_of_the_only_block_does_not_condemn_the_disk() {
    let (disk, store) = new_store();
    store.put(block(1), &[1; 100]).unwrap();
    store.sync().unwrap();
    disk.lose_sector(Path::new("/data/block/data-current.blk"), 0);
    store.read(block(1), 0, &mut [0]).unwrap_err();
    store.check_reads().unwrap();
}

#[test]
fn a_short_block_is_put_over_a_lost_sector() {
    let (disk, store) = new_store();
    disk.lose_sector(Path::new("/data/block/data-current.blk"), 0);
    store.put(block(1), &[1; 100]).unwrap();
    let mut found = [0; 100];
    store.read(block(1), 0, &mut found).unwrap();
    assert_eq!(found, [1; 100]);
}

#[test]
fn a_disk_that_reads_something_can_read() {
    let (disk, store) = new_store();
    let data = Path::new("/data/block/data-current.blk");
    store.check_reads().unwrap();
    for index in 0..CAPACITY {
        store.put(block(index), &[1; 100]).unwrap();
    }
    store.sync().unwrap();
    disk.lose_sector(data, 0);
    store.check_reads().unwrap();
    store.read(block(0), 0, &mut [0]).unwrap_err();
    disk.fail_reads(true);
    store.check_reads().unwrap_err();
    disk.fail_reads(false);
    store.check_reads().unwrap();
    let before = disk.counts().syncs;
    store.check_syncs().unwrap();
    assert_eq!(disk.counts().syncs, before + 1);
}

#[test]
fn a_block_with_a_damaged_seal_entry_is_unsettled() {
    let (disk, store) = new_store();
    let bytes = content(1, 1000);
    store.put(block(1), &bytes).unwrap();
    store.put(block(2), &bytes).unwrap();
    store.sync().unwrap();
    drop(store);
    disk.corrupt(Path::new("/data/block/seal-current.blk"), 2);
    disk.corrupt(Path::new("/data/block/map-current.blk"), 24 + 5);
    let store = open(&disk).unwrap();
    // Slot 0 has a damaged seal entry, slot 1 a damaged map entry.
    assert_eq!(store.state(block(1)), Some(BlockState::Unsettled));
    assert_eq!(store.list(None, 9), [], "the name may be wrong");
    assert!(store.may_hide_blocks());
    store.seal(block(1), Seal::of(&bytes)).unwrap();
    store.put(block(2), &bytes).unwrap();
    store.sync().unwrap();
    drop(store);
    let store = open(&disk).unwrap();
    assert_eq!(store.used_blocks(), 2);
    assert!(store.may_hide_blocks(), "slot 1 still has a block without a name");
}

#[test]
fn a_block_with_a_damaged_seal_entry_is_verified_before_use() {
    for offset in 0..16 {
        let (disk, store) = new_store();
        let bytes = content(1, 1000);
        store.put(block(1), &bytes).unwrap();
        store.sync().unwrap();
        drop(store);
        disk.corrupt(Path::new("/data/block/seal-current.blk"), offset);
        disk.corrupt(Path::new("/data/block/data-current.blk"), 700);
        let store = open(&disk).unwrap();
        assert_eq!(store.state(block(1)), Some(BlockState::Unsettled), "byte {offset}");
        // It rejects appends and a seal that does not match its content, but accepts a good copy.
        let refused = store.append(block(1), 1000, &[1]).unwrap_err();
        assert!(matches!(refused, Error::Unsettled { .. }));
        let refused = store.seal(block(1), Seal::of(&bytes)).unwrap_err();
        assert!(matches!(refused, Error::Checksum { .. }));
        store.put(block(1), &bytes).unwrap();
        store.sync().unwrap();
        drop(store);
        let store = open(&disk.after_crash(0)).unwrap();
        assert_eq!(store.state(block(1)), Some(BlockState::Sealed(Seal::of(&bytes))));
        assert_eq!(read(&store, block(1), 1000), bytes);
    }
}

#[test]
fn sealing_detects_corrupt_data() {
    let (disk, store) = new_store();
    let bytes = content(1, 1000);
    store.append(block(1), 0, &bytes).unwrap();
    store.sync().unwrap();
    disk.corrupt(Path::new("/data/block/data-current.blk"), 700);
    // The checksum of the whole content is known from the append. That of a part is computed from
    // disk.
    let refused = store.seal(block(1), Seal::of(&bytes[..999])).unwrap_err();
    assert!(matches!(refused, Error::Checksum { .. }));
    store.put(block(1), &bytes).unwrap();
    assert_eq!(read(&store, block(1), 1000), bytes);
}

#[test]
fn small_appends_to_new_slots_are_padded_further() {
    const BLOCK: u32 = 512 << 10;
    let check = |written, in_new_slot, range, expected| {
        assert_eq!(super::padding(written, in_new_slot, range, BLOCK), expected);
    };
    check(0, true, 0..4096, (128 << 10) - 4096);
    check(128 << 10, true, 4096..8192, 0);
    check(128 << 10, true, (126 << 10)..(130 << 10), 126 << 10);
    check(0, true, BLOCK - 100..BLOCK, 0);
    check(0, true, 0..(17 << 10), 3 << 10);
    check(0, false, 0..4608, 3584);
    check(8192, false, 4608..8192, 0);
    check(8192, false, 4608..9216, 3072);
    assert_eq!(super::padding(0, true, 0..100, 2048), 1948);
}
