//! Files with secrets, which only their owner may read.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::unistd::{getegid, getgroups};
use parking_lot::Mutex;
use torus_dial::{Authority, small_file};
pub use torus_host::files::write_private as write;
use torus_host::output;

/// Reads a text file. Fails if other users can read it too.
pub fn read(path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    // First, so that nobody is told to change the mode of a device or a disk image.
    let text = small_file::text_from(&file)?;
    if is_exposed(&file.metadata()?)? {
        let text = "it is secret, but other users have access to it; run 'chmod 600' on it";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    Ok(text)
}

/// For the files that earlier versions have accepted with any mode. Warns once for each.
pub(crate) fn warn_if_exposed(path: &Path) {
    static WARNED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    // Whoever reads the file reports an error.
    let found = fs::metadata(path).ok().filter(Metadata::is_file);
    if found.is_some_and(|it| is_exposed(&it).unwrap_or(false))
        && WARNED.lock().insert(path.to_owned())
    {
        let path = path.display();
        output::print_error(&format!(
            "Warning: other users have access to the secret in {path}; run 'chmod 600' on it\n"
        ));
    }
}

fn is_exposed(file: &Metadata) -> io::Result<bool> {
    // In a pod with fsGroup, kubelet gives each file of a secret to that group, read-only (Kubernetes, `pkg/volume/volume_linux.go`).
    let is_of_pod = file.mode() & 0o777 == 0o440
        && getgroups()?.into_iter().chain([getegid()]).any(|it| it.as_raw() == file.gid());
    Ok(file.mode() & 0o077 != 0 && !is_of_pod)
}

/// Reads the keys of a cluster, of which there is at least one.
pub fn read_authorities(path: &Path) -> io::Result<Vec<Arc<Authority>>> {
    let text = read(path)?;
    Authority::from_key_pem(&text).map_err(|_| {
        let flaw = if text.trim().is_empty() {
            "is empty"
        } else {
            "is damaged, or has no key of a cluster"
        };
        let text = format!("it {flaw}; copy the file from another host of the cluster");
        io::Error::new(io::ErrorKind::InvalidData, text)
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn files_that_others_can_read_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/secret");
        write(&path, "one").unwrap();
        write(&path, "two").unwrap();
        assert_eq!(read(&path).unwrap(), "two");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("chmod 600"));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o440)).unwrap();
        assert_eq!(read(&path).unwrap(), "two");
    }
}
