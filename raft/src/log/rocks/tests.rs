//! What a crash, a bad disk or a cleaner can do to the files of a log.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

use tempfile::TempDir;

use super::files::{Files, Name};
use super::*;

/// The first bytes of a record reached the disk, and the others did not.
fn torn_record() -> Vec<u8> {
    [&[1, 2, 3, 4, 200, 0, 1][..], &[1; 60], &[0; 140]].concat()
}

type Edit = Box<dyn FnOnce(&mut Vec<u8>)>;

/// The folder of a log, which is in a folder of its own.
struct Log(TempDir);

impl Log {
    /// 100 synced entries: 50 in a table, and 50 in the write-ahead log. Two unsynced writes follow them.
    fn new() -> Self {
        let log = Self(TempDir::new().unwrap());
        fs::create_dir(log.dir()).unwrap();
        let first = log.open().unwrap();
        first.write(&[Change::PutValue { name: "vote", value: &[1] }], true).unwrap();
        append(&*first, 0..50);
        drop(first);
        let open = log.open().unwrap();
        append(&*open, 50..100);
        for _ in 0..2 {
            open.write(&[Change::PutValue { name: "committed", value: &[7; 100] }], false).unwrap();
        }
        log
    }

    fn dir(&self) -> PathBuf {
        self.0.path().join("log")
    }

    fn open(&self) -> Result<Box<dyn Records>, Cause> {
        RocksStorage.open(&self.dir())
    }

    fn files(&self) -> Files {
        Files::list(&self.dir()).unwrap()
    }

    fn wal(&self) -> PathBuf {
        self.files().wals(0).last().unwrap().path(&self.dir())
    }

    fn manifest(&self) -> PathBuf {
        Name::Manifest(self.files().current.unwrap()).path(&self.dir())
    }

    fn names(&self) -> Vec<String> {
        let files = fs::read_dir(self.dir()).unwrap().map(|file| file.unwrap().file_name());
        let mut names: Vec<_> = files.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// Asserts that it can be read and opened, and has so many entries.
    #[track_caller]
    fn assert_sound(&self, count: u64) {
        let indexes = |log: &dyn Records| -> Vec<_> {
            log.entries(0).unwrap().map(|entry| entry.unwrap().0).collect()
        };
        let expected = Vec::from_iter(0..count);
        assert_eq!(indexes(&*RocksStorage.peek(&self.dir()).unwrap().unwrap()), expected);
        assert_eq!(indexes(&*self.open().unwrap()), expected);
    }

    /// Asserts that it is refused as damaged, also at the second attempt.
    #[track_caller]
    fn assert_damaged(&self) {
        for _ in 0..2 {
            let source = self.open().err().expect("a refusal");
            let error = crate::Error::Log { dir: self.dir(), source };
            assert!(error.is_damage(), "{error:?}");
        }
    }
}

fn append(log: &dyn Records, indexes: std::ops::Range<u64>) {
    for index in indexes {
        log.write(&[Change::PutEntry { index, value: &[1; 1000] }], true).unwrap();
    }
}

/// Changes a file in place, as a disk does.
fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    File::create(path).unwrap().write_all(&bytes).unwrap();
}

/// Damages some bytes, which begin so far from the end.
fn spoil(from_end: usize) -> impl FnOnce(&mut Vec<u8>) {
    move |bytes| {
        let at = bytes.len() - from_end;
        bytes[at..at + 10].iter_mut().for_each(|byte| *byte ^= 0xff);
    }
}

#[test]
fn whatever_follows_the_last_sync_is_dropped() {
    let tears: [Edit; 5] = [
        Box::new(|bytes| bytes.extend(torn_record())),
        Box::new(|bytes| bytes.extend([0; 100_000])),
        Box::new(|bytes| bytes.truncate(bytes.len() - 150)),
        Box::new(spoil(50)),
        // An intact write follows this one.
        Box::new(spoil(200)),
    ];
    for tear in tears {
        let log = Log::new();
        edit(&log.wal(), tear);
        log.assert_sound(100);
        append(&*log.open().unwrap(), 100..101);
        log.assert_sound(101);
    }
}

