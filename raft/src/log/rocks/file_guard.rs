//! Looks after the files of a log that is open for writing: records what was acknowledged, gives each file a spare name, and
//! notices files that somebody has deleted, emptied or overwritten.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use parking_lot::Mutex;
use torus_base::sync_parent;
use torus_rocksdb::DB;

use super::acknowledged::{self, AcknowledgedFile, ManifestEnd};
use super::files::{Files, Lock, Name};
use super::framing::intact_len;
use super::options::{first_wal, with_kind};
use crate::small_file::if_present;

pub(super) struct FileGuard {
    acknowledged: AcknowledgedFile,
    /// The files that RocksDB needs.
    seen: Mutex<BTreeMap<Name, Seen>>,
    lock: Lock,
}

/// The state of a file at the last check.
struct Seen {
    len: u64,
    /// The file's length and modification time when it was last found intact.
    verified: Option<(u64, SystemTime)>,
    has_spare: bool,
}

impl FileGuard {
    /// Must be called before RocksDB changes anything, so that a torn manifest is never without a record.
    pub(super) fn new(lock: Lock) -> io::Result<Self> {
        let acknowledged = AcknowledgedFile::open(lock.dir())?;
        Ok(Self { acknowledged, seen: Mutex::default(), lock })
    }

    pub(super) fn dir(&self) -> &Path {
        self.lock.dir()
    }

    /// Records that all changes of `db` are synced.
    pub(super) fn acknowledge(&self, db: &DB) -> io::Result<()> {
        self.acknowledged.update(|it| it.sequence = db.latest_sequence_number())
    }

    /// Maintains the files, and returns whether all exist. One may also seem missing while RocksDB replaces it.
    pub(super) fn tend(&self, db: &DB) -> io::Result<bool> {
        let dir = self.dir();
        let files = Files::list(self.dir())?;
        let mut seen = self.seen.lock();
        let mut is_whole = false;
        if let Some(needed) = needed(db, &files, seen.keys())? {
            seen.retain(|name, _| needed.contains(name));
            for name in files.spares.difference(&needed) {
                if_present(fs::remove_file(name.spare(dir)))?;
            }
            is_whole = dir.join(acknowledged::NAME).exists();
            for name in needed {
                let seen = seen.entry(name).or_insert_with(|| Seen::first(dir, name));
                is_whole &= seen.again(dir, name)?;
            }
        }
        if let Some(number) = files.current {
            if_present(self.follow_manifest(number))?;
        }
        self.acknowledged.sync()?;
        Ok(is_whole)
    }

    /// Records the end of the manifest.
    fn follow_manifest(&self, number: u64) -> io::Result<()> {
        let path = Name::Manifest(number).path(self.dir());
        let known = self.acknowledged.get();
        if known.manifest >= (ManifestEnd { number, len: path.metadata()?.len() }) {
            return Ok(());
        }
        let end = ManifestEnd { number, len: intact_len(&fs::read(&path)?) as u64 };
        // RocksDB may not have synced what was just read. The second sync also covers new spare names.
        File::open(&path)?.sync_data()?;
        sync_parent(&path)?;
        self.acknowledged.update(|it| it.manifest = end.max(it.manifest))
    }
}

impl Drop for FileGuard {
    fn drop(&mut self) {
        if let Err(error) = self.acknowledged.sync() {
            tracing::warn!(%error, "cannot record the end of the Raft log");
        }
    }
}

/// The files that `db` needs; `None` if not even their names are known.
fn needed<'a>(
    db: &DB,
    files: &Files,
    seen: impl Iterator<Item = &'a Name>,
) -> io::Result<Option<BTreeSet<Name>>> {
    let first = first_wal(db)?;
    let earlier =
        seen.copied().filter(|name| matches!(name, Name::Wal(number) if *number >= first));
    let mut needed: BTreeSet<_> = files.wals(first).chain(earlier).collect();
    let Some(manifest) = files.current.filter(|_| !needed.is_empty()) else { return Ok(None) };
    needed.insert(Name::Manifest(manifest));
    // RocksDB puts a slash before each name.
    let tables = db.live_files().map_err(with_kind)?;
    needed.extend(tables.iter().filter_map(|it| Name::parse(it.name.trim_start_matches('/'))));
    Ok(Some(needed))
}

impl Seen {
    /// Starts to track a file and creates its spare, which is optional: some file systems have no hard links.
    fn first(dir: &Path, name: Name) -> Self {
        let path = name.path(dir);
        let spare = name.spare(dir);
        let inode = |path: &Path| path.metadata().map(|found| found.ino());
        let linked = inode(&path).and_then(|own| match inode(&spare) {
            Ok(found) if found == own => Ok(()),
            // Copying the folder may have turned the spare into a separate file.
            Ok(_) => fs::remove_file(&spare).and_then(|()| fs::hard_link(&path, &spare)),
            Err(_) => fs::hard_link(&path, &spare),
        });
        if let Err(error) = &linked {
            tracing::debug!(%error, "cannot link {}", path.display());
        }
        Self { len: 0, verified: None, has_spare: linked.is_ok() }
    }

    /// Checks again that the file exists under its names and has lost no content.
    fn again(&mut self, dir: &Path, name: Name) -> io::Result<bool> {
        let path = name.path(dir);
        let Some(found) = if_present(fs::metadata(&path))? else { return Ok(false) };
        let mut kept = found.len();
        let version = Some((found.len(), found.modified()?));
        // If a file is truncated, RocksDB's next write restores its length, with zeros.
        if !matches!(name, Name::Table(_)) && version != self.verified {
            kept = intact_len(&if_present(fs::read(path))?.unwrap_or_default()) as u64;
            self.verified = version.filter(|_| kept == found.len());
        }
        // The last write may be in progress, so it has to be intact only at the next check.
        let is_whole = kept >= self.len;
        self.len = self.len.max(found.len());
        Ok(is_whole && (name.spare(dir).exists() || !self.has_spare))
    }
}
