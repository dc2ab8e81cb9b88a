//! The log in RocksDB, opened so that a crash loses nothing that was synced.
//!
//! Two column families: `raft_log` maps indexes, u64 big-endian, to entries; `raft_meta` maps names
//! to values. [`files`] lists what is in the folder. [`check`] tells a torn write from a damaged log when it is opened, and
//! [`file_guard`] looks after the files while it is open.

mod acknowledged;
mod check;
mod file_guard;
mod files;
mod framing;
mod options;
#[cfg(test)]
mod tests;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use torus_base::replace_dir;
use torus_rocksdb::{ColumnFamily, DB, Direction, IteratorMode, WriteBatch, WriteOptions};

use self::acknowledged::Acknowledged;
use self::file_guard::FileGuard;
use self::files::Lock;
use self::options::{
    LOG, META, families, open_for_reading, options, unreadable_is_damaged, with_kind,
};
use crate::error::DecodeError;
use crate::small_file::if_present;
use crate::storage::{Cause, Change, Entries, Records, Storage};

/// A copy is written in batches of about this many bytes.
const COPY_BATCH_SIZE: usize = 1 << 20;
/// The folder extensions for a new copy of the log, and for the old log that it replaces.
const NEW: &str = "new";
const OLD: &str = "old";

/// The production storage.
#[derive(Clone, Copy, Debug, Default)]
pub struct RocksStorage;

impl RocksStorage {
    /// Makes what is left of the damaged log in `dir` readable. It may then lack entries and votes, so its node must never
    /// be started again.
    pub(crate) fn salvage(dir: &Path) -> io::Result<()> {
        let lock = Lock::take(dir)?;
        check::expect_nothing(&lock)?;
        match Rocks::verify(&lock) {
            // This writes a new manifest for the tables and the write-ahead logs that can be read.
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                Acknowledged::default().store(dir)?;
                DB::repair(&options(), dir).map_err(with_kind)
            }
            verified => verified,
        }
    }
}

impl Storage for RocksStorage {
    fn open(&self, dir: &Path) -> Result<Box<dyn Records>, Cause> {
        let lock = Lock::take(dir)?;
        Rocks::verify(&lock).map_err(unreadable_is_damaged)?;
        remove_copies(dir)?;
        Ok(Box::new(Rocks::writable(lock)?))
    }

    fn peek(&self, dir: &Path) -> Result<Option<Box<dyn Records>>, Cause> {
        let db = match Lock::take(dir) {
            Ok(lock) => check::open_checked(&lock).map_err(unreadable_is_damaged)?,
            // The process that has the log open has already checked it.
            Err(error) if error.kind() == ErrorKind::WouldBlock => Some(open_for_reading(dir)?),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(error.into()),
        };
        Ok(db.and_then(Rocks::read_only).map(|found| Box::new(found) as Box<dyn Records>))
    }

    fn exists(&self, dir: &Path) -> bool {
        dir.exists()
    }
}

struct Rocks {
    db: DB,
    /// `None` if the log is open only for reading.
    file_guard: Option<FileGuard>,
}

impl Rocks {
    /// Wraps a read-only database. `None` if nothing was ever written to it.
    fn read_only(db: DB) -> Option<Self> {
        db.cf_handle(META).is_some().then_some(Self { db, file_guard: None })
    }

    /// Opens the log for writing. It must have been checked, because RocksDB drops whatever follows damage.
    fn writable(lock: Lock) -> io::Result<Self> {
        let file_guard = FileGuard::new(lock)?;
        let dir = file_guard.dir();
        let db = DB::open_cf_descriptors(&options(), dir, families()).map_err(with_kind)?;
        // RocksDB has moved all that it found to synced tables (`avoid_flush_during_recovery` is off).
        file_guard.acknowledge(&db)?;
        file_guard.tend(&db)?;
        Ok(Self { db, file_guard: Some(file_guard) })
    }

    /// Checks a log, and reads all of it. Damage in a table would otherwise stop the node later, and again after every start.
    fn verify(lock: &Lock) -> io::Result<()> {
        let Some(found) = check::open_checked(lock)?.and_then(Self::read_only) else {
            return Ok(());
        };
        for name in [LOG, META] {
            let mut items = found.db.iterator_cf(found.family(name)?, IteratorMode::Start);
            items.try_for_each(|item| item.map(drop).map_err(with_kind))?;
        }
        Ok(())
    }

