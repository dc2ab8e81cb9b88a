//! The intent log, apart from crashes at every step.

use super::*;
use crate::MfileOptions;
use crate::disk::Disk;

const DATA: &str = "/data/block/data-current.blk";
const FIRST_ENTRY: u64 = OPTIONS.capacity_bytes + 4096;

/// Its only block is in the log, and not in the tables.
fn logging_store() -> (SimDisk, Mfile) {
    let (disk, store) = new_store();
    store.start_intent_log().unwrap();
    store.put(block(1), &[1; 100]).unwrap();
    store.sync().unwrap();
    (disk, store)
}

#[test]
fn any_changes_cost_one_sync() {
    let (disk, store) = logging_store();
    let before = disk.counts().syncs;
    store.append(block(2), 0, &[2; 512]).unwrap();
    store.seal(block(2), Seal::of(&[2; 512])).unwrap();
    store.append(block(3), 0, &[3; 512]).unwrap();
    store.put(block(1), &[4; 100]).unwrap();
    store.delete(block(3)).unwrap();
    store.sync().unwrap();
    assert_eq!(disk.counts().syncs - before, 1);
    assert_eq!(open(&disk.after_crash(0)).unwrap().list(None, 9), store.list(None, 9));
}

#[test]
fn a_copy_that_rots_after_its_sync_keeps_its_seal() {
    let (disk, store) = logging_store();
    disk.corrupt(Path::new(DATA), store.place_of(block(1)).unwrap());
    assert_eq!(open(&disk.after_kill()).unwrap().state(block(1)), store.state(block(1)));
}

#[test]
fn a_damaged_entry_costs_one_block_and_is_remembered() {
    let (disk, store) = logging_store();
    store.put(block(2), &[2; 100]).unwrap();
    store.sync().unwrap();
    let mut disk = disk.after_crash(1);
    (30..33).for_each(|at| disk.corrupt(Path::new(DATA), FIRST_ENTRY + at));
    (0..3).for_each(|at| disk.corrupt(Path::new(DATA), OPTIONS.capacity_bytes + at));
    for _ in 0..2 {
        let store = open(&disk).unwrap();
        assert!(store.may_hide_blocks());
        assert_eq!((store.state(block(1)), read(&store, block(2), 100)), (None, vec![2; 100]));
        disk = disk.after_crash(0);
    }
}

#[test]
fn zeros_before_a_confirmation_do_not_end_the_log() {
    let (disk, store) = logging_store();
    store.put(block(2), &[2; 100]).unwrap();
    store.sync().unwrap();
    let file = disk.open(Path::new(DATA)).unwrap();
    file.write_at(FIRST_ENTRY, &[0; 128]).and_then(|()| file.sync()).unwrap();
    let store = open(&disk.after_crash(0)).unwrap();
    assert!(store.may_hide_blocks());
    assert_eq!((store.state(block(1)), read(&store, block(2), 100)), (None, vec![2; 100]));
}

#[test]
fn a_lost_write_of_the_header_undoes_no_later_change() {
    for restarts in [false, true] {
        let (mut disk, mut store) = logging_store();
        let former_place = store.place_of(block(1));
        store.put(block(1), &[3; 100]).and_then(|()| store.sync()).unwrap();
        let mut header = [0; 4096];
        disk.open(Path::new(DATA)).unwrap().read_at(OPTIONS.capacity_bytes, &mut header).unwrap();
        if restarts {
            disk = disk.after_kill();
            store = open(&disk).unwrap();
        }
        store.write_back().unwrap();
        store.put(block(2), &[2; 100]).unwrap();
        assert_eq!(store.place_of(block(2)), former_place);
        store.delete(block(1)).unwrap();
        disk.open(Path::new(DATA)).unwrap().write_at(OPTIONS.capacity_bytes, &header).unwrap();
        store.sync().unwrap();
        assert_eq!(open(&disk.after_crash(0)).unwrap().list(None, 9), store.list(None, 9));
    }
}

#[test]
fn a_write_back_is_due_before_the_log_is_full() {
    let (_disk, store) = logging_store();
    store.record_synced_lengths().unwrap();
    store.write_back().unwrap();
    let flush = |offset| {
        store.append(block(7), offset, &[7]).and_then(|()| store.sync()).unwrap();
        store.is_write_back_due()
    };
    let due = (0..100).find(|offset| flush(*offset)).unwrap();
    assert!(due > 8 && flush(due + 1), "the log has room for more after {due} flushes");
    store.write_back().unwrap();
    assert!(!store.is_write_back_due());
}

