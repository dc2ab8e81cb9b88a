//! Tests of the fence table: its format, and its behaviour when the disk crashes or fails.

use std::sync::mpsc;

use super::*;
use crate::disk::{Fault, SimDisk};
use crate::{Mfile, MfileOptions, PeerId};

fn volume(raw: u64) -> VolumeId {
    VolumeId::new(raw).unwrap()
}

fn path() -> PathBuf {
    DataFile::FormerFences.path(Path::new("/data"))
}

fn identity(disk: &SimDisk) -> Result<Arc<PeerIdentity>, Error> {
    let peer = PeerId(uuid::Uuid::from_u128(1));
    PeerIdentity::open(disk.shared(), Path::new("/data"), peer).map(Arc::new)
}

fn new_disk() -> SimDisk {
    let disk = SimDisk::new(1, 1 << 20);
    let options = MfileOptions { block_size: 512, capacity_bytes: 512 };
    Mfile::open(identity(&disk).unwrap(), options).unwrap();
    disk
}

fn open(disk: &SimDisk) -> Result<FenceTable, Error> {
    FenceTable::open(&*identity(disk)?)
}

#[test]
fn golden_bytes() {
    let record = encode_record(volume(5), Epoch(7), 9);
    #[rustfmt::skip]
    let bytes = [
        5, 0, 0, 0, 0, 0, 0, 0,
        7, 0, 0, 0, 0, 0, 0, 0,
        9, 0, 0, 0, 0, 0, 0, 0,
        0, 0, 0, 0,
    ];
    assert_eq!(record[..28], bytes);
    assert_eq!(record[28..], crc32fast::hash(&bytes).to_le_bytes());
    let epochs = BTreeMap::from([(volume(5), Epoch(7)), (volume(6), Epoch(1))]);
    let file = encode(&epochs);
    assert_eq!(file[..12], *b"TORUSFNC\x01\0\0\0");
    assert_eq!(decode(Path::new("f"), &file).unwrap(), (epochs, 2));
}

#[test]
fn every_flipped_bit_is_corrected() {
    let epochs = BTreeMap::from([(volume(5), Epoch(7)), (volume(6), Epoch(1))]);
    let file = encode(&epochs);
    for bit in 0..8 * file.len() {
        let mut bytes = file.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(decode(Path::new("f"), &bytes).unwrap(), (epochs.clone(), 2), "bit {bit}");
    }
}

#[test]
fn every_damaged_byte_is_refused_or_drops_the_last_record() {
    let epochs = BTreeMap::from([(volume(5), Epoch(7)), (volume(6), Epoch(1))]);
    let file = encode(&epochs);
    for index in 0..file.len() {
        let mut bytes = file.clone();
        bytes[index] ^= 0x21;
        match decode(Path::new("f"), &bytes) {
            Err(_) => assert!(index < 2 * LEN),
            Ok((found, 1)) => assert!(2 * LEN <= index && found.len() == 1),
            Ok(found) => panic!("{found:?}"),
        }
    }
    for len in 0..file.len() {
        match decode(Path::new("f"), &file[..len]) {
            Err(_) => assert!(len < LEN),
            Ok((_, records)) => assert_eq!(records, len / LEN - 1),
        }
    }
}

#[test]
fn older_epochs_are_refused() {
    for table in [FenceTable::in_memory(), open(&new_disk()).unwrap()] {
        assert_eq!(table.newest(volume(1)), Epoch(0));
        assert_eq!(table.raise(volume(1), Epoch(3)).unwrap(), Epoch(3));
        assert_eq!(table.raise(volume(1), Epoch(2)).unwrap(), Epoch(3));
        assert_eq!(table.admit(volume(1), Epoch(2)).err(), Some(Epoch(3)));
        drop(table.admit(volume(1), Epoch(3)).unwrap());
        drop(table.admit(volume(2), Epoch(1)).unwrap());
        assert_eq!(table.newest(volume(1)), Epoch(3));
    }
}

