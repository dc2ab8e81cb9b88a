//! The log in RocksDB, opened so that a crash loses nothing that was synced.
//!
//! Two column families: `raft_log` maps indexes, u64 big-endian, to entries; `raft_meta` maps names
//! to values.

use std::io;
use std::path::Path;

use torus_rocksdb::{BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB};
use torus_rocksdb::{
    DBCompressionType, DBRecoveryMode, Direction, ErrorKind, IteratorMode, WriteBatch, WriteOptions,
};

use super::wal::{self, Torn};
use crate::error::DecodeError;
use crate::storage::{Cause, Change, Entries, Records, Storage};

const LOG: &str = "raft_log";
const META: &str = "raft_meta";
/// Size of the block cache, in bytes.
const CACHE_SIZE: usize = 1 << 20;

/// The production storage.
#[derive(Clone, Copy, Debug, Default)]
pub struct RocksStorage;

impl Storage for RocksStorage {
    fn open(&self, dir: &Path) -> Result<Box<dyn Records>, Cause> {
        // Few reads reach RocksDB: new entries are in memory, and old ones are read once.
        let cache = Cache::new_lru_cache(CACHE_SIZE);
        let families =
            ["default", LOG, META].map(|name| ColumnFamilyDescriptor::new(name, family(&cache)));
        let mut options = options();
        if let Some(Torn { file, offset }) = wal::torn(dir)? {
            let file = file.display();
            tracing::warn!(%file, offset, "dropping the last record of the log, which a crash damaged");
            // Reads the log up to the first damage.
            options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        }
        let opened = DB::open_cf_descriptors(&options, dir, families);
        Ok(Box::new(Rocks(opened.map_err(with_kind)?)))
    }

    fn peek(&self, dir: &Path) -> Result<Option<Box<dyn Records>>, Cause> {
        if !dir.join("CURRENT").exists() {
            return Ok(None);
        }
        let families = DB::list_cf(&torus_rocksdb::Options::default(), dir)?;
        if !families.iter().any(|family| family == META) {
            return Ok(None);
        }
        // Without the option that tracks log files, RocksDB crashes if the manifest names one: it records their
        // removal even when it may only read (`DBImpl::Recover` in db/db_impl/db_impl_open.cc, version 11.8).
        let mut options = options();
        // What is read was written first. The end of the log may be torn, or just being written.
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        let db = DB::open_cf_for_read_only(&options, dir, families, false).map_err(with_kind)?;
        Ok(Some(Box::new(Rocks(db))))
    }

    fn exists(&self, dir: &Path) -> bool {
        dir.exists()
    }
}

/// The error with the kind of its cause, on which the next step of the user depends. RocksDB names the
/// cause only in the text (`Status::ToString` in `util/status.cc`).
fn with_kind(error: torus_rocksdb::Error) -> io::Error {
    let kind = match error.kind() {
        ErrorKind::Corruption => io::ErrorKind::InvalidData,
        ErrorKind::IOError if error.as_ref().contains("No space left on device") => {
            io::ErrorKind::StorageFull
        }
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

struct Rocks(DB);

impl Rocks {
    fn log(&self) -> io::Result<&ColumnFamily> {
        self.family(LOG)
    }

    fn meta(&self) -> io::Result<&ColumnFamily> {
        self.family(META)
    }

    fn family(&self, name: &str) -> io::Result<&ColumnFamily> {
        self.0.cf_handle(name).ok_or_else(|| io::Error::other(format!("no column family {name}")))
    }
}

impl Records for Rocks {
    fn value(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.0.get_cf(self.meta()?, name).map_err(io::Error::other)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let items = self.0.iterator_cf(self.meta()?, IteratorMode::Start);
        items
            .map(|item| {
                let (key, _) = item.map_err(io::Error::other)?;
                Ok(String::from_utf8_lossy(&key).into_owned())
            })
            .collect()
    }

    fn entries(&self, from: u64) -> io::Result<Entries<'_>> {
        let mode = IteratorMode::From(&from.to_be_bytes(), Direction::Forward);
        Ok(Box::new(self.0.iterator_cf(self.log()?, mode).map(entry)))
    }

    fn last_entry(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        self.0.iterator_cf(self.log()?, IteratorMode::End).next().map(entry).transpose()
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
        let mut options = WriteOptions::default();
        options.set_sync(sync);
        self.0.write_opt(batch, &options).map_err(io::Error::other)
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

fn options() -> torus_rocksdb::Options {
    let mut options = torus_rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // The default mode drops everything after a damaged record, even synced entries. This mode fails,
    // unless the end of the file cuts off the last record.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    // A recycled file would contain old records after the end, which this mode cannot distinguish
    // from damage.
    options.set_recycle_log_file_num(0);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_paranoid_checks(true);
    // The meta family is written rarely. Without a limit, its memtable would keep old log files
    // from being deleted.
    options.set_max_total_wal_size(128 << 20);
    options.set_keep_log_file_num(4);
    options
}

fn family(cache: &Cache) -> torus_rocksdb::Options {
    let mut options = torus_rocksdb::Options::default();
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    options.set_block_based_table_factory(&table);
    // The memtable stays in memory until it is full. A much smaller one would save little, because
    // an empty one takes memory too.
    options.set_write_buffer_size(2 << 20);
    options.set_max_write_buffer_number(3);
    // Entries are short-lived, so compressing them does not pay, and a write must not wait for a
    // compaction.
    options.set_compression_type(DBCompressionType::None);
    options.set_level_zero_slowdown_writes_trigger(64);
    options.set_level_zero_stop_writes_trigger(256);
    options
}
