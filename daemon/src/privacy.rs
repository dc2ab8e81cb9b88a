//! Keeps the secrets of the daemon from other users of its host.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::sys::stat::{Mode, umask};

use crate::metadata_disk::METADATA_DIR;

/// The rights of everybody but the owner.
const OTHERS: u32 = 0o077;

/// Gives nobody else access to the files that this process creates from now on. RocksDB lets everybody read its files.
pub(crate) fn begin() {
    umask(Mode::from_bits_truncate(OTHERS));
}

/// Closes the folders with the metadata, also those that 'torusctl recover' has kept. An older version, or another user
/// who has recovered the metadata, may have left them open.
pub(crate) fn close_metadata(data_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // It may be a link to another disk.
        let Ok(found) = fs::metadata(&path) else { continue };
        let is_open = found.permissions().mode() & OTHERS != 0;
        if name.starts_with(METADATA_DIR)
            && found.is_dir()
            && is_open
            && let Err(error) = fs::set_permissions(&path, Permissions::from_mode(0o700))
        {
            tracing::warn!(%error, "other users can read the metadata in {}", path.display());
        }
    }
    Ok(())
}

/// Warns if others can read the token in a file. It is used all the same, as it is worthless soon.
pub(crate) fn check_token(file: &Path) {
    let is_open = |found: fs::Metadata| found.permissions().mode() & 0o007 != 0;
    if fs::metadata(file).is_ok_and(is_open) {
        tracing::warn!(
            "other users can read the token in {}, and get the key of the cluster with it: remove \
             it from there, and run 'torusctl token revoke' when this daemon has joined; next \
             time use --token-file with a file of mode 600",
            file.display()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_can_read_the_metadata() {
        let dir = tempfile::tempdir().unwrap();
        let modes = ["metadata", "metadata.generation-1-0a", "other"].map(|name| {
            let path = dir.path().join(name);
            fs::create_dir(&path).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
            path
        });
        close_metadata(dir.path()).unwrap();
        let modes = modes.map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o777);
        assert_eq!(modes, [0o700, 0o700, 0o755]);
    }
}
