//! Mounts the file systems that `torusctl disk` has made, now and at every boot, and releases them again.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use torus_client::Failure;
use uuid::Uuid;

use crate::system::fstab::{self, is_mounted};
use crate::system::{self, cannot, unit};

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
        fstab::add(&self.text())
    }

    /// With `nofail`, the host boots without the disk. With `_netdev`, it is mounted after the network is up, and unmounted
    /// before the network goes down (systemd.mount(5)).
    fn text(&self) -> String {
        let Self { uuid, kind, is_remote } = self;
        let options = if *is_remote { "nofail,noatime,_netdev" } else { "nofail,noatime" };
        format!("UUID={uuid} {} {kind} {options} 0 2", self.point().display())
    }
}

/// Does nothing if it is mounted already.
pub(super) fn mount(device: &Path, point: &Path) -> Result<(), Failure> {
    if is_mounted(point)? {
        return Ok(());
    }
    for dir in [Path::new(MOUNT_POINTS), point] {
        torus_host::files::create_dir(dir).map_err(cannot("create", dir))?;
    }
    // systemd unmounts a file system of the table whose device it does not know by that UUID yet (systemd.mount(5),
    // "Implicit Dependencies"). Without udev there is nothing to wait for.
    let _ = system::output("udevadm", ["settle", "--timeout=30"]);
    system::run("mount", [Path::new("-onoatime"), device, point]).map(drop)
}

/// Takes a file system out of the table, and unmounts it. A failed disk may never complete that, so it is only detached.
pub(super) fn release(point: &Path, has_failed: bool) -> Result<(), Failure> {
    fstab::remove(point)?;
    if is_mounted(point)? {
        let lazy = has_failed.then_some(Path::new("--lazy"));
        system::run("umount", lazy.into_iter().chain([point]))?;
    }
    unit::reload()?;
    match fs::remove_dir(point) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(cannot("delete", point)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_device_is_mounted_after_the_network_is_up() {
        let line = |is_remote| Line { uuid: Uuid::nil(), kind: "xfs", is_remote }.text();
        let local = "UUID=00000000-0000-0000-0000-000000000000 /var/lib/torus-disks/00000000 xfs \
                     nofail,noatime 0 2";
        assert_eq!(line(false), local);
        assert!(line(true).ends_with(" xfs nofail,noatime,_netdev 0 2"));
    }
}
