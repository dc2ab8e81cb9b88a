//! The log in RocksDB, opened so that a crash loses nothing that was synced.
//!
//! Two column families: `raft_log` maps indexes, u64 big-endian, to entries; `raft_meta` maps names
//! to values. [`files`] lists what is in the folder. [`check`] tells a torn write from a damaged log when it is opened, and
//! [`keeper`] looks after the files while it is open.

mod acknowledged;
mod check;
mod files;
mod framing;
mod keeper;
mod options;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use torus_rocksdb::{ColumnFamily, DB, Direction, IteratorMode, WriteBatch, WriteOptions};

use self::keeper::Keeper;
use self::options::{LOG, META, families, options, unreadable_is_damaged, with_kind};
use crate::error::DecodeError;
use crate::small_file::{if_present, sync_parent};
use crate::storage::{Cause, Change, Entries, Records, Storage};

/// A copy is written in batches of about this many bytes.
const COPY_BATCH_SIZE: usize = 1 << 20;

/// The production storage.
#[derive(Clone, Copy, Debug, Default)]
pub struct RocksStorage;

impl RocksStorage {
    /// Makes what is left of the damaged log in `dir` readable. It may then lack entries and votes, so its node must never
    /// be started again.
    pub(crate) fn salvage(dir: &Path) -> io::Result<()> {
        check::salvage(dir)
    }
}

impl Storage for RocksStorage {
    fn open(&self, dir: &Path) -> Result<Box<dyn Records>, Cause> {
        if let Some(found) = Rocks::read_only(dir)? {
            found.verify().map_err(unreadable_is_damaged)?;
        }
        Ok(Box::new(Rocks::writable(dir)?))
    }

    fn peek(&self, dir: &Path) -> Result<Option<Box<dyn Records>>, Cause> {
        Ok(Rocks::read_only(dir)?.map(|found| Box::new(found) as Box<dyn Records>))
    }

    fn exists(&self, dir: &Path) -> bool {
        dir.exists()
    }
}

struct Rocks {
    db: DB,
    /// `None` if the log is open only for reading.
    keeper: Option<Keeper>,
}

impl Rocks {
    /// `None` if nothing was ever written.
    fn read_only(dir: &Path) -> io::Result<Option<Self>> {
        let db = check::open_checked(dir).map_err(unreadable_is_damaged)?;
        let db = db.filter(|db| db.cf_handle(META).is_some());
        Ok(db.map(|db| Self { db, keeper: None }))
    }

    /// The log must have been checked, because RocksDB drops whatever follows damage.
    fn writable(dir: &Path) -> io::Result<Self> {
        let keeper = Keeper::new(dir)?;
        let db = DB::open_cf_descriptors(&options(), dir, families()).map_err(with_kind)?;
        // RocksDB has moved all that it found to synced tables (`avoid_flush_during_recovery` is off).
        keeper.acknowledge(&db)?;
        keeper.tend(&db)?;
        Ok(Self { db, keeper: Some(keeper) })
    }

    /// Reads everything. Damage in a table would otherwise stop the node later, and again after every start.
    fn verify(&self) -> io::Result<()> {
        for name in [LOG, META] {
            let mut items = self.db.iterator_cf(self.family(name)?, IteratorMode::Start);
            items.try_for_each(|item| item.map(drop).map_err(with_kind))?;
        }
        Ok(())
    }

    /// Writes everything to a new log in `dir`; durable on return.
    fn copy_to(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir(dir)?;
        let copy = Self::writable(dir)?;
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
        if sync { self.keeper()?.acknowledge(&self.db) } else { Ok(()) }
    }

    fn keeper(&self) -> io::Result<&Keeper> {
        self.keeper.as_ref().ok_or_else(|| io::Error::other("the log is open only for reading"))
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
        let (log, meta) = (self.log()?, self.meta()?);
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
        self.keeper()?.tend(&self.db)
    }

    fn rewrite(self: Box<Self>) -> io::Result<Box<dyn Records>> {
        let dir = self.keeper()?.dir.clone();
        let (new, old) = (dir.with_extension("new"), dir.with_extension("old"));
        let remove = |dir| if_present(fs::remove_dir_all(dir)).map(drop);
        [&new, &old].into_iter().try_for_each(remove)?;
        self.copy_to(&new)?;
        drop(self);
        // Not every file system can exchange folders. A crash between the two steps leaves no log, which counts as damage.
        if renameat_with(CWD, &new, CWD, &dir, RenameFlags::EXCHANGE).is_err() {
            if_present(fs::rename(&dir, &old))?;
            fs::rename(&new, &dir)?;
        }
        sync_parent(&dir)?;
        [&new, &old].into_iter().try_for_each(remove)?;
        Ok(Box::new(Self::writable(&dir)?))
    }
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