    /// Writes everything to a new log in `dir`; durable on return.
    fn copy_to(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir(dir)?;
        let copy = Self::writable(Lock::take(dir)?)?;
        let mut batch = WriteBatch::default();
        for name in [LOG, META] {
            for item in self.db.iterator_cf(self.family(name)?, IteratorMode::Start) {
                let (key, value) = item.map_err(with_kind)?;
                batch.put_cf(copy.family(name)?, key, value);
                if batch.size_in_bytes() >= COPY_BATCH_SIZE {
                    copy.write_batch(std::mem::take(&mut batch), false)?;
                }
            }
        }
        copy.write_batch(batch, true)
    }

    fn write_batch(&self, batch: WriteBatch, sync: bool) -> io::Result<()> {
        let mut options = WriteOptions::default();
        options.set_sync(sync);
        self.db.write_opt(batch, &options).map_err(io::Error::other)?;
        if sync { self.file_guard()?.acknowledge(&self.db) } else { Ok(()) }
    }

    fn file_guard(&self) -> io::Result<&FileGuard> {
        self.file_guard.as_ref().ok_or_else(|| io::Error::other("the log is open only for reading"))
    }

    fn log(&self) -> io::Result<&ColumnFamily> {
        self.family(LOG)
    }

    fn meta(&self) -> io::Result<&ColumnFamily> {
        self.family(META)
    }

    fn family(&self, name: &str) -> io::Result<&ColumnFamily> {
        self.db.cf_handle(name).ok_or_else(|| io::Error::other(format!("no column family {name}")))
    }
}

impl Records for Rocks {
    fn value(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.db.get_cf(self.meta()?, name).map_err(io::Error::other)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let items = self.db.iterator_cf(self.meta()?, IteratorMode::Start);
        items
            .map(|item| {
                let (key, _) = item.map_err(io::Error::other)?;
                Ok(String::from_utf8_lossy(&key).into_owned())
            })
            .collect()
    }

    fn entries(&self, from: u64) -> io::Result<Entries<'_>> {
        let mode = IteratorMode::From(&from.to_be_bytes(), Direction::Forward);
        Ok(Box::new(self.db.iterator_cf(self.log()?, mode).map(entry)))
    }

    fn last_entry(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        self.db.iterator_cf(self.log()?, IteratorMode::End).next().map(entry).transpose()
    }

    fn write(&self, changes: &[Change<'_>], sync: bool) -> io::Result<()> {
        let log = self.log()?;
        let meta = self.meta()?;
        let mut batch = WriteBatch::default();
        for change in changes {
            match *change {
                Change::PutEntry { index, value } => batch.put_cf(log, index.to_be_bytes(), value),
                Change::RemoveEntries { from, last } => {
                    batch.delete_range_cf(log, from.to_be_bytes(), after(last));
                }
                Change::PutValue { name, value } => batch.put_cf(meta, name, value),
                Change::RemoveValue { name } => batch.delete_cf(meta, name),
            }
        }
        self.write_batch(batch, sync)
    }

    fn tend(&self) -> io::Result<bool> {
        self.file_guard()?.tend(&self.db)
    }

    fn copy(&self) -> io::Result<()> {
        let dir = self.file_guard()?.dir();
        remove_copies(dir)?;
        self.copy_to(&dir.with_extension(NEW))
    }

    fn switch_to_copy(self: Box<Self>) -> io::Result<Box<dyn Records>> {
        let dir = self.file_guard()?.dir().to_owned();
        drop(self);
        // If a crash leaves no log, that counts as damage.
        replace_dir(&dir, &dir.with_extension(NEW), &dir.with_extension(OLD))?;
        remove_copies(&dir)?;
        Ok(Box::new(Self::writable(Lock::take(&dir)?)?))
    }
}

fn remove_copies(dir: &Path) -> io::Result<()> {
    let remove =
        |extension| if_present(fs::remove_dir_all(dir.with_extension(extension))).map(drop);
    [NEW, OLD].into_iter().try_for_each(remove)
}

type Item = Result<(Box<[u8]>, Box<[u8]>), torus_rocksdb::Error>;

fn entry(item: Item) -> io::Result<(u64, Vec<u8>)> {
    let (key, value) = item.map_err(io::Error::other)?;
    let key = key
        .as_ref()
        .try_into()
        .map_err(|_| io::Error::from(DecodeError::Invalid { field: "log key" }))?;
    Ok((u64::from_be_bytes(key), value.into_vec()))
}

/// The key after that of `index`. No log reaches the end of the range.
fn after(index: u64) -> [u8; 8] {
    index.saturating_add(1).to_be_bytes()
}
