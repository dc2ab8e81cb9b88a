//! Mounts the file systems that `torusctl disk` has made, now and at every boot, and releases them again.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};
use torus_client::Failure;
use torus_host::mounts;
use uuid::Uuid;

use super::{cannot, service};

pub(super) const FSTAB: &str = "/etc/fstab";
/// Only `torusctl disk` mounts file systems in this directory.
const MOUNT_POINTS: &str = "/var/lib/torus-disks";

/// Whether `torusctl disk` has chosen this mount point.
pub(super) fn is_own(point: &Path) -> bool {
    point.parent() == Some(Path::new(MOUNT_POINTS))
}

/// The line of a new file system.
pub(super) struct Line {
    pub(super) uuid: Uuid,
    pub(super) kind: &'static str,
    /// Whether its device needs the network.
    pub(super) is_remote: bool,
}

impl Line {
    pub(super) fn point(&self) -> PathBuf {
        Path::new(MOUNT_POINTS).join(format!("{:08x}", self.uuid.as_fields().0))
    }

    pub(super) fn add(&self) -> Result<(), Failure> {
        edit(|table| self.added_to(table))
    }

    /// With `nofail`, the host boots without the disk. With `_netdev`, it is mounted after the network is up, and unmounted
    /// before the network goes down (systemd.mount(5)).
    fn added_to(&self, table: &[u8]) -> Vec<u8> {
        let Self { uuid, kind, is_remote } = self;
        let start = if table.last().is_none_or(|byte| *byte == b'\n') { "" } else { "\n" };
        let options = if *is_remote { "nofail,noatime,_netdev" } else { "nofail,noatime" };
        let line = format!("{start}UUID={uuid} {} {kind} {options} 0 2\n", self.point().display());
        [table, line.as_bytes()].concat()
    }
}

/// Fails if the table cannot be replaced, as on a host whose `/etc` is read-only.
pub(super) fn check_writable() -> Result<(), Failure> {
    let table = Path::new(FSTAB).canonicalize().unwrap_or_else(|_| FSTAB.into());
    for path in table.ancestors().take(2).filter(|path| path.exists()) {
        access(path, AccessFlags::W_OK).map_err(|error| cannot("write", path)(error.into()))?;
    }
    Ok(())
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
        let new = Line { uuid: Uuid::nil(), kind: "ext4", is_remote: false };
        let added = new.added_to(table);
        let line = "UUID=00000000-0000-0000-0000-000000000000 /var/lib/torus-disks/00000000 ext4 \
                    nofail,noatime 0 2\n";
        assert_eq!(added, [table, &b"\n"[..], line.as_bytes()].concat());
        assert_eq!(without_line(&added, point), [table, &b"\n"[..]].concat());
        assert_eq!(new.added_to(b""), line.as_bytes());
    }

    #[test]
    fn a_network_device_is_mounted_after_the_network_is_up() {
        let line = Line { uuid: Uuid::nil(), kind: "xfs", is_remote: true }.added_to(b"");
        assert!(line.ends_with(b" xfs nofail,noatime,_netdev 0 2\n"));
    }
}
