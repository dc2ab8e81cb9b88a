//! How RocksDB is set up for a Raft log, and what its errors mean.

use std::io::{self, ErrorKind};
use std::path::Path;

use torus_rocksdb::{
    BlockBasedOptions, Cache, ColumnFamilyDescriptor, DB, DBCompressionType, DBRecoveryMode,
    Options,
};

pub(super) const LOG: &str = "raft_log";
pub(super) const META: &str = "raft_meta";
/// Size of the block cache, in bytes.
const CACHE_SIZE: usize = 1 << 20;

pub(super) fn options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // Reads the write-ahead log up to the first damage. `check` finds out whether that is enough.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // Without this option, RocksDB crashes if the manifest names a write-ahead log: it records their removal even when it may
    // only read (`DBImpl::Recover` in db/db_impl/db_impl_open.cc, version 11.8).
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_paranoid_checks(true);
    // All tables stay open, so they can still be copied when their files were deleted.
    options.set_max_open_files(-1);
    // Keep the manifest small, because it is read after each change.
    options.set_max_manifest_file_size(1 << 20);
    // The meta family is written rarely. Without a limit, its memtable would keep old log files
    // from being deleted.
    options.set_max_total_wal_size(128 << 20);
    options.set_keep_log_file_num(4);
    options
}

pub(super) fn families() -> [ColumnFamilyDescriptor; 3] {
    // Few reads reach RocksDB: new entries are in memory, and old ones are read once.
    let cache = Cache::new_lru_cache(CACHE_SIZE);
    ["default", LOG, META].map(|name| ColumnFamilyDescriptor::new(name, family(&cache)))
}

fn family(cache: &Cache) -> Options {
    let mut options = Options::default();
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

/// Opens the log read-only. Takes no lock, and changes nothing.
pub(super) fn open_for_reading(dir: &Path) -> io::Result<DB> {
    // A crash may have come before the column families were created.
    let families = DB::list_cf(&options(), dir).map_err(with_kind)?;
    DB::open_cf_for_read_only(&options(), dir, families, false).map_err(with_kind)
}

/// The number below which RocksDB ignores and deletes write-ahead logs (`DBImpl::FindObsoleteFiles` in
/// db/db_impl/db_impl_files.cc).
pub(super) fn first_wal(db: &DB) -> io::Result<u64> {
    let first = db.property_int_value("rocksdb.min-log-number-to-keep").map_err(with_kind)?;
    first.ok_or_else(|| io::Error::other("RocksDB does not name its first write-ahead log"))
}

/// Converts a RocksDB error to an I/O error of the matching kind, which callers act on. RocksDB
/// names the cause only in the text (`Status::ToString` in `util/status.cc`).
pub(super) fn with_kind(error: torus_rocksdb::Error) -> io::Error {
    let says = |text| error.as_ref().contains(text);
    let kind = if says("No space left on device") {
        ErrorKind::StorageFull
    } else if says("Permission denied") {
        // A table that cannot be opened is reported as corruption, whatever the cause.
        ErrorKind::PermissionDenied
    } else if says("Too many open files") {
        ErrorKind::Other
    } else if error.kind() == torus_rocksdb::ErrorKind::Corruption
        || says("No such file or directory")
    {
        ErrorKind::InvalidData
    } else {
        ErrorKind::Other
    };
    io::Error::new(kind, error)
}

/// Treats `EIO` from reading a log as damage: a bad sector has lost its content. RocksDB passes on only its text.
pub(super) fn unreadable_is_damaged(error: io::Error) -> io::Error {
    match error.to_string().contains("Input/output error") {
        true => io::Error::new(ErrorKind::InvalidData, error),
        false => error,
    }
}