#[test]
fn a_torn_manifest_is_cut_back() {
    let tails = [torn_record(), vec![0; 5000], [vec![0; 50], torn_record()].concat()];
    for (tail, has_record) in tails.iter().flat_map(|tail| [(tail, true), (tail, false)]) {
        let log = Log::new();
        if !has_record {
            fs::remove_file(log.dir().join(acknowledged::NAME)).unwrap();
        }
        edit(&log.manifest(), |bytes| bytes.extend(tail));
        log.assert_sound(100);
    }
}

#[test]
fn a_start_that_was_cut_after_it_began_a_new_write_ahead_log_is_repeated() {
    for has_record in [true, false] {
        let log = Log::new();
        edit(&log.wal(), |bytes| bytes.extend(torn_record()));
        let read = |name: String| (fs::read(log.dir().join(&name)).unwrap(), name);
        let before: Vec<_> = log.names().into_iter().map(read).collect();
        // Of all that this start writes, only the new write-ahead log stays, with its empty record.
        drop(log.open().unwrap());
        let (wal, begun) = (log.wal(), fs::read(log.wal()).unwrap());
        assert!(!begun.is_empty());
        fs::remove_dir_all(log.dir()).unwrap();
        fs::create_dir(log.dir()).unwrap();
        for (bytes, name) in before.iter().filter(|it| has_record || it.1 != acknowledged::NAME) {
            fs::write(log.dir().join(name), bytes).unwrap();
        }
        fs::write(wal, begun).unwrap();
        log.assert_sound(100);
    }
}

#[test]
fn the_loss_of_a_synced_write_is_damage_wherever_it_is() {
    let losses: [Edit; 4] = [
        Box::new(spoil(30_000)),
        // The last synced write, with nothing after it.
        Box::new(|bytes| bytes.truncate(bytes.len() - 500)),
        Box::new(spoil(500)),
        Box::new(Vec::clear),
    ];
    for loss in losses {
        let log = Log::new();
        edit(&log.wal(), loss);
        log.assert_damaged();
    }
}

#[test]
fn zeros_that_rocksdb_would_skip_are_damage() {
    let log = Log::new();
    let open = Rocks::writable(Lock::take(&log.dir()).unwrap()).unwrap();
    let first = log.wal();
    open.write(&[Change::PutValue { name: "vote", value: &[2] }], true).unwrap();
    append(&open, 100..101);
    // The vote keeps the first write-ahead log in use.
    open.db.flush_cf(open.log().unwrap()).unwrap();
    append(&open, 101..102);
    drop(open);
    assert_ne!(first, log.wal());
    edit(&first, |bytes| bytes.fill(0));
    log.assert_damaged();
}

#[test]
fn a_record_that_an_older_version_has_left_alone_excuses_nothing() {
    let log = Log::new();
    let record = log.dir().join(acknowledged::NAME);
    let stale = fs::read(&record).unwrap();
    append(&*log.open().unwrap(), 100..110);
    fs::write(record, stale).unwrap();
    edit(&log.wal(), spoil(5000));
    log.assert_damaged();
}

#[test]
fn a_manifest_that_has_lost_its_synced_end_is_damaged() {
    let losses: [Edit; 2] =
        [Box::new(spoil(12)), Box::new(|bytes| bytes.truncate(bytes.len() - 1))];
    for loss in losses {
        let log = Log::new();
        edit(&log.manifest(), loss);
        log.assert_damaged();
    }
}

#[test]
fn damage_in_a_table_is_found_at_the_start() {
    let log = Log::new();
    let paths = log.files().names.into_iter().filter(|name| matches!(name, Name::Table(_)));
    let table =
        paths.map(|name| name.path(&log.dir())).max_by_key(|it| it.metadata().unwrap().len());
    edit(&table.unwrap(), spoil(30_000));
    log.assert_damaged();
}

