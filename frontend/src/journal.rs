//! Where acknowledged writes survive a restart of `torusblk`.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::unistd::Uid;
use torus_blockstore::OsDisk;
use torus_client::Failure;
use torus_volume::JournalDirectory;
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
