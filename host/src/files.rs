//! Replaces files atomically and durably.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use tempfile::NamedTempFile;

/// The file keeps its owner and mode; everybody can read a new one.
pub fn write(path: &Path, text: impl AsRef<[u8]>) -> io::Result<()> {
    let former = fs::metadata(path).ok();
    let path = if former.is_some() { path.canonicalize()? } else { path.to_owned() };
    let dir = path.parent().ok_or(ErrorKind::InvalidInput)?;
    create_dir(dir)?;
    let file = NamedTempFile::new_in(dir)?;
    fchown(&file, former.as_ref().map(MetadataExt::uid), former.as_ref().map(MetadataExt::gid))?;
    let mode = former.map_or(Permissions::from_mode(0o644), |former| former.permissions());
    file.as_file().set_permissions(mode)?;
    install(file, text.as_ref(), dir, &path)
}

/// Only the caller has access to the file, as to every temporary one. Creates its folder.
pub fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let dir = path.parent().unwrap_or(Path::new("."));
    fs::create_dir_all(dir)?;
    install(NamedTempFile::new_in(dir)?, text.as_bytes(), dir, path)
}

fn install(mut file: NamedTempFile, content: &[u8], dir: &Path, path: &Path) -> io::Result<()> {
    file.write_all(content)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(dir)?.sync_all()
}

/// Creates a directory if it is missing. Everybody can read it, whatever the umask is.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    if dir.exists() {
        return Ok(());
    }
    fs::create_dir(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(0o755))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_file_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disks/40001.toml");
        let mode = || fs::metadata(&path).unwrap().mode() & 0o777;
        write(&path, "one").unwrap();
        assert_eq!(mode(), 0o644);
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        write(&path, "two").unwrap();
        assert_eq!((mode(), fs::read_to_string(&path).unwrap()), (0o600, "two".to_owned()));
    }
}
