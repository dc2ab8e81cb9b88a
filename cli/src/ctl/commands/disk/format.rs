//! Turns the device that a command names into a data directory: checks it, formats it and mounts it.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use torus_client::size::{Bytes, StoreSize};
use torus_client::{Code, Failure};
use uuid::Uuid;

use super::devices::{self, Device};
use super::directory::{self, Content};
use super::host::Host;
use super::{cannot, fstab, service};
use crate::ctl::arguments::NewDisk;
use crate::ctl::confirm::confirm;

/// A store is one file, and those of ext4 end just below this size (the kernel's `filesystems/ext4/blocks.rst`).
const EXT4_FILE_MAX: u64 = 16 << 40;

/// Where a new daemon is to store its blocks.
pub(super) enum Target {
    Directory(PathBuf),
    Device(PathBuf),
}

impl Target {
    pub(super) fn of(name: &Path, new: &NewDisk) -> Result<Self, Failure> {
        let path = directory::resolve(name)?;
        if path.metadata().is_ok_and(|it| it.file_type().is_block_device()) {
            return Ok(Self::Device(path));
        }
        // A mistyped device must not become a directory in memory.
        if path.starts_with("/dev") && !path.is_dir() && !new.shared {
            let why = format!("{} is not a block device", name.display());
            return Err(Failure::new(Code::NotFound, why)
                .with_hint("'torusctl disk list' shows the unused ones"));
        }
        if new.wipe {
            return Err(Failure::usage("--wipe is only for a device, like /dev/sdb"));
        }
        Ok(Self::Directory(path))
    }

    /// Calls `work` with the data directory. A device that an earlier command has formatted keeps its content.
    pub(super) async fn use_for<T>(
        &self,
        new: &NewDisk,
        work: impl AsyncFnOnce(&Path) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let path = match self {
            Self::Directory(dir) => return work(dir).await,
            Self::Device(path) => path,
        };
        if let Some(point) = fstab::point_of(path)?.filter(|point| fstab::is_own(point)) {
            let hint = format!("to format it anew, run 'torusctl disk remove {}'", point.display());
            fstab::mount(path, &point).map_err(|failure| failure.with_hint(hint))?;
            return work(&point).await;
        }
        let point = format(&Device::at(path)?, new)?;
        fstab::mount(path, &point)?;
        match work(&point).await {
            Ok(done) => Ok(done),
            Err(failure) => Err(match undo(path, &point).await {
                Ok(()) => failure,
                Err(second) => {
                    failure.with_hint(format!("cleaning up failed too: {}", second.line()))
                }
            }),
        }
    }
}

/// Makes a device blank again that this command has formatted, unless a daemon has begun to use it.
async fn undo(device: &Path, point: &Path) -> Result<(), Failure> {
    for disk in Host::read().await?.disks.iter().filter(|disk| disk.dir == point) {
        if disk.service.is_enabled()? {
            return Ok(());
        }
    }
    if directory::content(point)? != Content::Unused {
        return Ok(());
    }
    fstab::release(point, false)?;
    let erase = || {
        let mut file = File::options().write(true).open(device)?;
        io::copy(&mut io::repeat(0).take(devices::BLANK_START), &mut file)?;
        file.sync_all()
    };
    erase().map_err(cannot("erase", device))
}

/// Returns the mount point of the new file system.
fn format(device: &Device, new: &NewDisk) -> Result<PathBuf, Failure> {
    let all = devices::all()?;
    let disks: Vec<_> = devices::below(&all, &device.number).collect();
    check_idle(device, &disks)?;
    if let Some(StoreSize::Bytes(bytes)) = new.size
        && bytes >= device.size
    {
        let (path, size) = (device.path.display(), Bytes(device.size));
        return Err(Failure::usage(format!(
            "--size {} does not fit on {path} of {size}",
            Bytes(bytes)
        )));
    }
    let uuid = Uuid::new_v4();
    let (kind, options) = file_system(device.size, uuid);
    let mkfs = format!("mkfs.{kind}");
    // Before anything is erased.
    service::run(&mkfs, ["-V"])
        .map_err(|it| it.with_hint(format!("install the tools for {kind}")))?;
    let content = device.content()?;
    if !content.is_empty() {
        wipe(device, &disks, &content.join(", "), new)?;
    }
    service::run(&mkfs, options.split(' ').map(Path::new).chain([&*device.path]))?;
    fstab::add(uuid, kind)
}

/// `--wipe` does not override this. `disks` are those that the device is on.
fn check_idle(device: &Device, disks: &[&Device]) -> Result<(), Failure> {
    let refuse = |reason| {
        Failure::new(Code::InUse, format!("cannot format {}: {reason}", device.path.display()))
    };
    if disks.iter().any(|disk| disk.is_of("nbd")) {
        return Err(refuse("it is on an NBD disk, which may depend on this cluster".to_owned()));
    }
    device.obstacle()?.map_or(Ok(()), |reason| Err(refuse(reason)))
}

fn wipe(device: &Device, disks: &[&Device], content: &str, new: &NewDisk) -> Result<(), Failure> {
    let labels = disks.iter().flat_map(|disk| [&disk.drive.model, &disk.drive.serial]).flatten();
    let labels: String = labels.map(|label| format!(", {label}")).collect();
    let found = format!("{} ({}{labels}) has {content}", device.path.display(), Bytes(device.size));
    if !new.wipe {
        return Err(Failure::new(Code::Unsafe, found)
            .with_hint("if this is the right device and all of it may be erased, add --wipe"));
    }
    confirm(&format!("{found}.\nAll data on it will be lost.\n"), new.yes)?;
    // Partitions first: they are gone with their table, and their signatures would stay.
    let paths = device.tree().into_iter().rev().map(|it| &*it.path);
    service::run("wipefs", [Path::new("--all")].into_iter().chain(paths)).map(drop)
}

/// The type, and the options of its `mkfs`. A daemon has few files, and does not run as root, so it needs neither many
/// inodes nor blocks that are reserved for root.
fn file_system(size: u64, uuid: Uuid) -> (&'static str, String) {
    match size < EXT4_FILE_MAX {
        true => ("ext4", format!("-q -L torus -U {uuid} -b 4096 -m 0 -N 32768")),
        false => ("xfs", format!("-q -L torus -m uuid={uuid}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_too_large_for_a_file_of_ext4_gets_xfs() {
        let kind = |terabytes: u64| file_system(terabytes * 10u64.pow(12), Uuid::nil()).0;
        assert_eq!([1, 16, 18, 30].map(kind), ["ext4", "ext4", "xfs", "xfs"]);
    }
}