#[test]
fn the_log_outlasts_the_superblock() {
    let disk = logging_store().0.after_crash(0);
    let identity = PeerIdentity::open(disk.shared(), Path::new(DIR), PEER).unwrap();
    identity.bind_cluster(uuid::Uuid::from_u128(3)).unwrap();
    disk.remove(Path::new("/data/block/superblock")).unwrap();
    assert_eq!(Mfile::size_of(&identity).unwrap(), Some(OPTIONS.capacity_bytes));
    assert_eq!(read(&Mfile::open(Arc::new(identity), OPTIONS).unwrap(), block(1), 100), [1; 100]);
}

#[test]
fn a_store_grows_over_its_log_despite_a_crash() {
    let capacity_bytes = OPTIONS.capacity_bytes + u64::from(BLOCK_SIZE);
    let grow = |disk: &SimDisk| {
        let identity = PeerIdentity::open(disk.shared(), Path::new(DIR), PEER)?;
        let store = Mfile::open(Arc::new(identity), MfileOptions { capacity_bytes, ..OPTIONS })?;
        store.start_intent_log().map(|()| store)
    };
    let base = logging_store().0;
    for operations in 0.. {
        let disk = base.after_crash(0);
        disk.crash_after(operations);
        let has_grown = grow(&disk).is_ok();
        for seed in 0..6 {
            let store = grow(&disk.after_crash(seed)).unwrap();
            assert_eq!((store.stored_blocks(), read(&store, block(1), 100)), (1, vec![1; 100]));
            assert!(!store.may_hide_blocks());
        }
        if has_grown {
            break;
        }
    }
}

#[test]
fn a_store_goes_on_without_a_log_while_its_file_system_is_full() {
    let (disk, store) = new_store();
    disk.fail(1, Fault::NoSpace);
    assert!(!store.start_intent_log().unwrap_err().is_failed_write());
    store.put(block(1), &[1; 100]).unwrap();
    store.sync().unwrap();
    store.start_intent_log().unwrap();
    assert_eq!(read(&open(&disk.after_crash(0)).unwrap(), block(1), 100), [1; 100]);
}

#[test]
fn the_sync_of_another_caller_counts() {
    let (disk, store) = logging_store();
    store.append(block(2), 0, &[2; 512]).unwrap();
    let number = store.next_sync();
    store.check_syncs().unwrap();
    store.append(block(3), 0, &[3; 512]).unwrap();
    let before = disk.counts().syncs;
    store.sync_through(number).unwrap();
    assert_eq!(disk.counts().syncs, before);
    assert_eq!(read(&open(&disk.after_crash(0)).unwrap(), block(2), 512), [2; 512]);
}

#[test]
fn a_synced_length_costs_no_sync_and_outlasts_the_process() {
    let (disk, store) = new_store();
    store.append(block(1), 0, &[1; 512]).unwrap();
    store.record_synced_lengths().unwrap();
    let before = disk.counts().syncs;
    for offset in [0, 512] {
        store.append(block(2), offset, &[2; 512]).and_then(|()| store.sync()).unwrap();
    }
    store.sync().unwrap();
    assert_eq!(disk.counts().syncs - before, 2);
    store.append(block(2), 1024, &[2; 512]).unwrap();
    let lengths = |disk| [1, 2].map(|index| open(&disk).unwrap().synced_length(block(index)));
    assert_eq!(lengths(disk.after_crash(0)), [None, Some(512)]);
    assert_eq!(lengths(disk.after_kill()), [None, Some(1024)]);
}

#[test]
fn a_store_goes_on_recording_synced_lengths_after_a_restart() {
    let (disk, store) = new_store();
    store.record_synced_lengths().unwrap();
    let disk = disk.after_crash(0);
    let store = open(&disk).unwrap();
    store.start_intent_log().unwrap();
    store.append(block(1), 0, &[1; 512]).and_then(|()| store.write_back()).unwrap();
    assert_eq!(open(&disk.after_crash(0)).unwrap().synced_length(block(1)), Some(512));
}
