//! Decides whether a log that is not open still has everything that was [acknowledged](super::acknowledged).
//!
//! A crash can leave anything behind the last synced byte of a file: zeros, a part of a write, or a later write without the
//! one before it. So the shape of the end proves nothing. RocksDB reads each file up to the first damage, and the log is
//! sound if that is enough. The check drops nothing that was acknowledged, so a damaged log is found again at every start.
//!
//! Versions up to 0.3.0 keep no such record. In their logs, every write but the last counts as acknowledged.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use torus_rocksdb::DB;

use super::acknowledged::{Acknowledged, ManifestEnd};
use super::files::{Files, Lock, Name, set_current};
use super::framing::{intact_len, sequence, writes};
use super::options::{first_wal, open_for_reading};

/// What is wrong with a log.
#[derive(Debug, thiserror::Error)]
enum Damage {
    #[error("its manifest is missing")]
    NoManifest,
    #[error("its manifest has lost changes")]
    ShortManifest,
    #[error("it has lost changes that it had confirmed")]
    LostChanges,
}

impl From<Damage> for io::Error {
    fn from(damage: Damage) -> Self {
        Self::new(ErrorKind::InvalidData, damage)
    }
}

/// Opens a log for reading, after restoring the files that can be derived from the others. `None`
/// if it was never created. Damage is an error of the kind `InvalidData`.
pub(super) fn open_checked(lock: &Lock) -> io::Result<Option<DB>> {
    let dir = lock.dir();
    let recorded = Acknowledged::read(dir)?.unwrap_or_default();
    let files = restore_names(dir)?;
    let is_empty = files.names.iter().all(|name| matches!(name, Name::Manifest(_)));
    if is_empty && files.current.is_none() && recorded.sequence == 0 {
        return Ok(None);
    }
    let number = current_manifest(dir, &files)?;
    let db = open_manifest(dir, number, recorded.manifest)?;
    let wals = files.wals(first_wal(&db)?).map(|wal| fs::read(wal.path(dir)));
    let wals = wals.collect::<io::Result<Vec<_>>>()?;
    // Each start begins a new manifest, so its number shows whether the last process maintained the record.
    let needed = match recorded.manifest.number == number {
        true => recorded.sequence,
        false => recorded.sequence.max(before_last_write(&wals)),
    };
    // RocksDB skips zeros up to the end of a block without stopping (`Reader::ReadPhysicalRecord` in db/log_reader.cc).
    let has_hole = first_behind_damage(&wals).is_some_and(|first| first <= needed);
    if has_hole || db.latest_sequence_number() < needed {
        return Err(Damage::LostChanges.into());
    }
    Ok(Some(db))
}

/// Resets the record, so that the check accepts whatever precedes the first damage.
pub(super) fn expect_nothing(lock: &Lock) -> io::Result<()> {
    let number = restore_names(lock.dir())?.current.unwrap_or(0);
    Acknowledged { sequence: 0, manifest: ManifestEnd { number, len: 0 } }.store(lock.dir())
}

/// Restores files from their spares if they were deleted, or replaced by an empty file as logrotate
/// does. RocksDB ignores restored files that it had deleted itself.
///
/// If a file differs from its spare in another way, the check decides whether it has all that was acknowledged.
fn restore_names(dir: &Path) -> io::Result<Files> {
    let is_empty = |path: &Path| path.metadata().map(|found| found.len() == 0);
    for name in Files::list(dir)?.spares {
        let path = name.path(dir);
        let spare = name.spare(dir);
        if path.exists() && is_empty(&path)? && !is_empty(&spare)? {
            fs::remove_file(&path)?;
        }
        if !path.exists() {
            fs::hard_link(spare, path)?;
        }
    }
    Files::list(dir)
}

/// The current manifest's number. RocksDB deletes one only when the next is in use, so a sole manifest is current.
fn current_manifest(dir: &Path, files: &Files) -> io::Result<u64> {
    match (files.current, files.manifests().as_slice()) {
        (Some(number), _) => Ok(number),
        (None, &[number]) => {
            tracing::warn!("the log has lost the name of its manifest; writing it again");
            set_current(dir, number)?;
            Ok(number)
        }
        (None, _) => Err(Damage::NoManifest.into()),
    }
}

/// Opens the log with the manifest `number`, and truncates a torn end of it. RocksDB has no mode that does so.
fn open_manifest(dir: &Path, number: u64, recorded: ManifestEnd) -> io::Result<DB> {
    let path = Name::Manifest(number).path(dir);
    let bytes = fs::read(&path)?;
    let len = intact_len(&bytes);
    if (ManifestEnd { number, len: len as u64 }) < recorded {
        return Err(Damage::ShortManifest.into());
    }
    let is_torn = len < bytes.len()
        && (recorded.number == number || writes(&bytes, len + 1).next().is_none());
    match open_for_reading(dir) {
        Err(error) if is_torn && error.kind() == ErrorKind::InvalidData => {
            tracing::warn!("dropping the end of {}, which a crash has torn", path.display());
            let file = File::options().write(true).open(path)?;
            file.set_len(len as u64)?;
            file.sync_all()?;
            open_for_reading(dir)
        }
        opened => opened,
    }
}

/// The sequence number that was reached before the last write of these write-ahead logs.
fn before_last_write(wals: &[Vec<u8>]) -> u64 {
    let last = wals.iter().rev().find_map(|wal| writes(wal, 0).rev().find_map(sequence));
    last.unwrap_or(0).saturating_sub(1)
}

/// The sequence number of the first write that follows damage in these write-ahead logs.
fn first_behind_damage(wals: &[Vec<u8>]) -> Option<u64> {
    let mut ends = wals.iter().map(|wal| intact_len(wal)).enumerate();
    let (damaged, end) = ends.find(|(at, end)| *end < wals[*at].len())?;
    let later = wals[damaged + 1..].iter().flat_map(|wal| writes(wal, 0));
    // A crash may also uncover older bytes of the disk.
    let before = writes(&wals[damaged][..end], 0).rev().find_map(sequence);
    let behind = writes(&wals[damaged], end + 1).chain(later);
    behind.filter_map(sequence).find(|first| Some(*first) > before)
}
