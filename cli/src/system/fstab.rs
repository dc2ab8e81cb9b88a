//! Changes `/etc/fstab`. Other lines stay as they are.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};
use torus_client::Failure;
use torus_host::files::write;
use torus_host::mounts;

use super::cannot;

pub(crate) const FSTAB: &str = "/etc/fstab";
/// `torus.rules` links the devices of volumes here.
pub(crate) const VOLUMES: &str = "/dev/torus";

/// Fails if the table cannot be replaced, as on a host whose `/etc` is read-only.
pub(crate) fn check_writable() -> Result<(), Failure> {
    let table = Path::new(FSTAB).canonicalize().unwrap_or_else(|_| FSTAB.into());
    for path in table.ancestors().take(2).filter(|path| path.exists()) {
        access(path, AccessFlags::W_OK).map_err(|error| cannot("write", path)(error.into()))?;
    }
    Ok(())
}

pub(crate) fn is_mounted(point: &Path) -> Result<bool, Failure> {
    Ok(mounts::read()?.iter().any(|mount| mount.point == point))
}

pub(crate) fn read() -> Result<Vec<u8>, Failure> {
    match fs::read(FSTAB) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(cannot("read", Path::new(FSTAB))),
    }
}

/// The volumes in the table, with their folders.
pub(crate) fn volumes(table: &[u8]) -> Vec<(String, PathBuf)> {
    let volume = |line: Vec<PathBuf>| {
        Some((line.first()?.strip_prefix(VOLUMES).ok()?.to_str()?.to_owned(), line.get(1)?.clone()))
    };
    mounts::table_lines(table).filter_map(volume).collect()
}

pub(crate) fn add(line: &str) -> Result<(), Failure> {
    replace(&with_line(&read()?, line))
}

/// Removes the lines with this mount point.
pub(crate) fn remove(point: &Path) -> Result<(), Failure> {
    replace(&without_line(&read()?, point))
}

/// A path as a field of a line (fstab(5)).
pub(crate) fn field(path: &str) -> String {
    path.replace('\\', r"\134").replace(' ', r"\040")
}

fn replace(table: &[u8]) -> Result<(), Failure> {
    write(Path::new(FSTAB), table).map_err(cannot("write", Path::new(FSTAB)))
}

fn with_line(table: &[u8], line: &str) -> Vec<u8> {
    let start = if table.last().is_none_or(|byte| *byte == b'\n') { "" } else { "\n" };
    [table, start.as_bytes(), line.as_bytes(), b"\n"].concat()
}

fn without_line(table: &[u8], point: &Path) -> Vec<u8> {
    let lines = table.split_inclusive(|byte| *byte == b'\n');
    let others = lines.filter(|line| mounts::listed_points(line).all(|listed| listed != point));
    others.flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_lines_stay_as_they_are() {
        let table = b"# caf\xe9\r\n#UUID=2 /srv ext4\nUUID=1\t/ ext4 defaults 0 1";
        let added = with_line(table, "UUID=3 /srv xfs");
        assert_eq!(added, [table, &b"\nUUID=3 /srv xfs\n"[..]].concat());
        assert_eq!(without_line(&added, Path::new("/srv")), [table, &b"\n"[..]].concat());
        assert_eq!(with_line(b"", "UUID=3 /srv xfs"), b"UUID=3 /srv xfs\n");
    }
}
