//! A store in a folder that all peers have mounted.
//!
//! `object_store` reads and writes the files. It neither lists nor deletes half-written ones, and syncs no deletion, so
//! that is done here.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use tokio::task::spawn_blocking;
use walkdir::WalkDir;

use super::backend::{Backend, io_kind};
use crate::error::Cause;

const GROUP: u32 = 0o070;
const GROUP_WRITES: u32 = 0o020;

pub(super) struct Folder {
    root: PathBuf,
    files: LocalFileSystem,
}

impl Folder {
    /// It is not created: that would hide a file system that is not mounted.
    pub(super) async fn open(root: PathBuf) -> Result<Self, Cause> {
        let path = root.clone();
        let files = spawn_blocking(move || LocalFileSystem::new_with_prefix(path)).await?;
        let files = files.map_err(
            |_| "the folder must exist on every host, and the user of torusd must have access",
        )?;
        Ok(Self { root, files: files.with_fsync(true) })
    }

    /// Calls `work` with the root, and the path of an object or a folder.
    async fn with_path<T: Send + 'static>(
        &self,
        name: &str,
        work: fn(&Path, &Path) -> io::Result<T>,
    ) -> Result<T, Cause> {
        // Names come from the store too. `parse` refuses those that leave it.
        let path = self.root.join(ObjectPath::parse(name)?.as_ref());
        let root = self.root.clone();
        let done = spawn_blocking(move || {
            work(&root, &path).map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            })
        });
        done.await?.map_err(|error| explain(error.into()))
    }
}

/// `None` if the file is gone: any cluster may delete at any time.
fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The files up to a depth, and the folders at that depth with a slash at the end.
fn list(root: &Path, folder: &Path, depth: usize) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in WalkDir::new(folder).min_depth(1).max_depth(depth).follow_links(true) {
        let Some(entry) = unless_gone(entry.map_err(io::Error::from))? else { continue };
        let name = entry.path().strip_prefix(root).map_err(io::Error::other)?.to_string_lossy();
        if entry.file_type().is_file() {
            names.push(name.into_owned());
        } else if entry.file_type().is_dir() && entry.depth() == depth {
            names.push(format!("{name}/"));
        }
    }
    Ok(names)
}

/// Removes a folder and those above it while they are empty, and syncs the first one that stays.
fn commit_removals(root: &Path, folder: &Path) -> io::Result<()> {
    for path in folder.ancestors().take_while(|path| *path != root) {
        if fs::remove_dir(path).is_err()
            && let Some(kept) = unless_gone(File::open(path))?
        {
            return kept.sync_all();
        }
    }
    File::open(root)?.sync_all()
}

/// The user of torusd has another number on each host. So if the group of `root` may write to it, that group gets the owner's
/// rights for an object and its folders. The daemon's umask would give it none.
fn share(root: &Path, object: &Path) -> io::Result<()> {
    let top = fs::metadata(root)?;
    if top.mode() & GROUP_WRITES == 0 {
        return Ok(());
    }
    for path in object.ancestors().take_while(|path| *path != root) {
        let found = fs::metadata(path)?;
        let mode = found.mode() | (found.mode() >> 3 & GROUP);
        if mode != found.mode() {
            if found.gid() != top.gid() {
                chown(path, None, Some(top.gid()))?;
            }
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
    }
    Ok(())
}

/// Says what to do about a lack of rights.
fn explain(error: Cause) -> Cause {
    match io_kind(&error) {
        Some(kind @ io::ErrorKind::PermissionDenied) => {
            let advice = "the user of torusd may have another UID here than where the store was \
                          written: chown its files, or give a common group the right to write \
                          them";
            io::Error::new(kind, format!("{error}; {advice}")).into()
        }
        _ => error,
    }
}

#[async_trait(?Send)]
impl Backend for Folder {
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Cause> {
        self.files.read(name).await.map_err(explain)
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Cause> {
        self.files.write(name, bytes).await.map_err(explain)?;
        // Some file systems have no rights to change. A peer that lacks them says so.
        if let Err(error) = self.with_path(name, share).await {
            tracing::debug!(%error, "cannot give the group of a store access");
        }
        Ok(())
    }

    async fn names(&self, folder: &str) -> Result<Vec<String>, Cause> {
        self.with_path(folder, |root, folder| list(root, folder, usize::MAX)).await
    }

    async fn entries(&self, folder: &str) -> Result<Vec<String>, Cause> {
        self.with_path(folder, |root, folder| list(root, folder, 1)).await
    }

    async fn remove(&self, name: &str) -> Result<(), Cause> {
        self.with_path(name, |_, path| unless_gone(fs::remove_file(path)).map(drop)).await
    }

    async fn commit_removals(&self, folder: &str) -> Result<(), Cause> {
        self.with_path(folder, commit_removals).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_group_that_can_write_to_the_store_gets_its_objects() {
        for (of_store, expected) in [(0o755, [0o700, 0o600]), (0o777, [0o770, 0o660])] {
            let root = tempfile::tempdir().unwrap();
            let paths = ["index", "index/a"].map(|name| root.path().join(name));
            fs::create_dir(&paths[0]).unwrap();
            fs::write(&paths[1], "").unwrap();
            for (path, mode) in [(root.path(), of_store), (&paths[0], 0o700), (&paths[1], 0o600)] {
                fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
            }
            share(root.path(), &paths[1]).unwrap();
            assert_eq!(paths.map(|it| it.metadata().unwrap().mode() & 0o777), expected);
        }
    }
}
