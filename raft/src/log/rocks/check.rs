//! Decides whether a log that is not open still has everything that was [acknowledged](super::acknowledged).
//!
//! A crash can leave anything behind the last synced byte of a file: zeros, a part of a write, or a later write without the
//! one before it. So the shape of the end proves nothing. RocksDB reads each file up to the first damage, and the log is
//! sound if that is enough. The check drops nothing that was acknowledged, so a damaged log is found again at every start.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use torus_rocksdb::DB;

use super::acknowledged::{Acknowledged, ManifestEnd};
use super::files::{Files, Name, set_current};
use super::framing::{intact_len, sequence_before_last};
use super::options::{options, with_kind};

/// What is wrong with a log.
#[derive(Debug, thiserror::Error)]
enum Damage {
    #[error("its manifest is missing")]
    NoManifest,
    #[error("its manifest has lost changes")]
    ShortManifest,
    #[error("it has lost {missing} of the changes that it had confirmed")]
    Short { missing: u64 },
}

impl From<Damage> for io::Error {
    fn from(damage: Damage) -> Self {
        Self::new(ErrorKind::InvalidData, damage)
    }
}

/// Opens the log in `dir` for reading, after it has restored the files that follow from the others. `None` if it was never
/// created. Damage is an error of the kind `InvalidData`.
pub(super) fn open_checked(dir: &Path) -> io::Result<Option<DB>> {
    let recorded = Acknowledged::read(dir)?;
    let files = restore_names(dir)?;
    let is_empty = files.names.iter().all(|name| matches!(name, Name::Manifest(_)));
    if is_empty && files.current.is_none() && recorded.unwrap_or_default().sequence == 0 {
        return Ok(None);
    }
    let number = current_manifest(dir, &files)?;
    let manifest = Name::Manifest(number).path(dir);
    let end = ManifestEnd { number, len: intact_len(&fs::read(&manifest)?) as u64 };
    if end < recorded.unwrap_or_default().manifest {
        return Err(Damage::ShortManifest.into());
    }
    let db = match open_for_reading(dir) {
        // RocksDB has no mode that reads a manifest only up to the first damage.
        Err(_) if recorded.is_some() && end.len < manifest.metadata()?.len() => {
            tracing::warn!("dropping the end of {}, which a crash has torn", manifest.display());
            let file = File::options().write(true).open(manifest)?;
            file.set_len(end.len)?;
            file.sync_all()?;
            open_for_reading(dir)?
        }
        opened => opened?,
    };
    let needed = recorded.map_or_else(|| presumed_sequence(dir, &files), |it| Ok(it.sequence))?;
    match needed.saturating_sub(db.latest_sequence_number()) {
        0 => Ok(Some(db)),
        missing => Err(Damage::Short { missing }.into()),
    }
}

/// Makes what is left of a damaged log readable, and gives up the rest.
pub(super) fn salvage(dir: &Path) -> io::Result<()> {
    Acknowledged::default().store(dir)?;
    match open_checked(dir) {
        // This writes a new manifest for the tables and the write-ahead logs that can be read.
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            DB::repair(&options(), dir).map_err(with_kind)
        }
        opened => opened.map(drop),
    }
}

/// Gives deleted files their names back. RocksDB ignores those that it had deleted itself.
fn restore_names(dir: &Path) -> io::Result<Files> {
    let files = Files::list(dir)?;
    for name in files.spares.difference(&files.names) {
        fs::hard_link(name.spare(dir), name.path(dir))?;
    }
    Files::list(dir)
}

/// RocksDB deletes a manifest only when the next one is in use, so a single one is the current one.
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

/// Without a record of what was acknowledged, every write counts that another one has followed.
fn presumed_sequence(dir: &Path, files: &Files) -> io::Result<u64> {
    files.wals(0).try_fold(0, |sequence, wal| {
        let found = sequence_before_last(&fs::read(wal.path(dir))?);
        Ok(sequence.max(found.unwrap_or(0)))
    })
}

fn open_for_reading(dir: &Path) -> io::Result<DB> {
    // A crash may have come before the column families were created.
    let families = DB::list_cf(&options(), dir).map_err(with_kind)?;
    DB::open_cf_for_read_only(&options(), dir, families, false).map_err(with_kind)
}
