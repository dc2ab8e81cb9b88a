//! Mounts the file systems that `torusctl disk` has made, now and at every boot, and releases them again.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Output;

use torus_client::Failure;
use torus_host::mounts;
use uuid::Uuid;

use super::{cannot, service};

const FSTAB: &str = "/etc/fstab";
/// Only `torusctl disk` mounts file systems in this directory.
const MOUNT_POINTS: &str = "/var/lib/torus-disks";

/// Whether `torusctl disk` has chosen this mount point.
pub(super) fn is_own(point: &Path) -> bool {
    point.parent() == Some(Path::new(MOUNT_POINTS))
}

/// Where the table mounts a device, whether by its name, its label or its UUID.
pub(super) fn point_of(device: &Path) -> Result<Option<PathBuf>, Failure> {
    let options = ["--fstab", "--first-only", "--noheadings", "--output=TARGET", "--source"];
    let arguments = options.map(Path::new).into_iter().chain([device]);
    let Output { status, stdout, stderr } = service::output("findmnt", arguments)?;
    // It exits with 1 both after an error and without a match (findmnt(8)).
    if !status.success() && !stderr.is_empty() && Path::new(FSTAB).exists() {
        let reason = String::from_utf8_lossy(&stderr);
        return Err(Failure::failed(format!("cannot check {FSTAB}: {}", reason.trim())));
    }
    Ok(status.success().then(|| String::from_utf8_lossy(&stdout).trim_end().into()))
}

/// Lists a new file system, and returns its mount point.
pub(super) fn add(uuid: Uuid, kind: &str) -> Result<PathBuf, Failure> {
    let point = Path::new(MOUNT_POINTS).join(format!("{:08x}", uuid.as_fields().0));
    edit(|table| with_line(table, uuid, &point, kind))?;
    Ok(point)
}

/// Does nothing if it is mounted already.
pub(super) fn mount(device: &Path, point: &Path) -> Result<(), Failure> {
    if is_mounted(point)? {
        return Ok(());
    }
    for dir in [Path::new(MOUNT_POINTS), point] {
        service::create_dir(dir).map_err(cannot("create", dir))?;
    }
    // systemd unmounts a file system of the table whose device it does not know by that UUID yet (systemd.mount(5),
    // "Implicit Dependencies"). Without udev there is nothing to wait for.
    let _ = service::output("udevadm", ["settle", "--timeout=30"]);
    service::run("mount", [Path::new("-onoatime"), device, point]).map(drop)
}

/// Takes a file system out of the table, and unmounts it. A failed disk may never complete that, so it is only detached.
pub(super) fn release(point: &Path, has_failed: bool) -> Result<(), Failure> {
    edit(|table| without_line(table, point))?;
    if is_mounted(point)? {
        let lazy = has_failed.then_some(Path::new("--lazy"));
        service::run("umount", lazy.into_iter().chain([point]))?;
    }
    service::run("systemctl", ["daemon-reload"])?;
    match fs::remove_dir(point) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(cannot("delete", point)(error)),
        _ => Ok(()),
    }
}

fn is_mounted(point: &Path) -> Result<bool, Failure> {
    Ok(mounts::read()?.iter().any(|mount| mount.point == point))
}

fn edit(change: impl FnOnce(&[u8]) -> Vec<u8>) -> Result<(), Failure> {
    let path = Path::new(FSTAB);
    let table = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.map_err(cannot("read", path))?,
    };
    service::write(path, change(&table)).map_err(cannot("write", path))
}

/// With `nofail`, the host boots without the disk (systemd.mount(5)).
fn with_line(table: &[u8], uuid: Uuid, point: &Path, kind: &str) -> Vec<u8> {
    let start = if table.last().is_none_or(|byte| *byte == b'\n') { "" } else { "\n" };
    let line = format!("{start}UUID={uuid} {} {kind} nofail,noatime 0 2\n", point.display());
    [table, line.as_bytes()].concat()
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
        let point = Path::new("/var/lib/torus-disks/00000000");
        let table =
            b"# caf\xe9\r\n#UUID=2 /var/lib/torus-disks/00000000 ext4\nUUID=1\t/ ext4 defaults 0 1";
        let added = with_line(table, Uuid::nil(), point, "ext4");
        let line = "UUID=00000000-0000-0000-0000-000000000000 /var/lib/torus-disks/00000000 ext4 \
                    nofail,noatime 0 2\n";
        assert_eq!(added, [table, &b"\n"[..], line.as_bytes()].concat());
        assert_eq!(without_line(&added, point), [table, &b"\n"[..]].concat());
        assert_eq!(with_line(b"", Uuid::nil(), point, "ext4"), line.as_bytes());
    }
}