#[test]
fn a_raise_waits_for_older_appends() {
    let table = FenceTable::in_memory();
    let (sender, raised) = mpsc::channel();
    std::thread::scope(|scope| {
        let older = table.admit(volume(1), Epoch(1)).unwrap();
        let newer = table.admit(volume(1), Epoch(2)).unwrap();
        let other = table.admit(volume(2), Epoch(1)).unwrap();
        scope.spawn(|| sender.send(table.raise(volume(1), Epoch(2)).unwrap()).unwrap());
        while table.newest(volume(1)) != Epoch(2) {
            std::thread::yield_now();
        }
        assert!(table.admit(volume(1), Epoch(1)).is_err());
        assert!(!table.is_raised(volume(1), Epoch(2)));
        assert!(raised.try_recv().is_err(), "an older append is in progress");
        drop(older);
        assert_eq!(raised.recv().unwrap(), Epoch(2));
        drop((newer, other));
    });
}

#[test]
fn an_acknowledged_raise_survives_a_crash() {
    let base = new_disk();
    for operations in 0.. {
        let disk = base.after_crash(1);
        let mut acknowledged = BTreeMap::new();
        let mut requested = BTreeMap::new();
        let mut raise = |table: &FenceTable, number: u64, epoch: u64| -> Result<(), Error> {
            requested.insert(number, epoch);
            table.raise(volume(number), Epoch(epoch))?;
            acknowledged.insert(number, epoch);
            Ok(())
        };
        disk.crash_after(operations);
        let run = || -> Result<(), Error> {
            let table = open(&disk)?;
            for (number, epoch) in [(1, 1), (2, 5), (1, 2), (1, 3), (3, 1)] {
                raise(&table, number, epoch)?;
            }
            drop(table);
            let table = open(&disk)?;
            raise(&table, 2, 9)
        };
        let done = { run }().is_ok();
        for seed in 0..8 {
            let table = open(&disk.after_crash(seed)).unwrap();
            for (&number, &requested) in &requested {
                let newest = table.newest(volume(number)).0;
                let least = acknowledged.get(&number).copied().unwrap_or(0);
                assert!((least..=requested).contains(&newest), "volume {number}: {newest}");
            }
        }
        if done {
            return;
        }
    }
}

#[test]
fn opening_compacts_the_log() {
    let disk = new_disk();
    let table = open(&disk).unwrap();
    for epoch in 1..100 {
        table.raise(volume(1), Epoch(epoch)).unwrap();
    }
    assert_eq!(disk.content(&path()).len(), 100 * LEN);
    drop(table);
    assert_eq!(open(&disk).unwrap().newest(volume(1)), Epoch(99));
    assert_eq!(disk.content(&path()).len(), 2 * LEN);
}

#[test]
fn after_a_failed_sync_no_raise_succeeds() {
    let disk = new_disk();
    let table = open(&disk).unwrap();
    table.raise(volume(1), Epoch(1)).unwrap();
    disk.fail(2, Fault::Io);
    table.raise(volume(1), Epoch(2)).unwrap_err();
    for epoch in 1..3 {
        let refused = table.raise(volume(1), Epoch(epoch)).unwrap_err();
        assert!(matches!(refused, Error::Poisoned { .. }));
    }
    assert!(matches!(table.raise(volume(2), Epoch(3)), Err(Error::Poisoned { .. })));
    // Older epochs are still rejected, and the failed one does not count as durable.
    assert_eq!(table.admit(volume(1), Epoch(1)).err(), Some(Epoch(2)));
    assert!(table.is_raised(volume(1), Epoch(1)));
    assert!(!table.is_raised(volume(1), Epoch(2)));
    drop(table);
    open(&disk).unwrap().raise(volume(1), Epoch(2)).unwrap();
}

#[test]
fn a_failed_write_affects_only_its_raise() {
    let disk = new_disk();
    let table = open(&disk).unwrap();
    table.raise(volume(1), Epoch(1)).unwrap();
    for fault in [Fault::NoSpace, Fault::Io] {
        disk.fail(1, fault);
        table.raise(volume(2), Epoch(7)).unwrap_err();
        assert!(!table.is_raised(volume(2), Epoch(7)));
    }
    table.raise(volume(1), Epoch(2)).unwrap();
    assert_eq!(table.raise(volume(2), Epoch(1)).unwrap(), Epoch(7));
    let table = open(&disk.after_crash(0)).unwrap();
    assert_eq!((table.newest(volume(1)), table.newest(volume(2))), (Epoch(2), Epoch(7)));
}

