//! The folder of snapshot files. It tracks the current one and replaces it by newer ones.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use torus_base::sync_parent;

use super::file::{self, SnapshotFile, TempFile};
use crate::config::{LogId, SnapshotMeta};
use crate::error::{Error, SnapshotError};
use crate::machine::SnapshotWriter;
use crate::small_file::if_present;
use crate::storage::Blocking;

const COMPLETE: &str = "snapshot";
const TEMP: &str = "tmp";

/// The snapshots of one node. At most one is current, and only a newer one replaces it.
pub(crate) struct SnapshotStore {
    dir: PathBuf,
    group: [u8; 16],
    /// Held while a file is opened, but never while one is written or synced, because the node's
    /// main thread takes it too.
    current: Mutex<Option<Current>>,
    /// Held while the current snapshot is replaced.
    publishing: Mutex<()>,
    temp_count: AtomicU64,
    blocking: Blocking,
}

struct Current {
    meta: SnapshotMeta,
    path: PathBuf,
    /// The open file, which keeps the content available if its name is deleted.
    file: Arc<File>,
}

impl SnapshotStore {
    /// Opens the folder, removes temporary files that a crash left, and verifies the newest
    /// snapshot completely.
    pub(crate) fn open(dir: &Path, group: [u8; 16], blocking: Blocking) -> Result<Self, Error> {
        let io_error = |source| Error::Io { path: dir.to_owned(), source };
        fs::create_dir_all(dir).map_err(io_error)?;
        sync_parent(dir).map_err(io_error)?;
        let complete = clean_up(dir).map_err(io_error)?;
        let mut current = None;
        if let Some((newest, older)) = complete.split_last() {
            let corrupt = |source| Error::SnapshotCorrupt { path: newest.clone(), source };
            let file =
                File::open(newest).map_err(|source| corrupt(SnapshotError::Read { source }))?;
            let meta = file::read_meta(&file, group).map_err(corrupt)?;
            for path in older {
                fs::remove_file(path).map_err(io_error)?;
            }
            current = Some(Current { meta, path: newest.clone(), file: Arc::new(file) });
        }
        let current = Mutex::new(current);
        let publishing = Mutex::default();
        let temp_count = AtomicU64::new(0);
        Ok(Self { dir: dir.to_owned(), group, current, publishing, temp_count, blocking })
    }

    /// Where blocking work on the snapshot files runs.
    pub(crate) fn blocking(&self) -> Blocking {
        self.blocking
    }

    /// Whether `dir` has no snapshot.
    pub(crate) fn is_pristine(dir: &Path) -> bool {
        !fs::read_dir(dir).is_ok_and(|entries| {
            entries.flatten().any(|entry| has_extension(&entry.path(), COMPLETE))
        })
    }

    /// Removes the snapshots in `dir`, which must not be open; durable on return.
    pub(crate) fn remove_all(dir: &Path) -> io::Result<()> {
        clean_up(dir)?.iter().try_for_each(fs::remove_file)?;
        File::open(dir)?.sync_all()
    }

