//! Where acknowledged writes survive a restart of `torusblk`.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::Uid;
use torus_blockstore::{DirLock, OsDisk, VolumeId};
use torus_client::Failure;
use torus_metadata::{MetadataService, Queries};
use torus_volume::{JournalDirectory, Options, Services};
use uuid::Uuid;

#[derive(Debug, thiserror::Error)]
#[error("cannot keep acknowledged writes in {}; choose another directory with --journal", .0.display())]
struct Unusable(PathBuf, #[source] io::Error);

/// The directory for journals of this cluster's volumes. `chosen` is the directory for all clusters, by
/// default one in memory for this user.
pub(crate) fn directory(chosen: Option<&Path>, cluster: Uuid) -> Result<JournalDirectory, Failure> {
    let user = Uid::effective();
    let all = chosen.map_or_else(|| format!("/dev/shm/torus-{user}").into(), Path::to_owned);
    private(&all, user).map_err(|error| Unusable(all.clone(), error))?;
    let path = all.join(cluster.to_string());
    Ok(JournalDirectory { disk: Arc::new(OsDisk), path, reserved: 0, protect })
}

/// Removes the journals of volumes that were deleted for good, in the background: now, and after each `interval`.
pub(crate) fn remove_deleted(services: &Services, options: &Options, interval: Option<Duration>) {
    let (Some(directory), meta) = (options.journal.clone(), Arc::clone(&services.meta)) else {
        return;
    };
    tokio::spawn(async move {
        loop {
            if let Err(error) = remove_once(&directory, &*meta).await {
                tracing::debug!(%error, "cannot remove the journals of deleted volumes");
            }
            let Some(interval) = interval else { return };
            tokio::time::sleep(interval).await;
        }
    });
}

async fn remove_once(directory: &JournalDirectory, meta: &dyn MetadataService) -> io::Result<()> {
    let id = |entry: fs::DirEntry| VolumeId::new(entry.file_name().to_str()?.parse().ok()?);
    let volumes: Vec<_> = fs::read_dir(&directory.path)?.flatten().filter_map(id).collect();
    for volume in meta.deleted(volumes).await.map_err(io::Error::other)? {
        let path = directory.path.join(volume.to_string());
        // Another process may have removed it, or may still have the volume open.
        if let Ok(DirLock::Held(_lock)) = directory.disk.lock_dir(&path) {
            directory.disk.remove(&path)?;
        }
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Somebody may have deleted the directory for all clusters since.
fn protect(path: &Path) -> io::Result<()> {
    private(path.parent().unwrap_or(path), Uid::effective())
}

/// Creates a directory that only this user can read. Anybody can create one in /dev/shm, so an existing
/// one may be a trap.
fn private(path: &Path, user: Uid) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => return created,
    }
    let found = fs::symlink_metadata(path)?;
    if found.is_dir() && found.uid() == user.as_raw() && found.mode() & 0o077 == 0 {
        return Ok(());
    }
    let error = format!("it must be a directory of user {user} with mode 0700");
    Err(io::Error::new(io::ErrorKind::PermissionDenied, error))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_a_private_directory_is_used() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let usable = || directory(Some(&path), Uuid::nil()).is_ok();
        assert!(usable());
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o700);
        assert!(usable(), "again");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o750)).unwrap();
        assert!(!usable(), "others can read it");
        fs::remove_dir(&path).unwrap();
        std::os::unix::fs::symlink(folder.path(), &path).unwrap();
        assert!(!usable(), "a link");
    }
}