#[test]
fn without_a_record_only_the_last_write_may_be_damaged() {
    for (from_end, is_sound) in [(50, true), (30_000, false)] {
        let log = Log::new();
        fs::remove_file(log.dir().join(acknowledged::NAME)).unwrap();
        edit(&log.wal(), spoil(from_end));
        if is_sound { log.assert_sound(100) } else { log.assert_damaged() }
    }
}

#[test]
fn a_closed_log_can_lose_any_one_file() {
    for at in 0..Log::new().names().len() {
        let log = Log::new();
        fs::remove_file(log.dir().join(&log.names()[at])).unwrap();
        log.assert_sound(100);
    }
}

#[test]
fn a_file_that_is_lost_with_its_spare_is_damage() {
    for at in 0..Log::new().files().names.len() {
        let log = Log::new();
        let name = log.files().names.into_iter().nth(at).unwrap();
        for path in [name.path(&log.dir()), name.spare(&log.dir())] {
            fs::remove_file(path).unwrap();
        }
        log.assert_damaged();
        if let Name::Manifest(_) = name {
            RocksStorage::salvage(&log.dir()).unwrap();
            log.assert_sound(100);
        }
    }
}

#[test]
fn what_is_before_the_damage_is_salvaged() {
    let log = Log::new();
    edit(&log.wal(), spoil(500));
    RocksStorage::salvage(&log.dir()).unwrap();
    log.assert_sound(99);
}

/// Lets `lose` change the files of an open log, which must notice it and write everything again.
#[track_caller]
fn assert_rewritten(lose: impl FnOnce(&Log)) {
    let log = Log::new();
    let open = log.open().unwrap();
    append(&*open, 100..110);
    assert!(open.tend().unwrap());
    lose(&log);
    assert!(!open.tend().unwrap(), "{:?}", log.names());
    open.copy().unwrap();
    let open = open.switch_to_copy().unwrap();
    assert!(open.tend().unwrap());
    append(&*open, 110..111);
    drop(open);
    log.assert_sound(111);
    assert_eq!(fs::read_dir(log.0.path()).unwrap().count(), 1, "no copy is left");
}

#[test]
fn an_open_log_writes_lost_files_again() {
    for part in [".log", ".spare", ".sst", "MANIFEST", "CURRENT", acknowledged::NAME] {
        assert_rewritten(|log| {
            let name = log.names().into_iter().find(|name| name.contains(part)).unwrap();
            fs::remove_file(log.dir().join(name)).unwrap();
        });
    }
    assert_rewritten(|log| edit(&log.wal(), Vec::clear));
    assert_rewritten(|log| fs::remove_dir_all(log.dir()).unwrap());
}

#[test]
fn an_open_log_notices_a_file_that_was_emptied_before_its_next_write() {
    let log = Log::new();
    let open = log.open().unwrap();
    append(&*open, 100..110);
    assert!(open.tend().unwrap());
    edit(&log.wal(), Vec::clear);
    append(&*open, 110..130);
    assert_eq!([(); 3].map(|()| open.tend().unwrap()), [false; 3]);
    open.copy().unwrap();
    drop(open.switch_to_copy().unwrap());
    log.assert_sound(130);
}

#[test]
fn spares_follow_the_files_that_are_needed() {
    let log = Log::new();
    let open = Rocks::writable(Lock::take(&log.dir()).unwrap()).unwrap();
    let first = log.files().spares;
    append(&open, 100..110);
    open.db.flush_cf(open.log().unwrap()).unwrap();
    open.db.compact_range_cf(open.log().unwrap(), None::<&[u8]>, None::<&[u8]>);
    assert!(open.tend().unwrap());
    drop(open);
    let Files { names, spares, .. } = log.files();
    assert_eq!(spares, names);
    assert!(!first.is_subset(&spares), "{first:?}, then {spares:?}");
}