    /// The last entry in the current snapshot.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.current.lock().as_ref().and_then(|current| current.meta.last_log_id)
    }

    /// Index of the last entry in the current snapshot.
    pub(crate) fn last_index(&self) -> Option<u64> {
        self.last().map(|id| id.index)
    }

    /// Size of the current snapshot file, in bytes; 0 if there is none.
    pub(crate) fn size(&self) -> u64 {
        let path = self.current.lock().as_ref().map(|current| current.path.clone());
        path.and_then(|path| fs::metadata(path).ok()).map_or(0, |found| found.len())
    }

    /// How long ago the current snapshot was written.
    pub(crate) fn age(&self) -> Option<Duration> {
        let path = self.current.lock().as_ref()?.path.clone();
        let written = fs::metadata(path).ok()?.modified().ok()?;
        // Zero if the clock was set back.
        Some(written.elapsed().unwrap_or_default())
    }

    /// Opens the current snapshot. It stays readable after a newer one has replaced it.
    pub(crate) fn open_current(&self) -> io::Result<Option<(SnapshotMeta, SnapshotFile)>> {
        let current = self.current.lock();
        let Some(current) = current.as_ref() else { return Ok(None) };
        let file = File::open(&current.path)?;
        Ok(Some((current.meta.clone(), SnapshotFile { file, temp: None })))
    }

    /// Creates an empty temporary file, to be filled and then [published](Self::publish).
    pub(crate) fn create_temp(&self) -> io::Result<(File, TempFile)> {
        let number = self.temp_count.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("{number}.{TEMP}"));
        let file =
            File::options().read(true).write(true).create(true).truncate(true).open(&path)?;
        Ok((file, TempFile { path }))
    }

    /// Writes a snapshot and makes it the current one, unless there is a newer one.
    pub(crate) fn write(&self, meta: &SnapshotMeta, body: SnapshotWriter) -> io::Result<()> {
        let (file, temp) = self.create_temp()?;
        file::write(&file, self.group, meta, body)?;
        self.publish(meta, &file, temp)
    }

    /// Makes a snapshot that openraft installs the current one. A received file is renamed, any
    /// other file is copied. After a restart openraft installs the current snapshot again, which
    /// changes nothing.
    pub(crate) fn install(&self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let SnapshotFile { mut file, temp } = snapshot;
        if let Some(temp) = temp {
            return self.publish(meta, &file, temp);
        }
        if self.current.lock().as_ref().is_some_and(|current| current.meta == *meta) {
            return Ok(());
        }
        let (mut copy, temp) = self.create_temp()?;
        file.seek(SeekFrom::Start(0))?;
        io::copy(&mut file, &mut copy)?;
        self.publish(meta, &copy, temp)
    }

    /// Makes a complete temporary file the current snapshot, unless there is a newer one.
    pub(crate) fn publish(
        &self,
        meta: &SnapshotMeta,
        file: &File,
        temp: TempFile,
    ) -> io::Result<()> {
        file.sync_all()?;
        let _publishing = self.publishing.lock();
        if self.last().is_some_and(|last| Some(last) >= meta.last_log_id) {
            return Ok(());
        }
        let path = self.dir.join(name(meta));
        fs::rename(&temp.path, &path)?;
        File::open(&self.dir)?.sync_all()?;
        let file = Arc::new(File::open(&path)?);
        let older =
            self.current.lock().replace(Current { meta: meta.clone(), path: path.clone(), file });
        if let Some(older) = older.filter(|older| older.path != path) {
            if_present(fs::remove_file(older.path))?;
        }
        Ok(())
    }

    /// Whether the folder and the file of the current snapshot are there.
    pub(crate) fn is_whole(&self) -> bool {
        let path = self.current.lock().as_ref().map(|current| current.path.clone());
        path.as_ref().unwrap_or(&self.dir).exists()
    }

    /// Writes the folder and the file of the current snapshot again; durable on return.
    pub(crate) fn rewrite(&self) -> io::Result<()> {
        let _publishing = self.publishing.lock();
        if !self.dir.exists() {
            fs::create_dir(&self.dir)?;
            sync_parent(&self.dir)?;
        }
        let lost = self.current.lock().as_ref().map(|it| (it.path.clone(), Arc::clone(&it.file)));
        let Some((path, lost)) = lost else { return Ok(()) };
        let (mut copy, temp) = self.create_temp()?;
        (&*lost).rewind()?;
        io::copy(&mut &*lost, &mut copy)?;
        copy.sync_all()?;
        fs::rename(&temp.path, &path)?;
        sync_parent(&path)?;
        if let Some(current) = self.current.lock().as_mut() {
            current.file = Arc::new(copy);
        }
        Ok(())
    }
}

/// Removes temporary files; returns the snapshots, the newest last.
fn clean_up(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut complete = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if has_extension(&path, TEMP) {
            fs::remove_file(&path)?;
        } else if has_extension(&path, COMPLETE) {
            complete.push(path);
        }
    }
    complete.sort();
    Ok(complete)
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}

/// The file name of a snapshot. Names sort in log order: snapshots contain only committed entries,
/// so the index alone determines the order.
fn name(meta: &SnapshotMeta) -> String {
    let (index, term) = meta.last_log_id.map_or((0, 0), |id| (id.index, id.leader_id.term));
    format!("{index:020}-{term:020}.{COMPLETE}")
}