#[test]
fn a_restart_after_a_failed_sync_does_not_trust_the_cache() {
    for seed in 0..32 {
        let disk = SimDisk::new(seed, 1 << 20);
        let options = MfileOptions { block_size: 512, capacity_bytes: 512 };
        Mfile::open(identity(&disk).unwrap(), options).unwrap();
        let table = open(&disk).unwrap();
        disk.fail(2, Fault::Io);
        table.raise(volume(1), Epoch(2)).unwrap_err();
        drop(table);
        // The process restarts on the same machine, which still has the record in its cache.
        let table = open(&disk).unwrap();
        let loaded = table.newest(volume(1));
        let found = open(&disk.after_crash(0)).unwrap().newest(volume(1));
        assert_eq!(found, loaded, "seed {seed}");
        table.raise(volume(1), Epoch(2)).unwrap();
        let found = open(&disk.after_crash(0)).unwrap().newest(volume(1));
        assert_eq!(found, Epoch(2));
    }
}

#[test]
fn a_table_that_was_lost_takes_no_raise_until_all_of_it_is_stored() {
    let losses: [fn(&SimDisk); 3] = [
        |disk| disk.corrupt(&path(), 40),
        |disk| disk.remove(&path()).unwrap(),
        |disk| crate::small_file::replace_file(disk, &path(), &[]).unwrap(),
    ];
    for (lose, operations) in losses.iter().flat_map(|lose| (0..8).map(move |it| (lose, it))) {
        let disk = new_disk();
        let table = open(&disk).unwrap();
        table.raise(volume(1), Epoch(5)).unwrap();
        table.raise(volume(2), Epoch(6)).unwrap();
        drop(table);
        lose(&disk);
        disk.sync_dir(Path::new("/data/block")).unwrap();
        let table = open(&disk).unwrap();
        assert!(!table.is_complete() && !table.has_lost(&path()).unwrap());
        table.raise(volume(1), Epoch(1)).unwrap_err();
        table.learn(volume(1), Epoch(5));
        table.learn(volume(2), Epoch(7));
        disk.crash_after(operations);
        let is_stored = table.store().is_ok();
        assert!(is_stored || operations < 7);
        for seed in 0..8 {
            let found = open(&disk.after_crash(seed)).unwrap();
            match found.is_complete() {
                true => assert_eq!([1, 2].map(|it| found.newest(volume(it)).0), [5, 7]),
                false => assert!(!is_stored),
            }
        }
    }
}

/// Raises volumes 1 to `count` at once. Returns those whose raise has succeeded.
fn raise_together(table: &FenceTable, count: u64) -> Vec<u64> {
    std::thread::scope(|scope| {
        let busy = table.log.lock();
        let raise = |it| scope.spawn(move || table.raise(volume(it), Epoch(2)).ok().map(|_| it));
        let raises: Vec<_> = (1..=count).map(raise).collect();
        while (table.waiting.lock().len() as u64) < count {
            std::thread::yield_now();
        }
        drop(busy);
        raises.into_iter().filter_map(|it| it.join().unwrap()).collect()
    })
}

#[test]
fn raises_that_wait_together_share_their_syncs() {
    let syncs = |count| {
        let disk = new_disk();
        let table = open(&disk).unwrap();
        let before = disk.counts().syncs;
        assert_eq!(raise_together(&table, count).len() as u64, count);
        disk.counts().syncs - before
    };
    assert_eq!(syncs(100), syncs(3));
}

#[test]
fn raises_that_were_acknowledged_together_survive_a_crash() {
    for operations in 0.. {
        let disk = new_disk();
        let table = open(&disk).unwrap();
        table.raise(volume(9), Epoch(7)).unwrap();
        disk.crash_after(operations);
        let acknowledged = raise_together(&table, 5);
        for seed in 0..8 {
            let found = open(&disk.after_crash(seed)).unwrap();
            assert!(found.is_complete() && found.newest(volume(9)) == Epoch(7));
            assert!(acknowledged.iter().all(|it| found.is_raised(volume(*it), Epoch(2))));
        }
        if acknowledged.len() == 5 {
            return;
        }
    }
}

#[test]
fn the_file_has_neither_deleted_volumes_nor_many_old_epochs() {
    let disk = new_disk();
    let table = open(&disk).unwrap();
    table.raise(volume(1), Epoch(1)).unwrap();
    for epoch in 1..OUTDATED_MAX + 20 {
        table.raise(volume(2), Epoch(epoch)).unwrap();
    }
    assert!(disk.content(&path()).len() < 30 * LEN);
    table.forget(&[volume(2)]).unwrap();
    assert_eq!(open(&disk.after_crash(0)).unwrap().volumes(), [volume(1)]);
}
