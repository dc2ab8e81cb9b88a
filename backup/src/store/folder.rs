//! A store in a folder that all peers have mounted.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use object_store::local::LocalFileSystem;
use tokio::task::spawn_blocking;

use super::backend::Backend;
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
            |_| "the folder must exist on every peer, and the user of torusd must have access",
        )?;
        Ok(Self { root, files: files.with_fsync(true).with_automatic_cleanup(true) })
    }
}

/// The user of torusd has another number on each host. So if the group of `root` may write to it, that group gets the owner's
/// rights for an object and its folders. The daemon's umask would give it none.
fn share(root: &Path, name: &str) -> io::Result<()> {
    let top = fs::metadata(root)?;
    if top.mode() & GROUP_WRITES == 0 {
        return Ok(());
    }
    for path in root.join(name).ancestors().take_while(|path| *path != root) {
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
    let kind = torus_base::causes(&*error).find_map(|it| it.downcast_ref().map(io::Error::kind));
    match kind {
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
        let (root, name) = (self.root.clone(), name.to_owned());
        // Some file systems have no rights to change. A peer that lacks them says so.
        if let Err(error) = spawn_blocking(move || share(&root, &name)).await? {
            tracing::debug!(%error, "cannot give the group of a store access");
        }
        Ok(())
    }

    async fn names(&self, folder: &str) -> Result<Vec<String>, Cause> {
        self.files.names(folder).await.map_err(explain)
    }

    async fn remove(&self, name: &str) -> Result<(), Cause> {
        self.files.remove(name).await.map_err(explain)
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
            share(root.path(), "index/a").unwrap();
            assert_eq!(paths.map(|it| it.metadata().unwrap().mode() & 0o777), expected);
        }
    }
}
