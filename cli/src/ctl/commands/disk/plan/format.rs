//! Erases a device, formats it and mounts it. No other code of Torus does that to a drive.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use torus_client::size::{Bytes, StoreSize};
use torus_client::{Code, Failure};
use uuid::Uuid;

use crate::ctl::arguments::NewDisk;
use crate::ctl::commands::disk::devices::{self, Device};
use crate::ctl::commands::disk::directory::{self, Content};
use crate::ctl::commands::disk::fstab;
use crate::ctl::commands::disk::host::Host;
use crate::ctl::commands::disk::records::Drive;
use crate::ctl::commands::disk::survey::{BLANK_START, Survey, Usability};
use crate::ctl::confirm::confirm;
use crate::system::{self, cannot};

/// A store is one file, and those of ext4 end just below this size (the kernel's `filesystems/ext4/blocks.rst`).
const EXT4_FILE_MAX: u64 = 16 << 40;
/// The longest label of XFS (mkfs.xfs(8)). That of ext4 has 16 bytes.
const XFS_LABEL_MAX: usize = 12;

/// A device that may be formatted.
pub(super) struct Format {
    pub(super) device: Device,
    /// Those that it is on.
    drives: Vec<Drive>,
    /// What will be erased.
    content: Vec<String>,
    line: fstab::Line,
}

impl Format {
    pub(super) fn check(device: Device, survey: &Survey, new: &NewDisk) -> Result<Self, Failure> {
        let content = unused_content(&device, survey)?;
        if let Some(StoreSize::Bytes(bytes)) = new.size
            && bytes >= device.size
        {
            let (path, size) = (device.path.display(), Bytes(device.size));
            let why = format!("--size {} does not fit on {path} of {size}", Bytes(bytes));
            return Err(Failure::usage(why));
        }
        let kind = file_system(device.size);
        system::run(&format!("mkfs.{kind}"), ["-V"])
            .map_err(|failure| failure.with_hint(format!("install the tools for {kind}")))?;
        system::fstab::check_writable()?;
        let is_remote = devices::needs_network(&survey.devices, &device.number);
        let drives = devices::drives_of(&survey.devices, &device.number);
        let line = fstab::Line { uuid: Uuid::new_v4(), kind, is_remote };
        Ok(Self { device, drives, content, line })
    }

    pub(super) fn point(&self) -> PathBuf {
        self.line.point()
    }

    pub(super) fn confirm(&self, new: &NewDisk) -> Result<(), Failure> {
        if self.content.is_empty() {
            return Ok(());
        }
        let labels = self.drives.iter().flat_map(|drive| [&drive.model, &drive.serial]).flatten();
        let labels: String = labels.map(|label| format!(", {label}")).collect();
        let (path, size) = (self.device.path.display(), Bytes(self.device.size));
        let found = format!("{path} ({size}{labels}) has {}", self.content.join(", "));
        if !new.wipe {
            return Err(Failure::new(Code::Unsafe, found)
                .with_hint("if this is the right device and all of it may be erased, add --wipe"));
        }
        confirm(&format!("{found}.\nAll data on it will be lost.\n"), new.yes)
    }

    /// The question may have been open for hours, so the device is examined again, with a new survey.
    pub(super) fn run(&self, survey: &Survey) -> Result<(), Failure> {
        let device = Device::at(&self.device.path)?;
        let drives = devices::drives_of(&survey.devices, &device.number);
        if unused_content(&device, survey)? != self.content
            || (device.size, &drives) != (self.device.size, &self.drives)
        {
            let why = format!("{} has changed since it was checked", device.path.display());
            return Err(Failure::new(Code::Conflict, why).with_hint("see 'torusctl disk list'"));
        }
        if !self.content.is_empty() {
            // Partitions first: they are gone with their table, and their signatures would stay.
            let paths = device.tree().into_iter().rev().map(|part| &*part.path);
            system::run("wipefs", [Path::new("--all")].into_iter().chain(paths))?;
        }
        let options = mkfs_options(&self.line);
        let arguments = options.split(' ').map(Path::new).chain([&*device.path]);
        system::run(&format!("mkfs.{}", self.line.kind), arguments)?;
        self.line.add()?;
        fstab::mount(&device.path, &self.point())
    }

    /// Makes the device blank again after [`run`](Self::run), unless a daemon has begun to use it.
    pub(super) async fn undo(&self) -> Result<(), Failure> {
        let point = self.point();
        for disk in Host::read().await?.disks.iter().filter(|disk| disk.dir == point) {
            if disk.service.unit().is_enabled()? {
                return Ok(());
            }
        }
        if directory::content(&point)? != Content::Unused {
            return Ok(());
        }
        fstab::release(&point, false)?;
        let erase = || {
            let mut file = File::options().write(true).open(&self.device.path)?;
            io::copy(&mut io::repeat(0).take(BLANK_START), &mut file)?;
            file.sync_all()
        };
        erase().map_err(cannot("erase", &self.device.path))
    }
}

/// The total and the free bytes that the new file system on a device of this size has at least.
///
/// ext4 has a journal of up to 1 GiB and its tables, and holds back 16 to 512 MiB, depending on the kernel. XFS has a
/// log of up to 2 GiB, and holds back 2 %. The daemon checks the real figures again.
pub(super) fn space(size: u64) -> (u64, u64) {
    let (tables, held_back) = match size < EXT4_FILE_MAX {
        true => ((size / 16).min(5 << 28) + size / 4096, (size / 256).clamp(17 << 20, 513 << 20)),
        false => (2 << 30, size / 50),
    };
    let total = size.saturating_sub(tables);
    (total, total.saturating_sub(held_back))
}

/// `--wipe` does not override this.
fn unused_content(device: &Device, survey: &Survey) -> Result<Vec<String>, Failure> {
    match survey.examine(device) {
        Usability::Unused { content } => Ok(content),
        Usability::Refused(obstacle) => {
            Err(obstacle.failure().context(format!("cannot format {}", device.path.display())))
        }
    }
}

fn file_system(size: u64) -> &'static str {
    if size < EXT4_FILE_MAX { "ext4" } else { "xfs" }
}

/// The label has the start of the UUID, like the mount point, so that `LABEL=` never names two disks. A daemon has few
/// files, and does not run as root, so it needs neither many inodes nor blocks that are reserved for root.
fn mkfs_options(fstab::Line { uuid, kind, .. }: &fstab::Line) -> String {
    let label = format!("torus-{:08x}", uuid.as_fields().0);
    match *kind {
        "ext4" => format!("-q -L {label} -U {uuid} -b 4096 -m 0 -N 32768"),
        _ => format!("-q -L {} -m uuid={uuid}", &label[..XFS_LABEL_MAX]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_too_large_for_a_file_of_ext4_gets_xfs() {
        let kind = |terabytes: u64| file_system(terabytes * 10u64.pow(12));
        assert_eq!([1, 16, 18, 30].map(kind), ["ext4", "ext4", "xfs", "xfs"]);
    }

    #[test]
    fn the_label_follows_from_the_uuid() {
        let uuid = Uuid::from_u128(0x0123_abcd << 96);
        let options = |kind| mkfs_options(&fstab::Line { uuid, kind, is_remote: false });
        assert!(options("ext4").contains(" -L torus-0123abcd "));
        assert!(options("xfs").contains(" -L torus-0123ab "));
    }

    #[test]
    fn the_default_size_fits_on_every_device_and_all_of_it_on_none() {
        for size in (30..48).map(|power| 1 << power) {
            let (total, free) = space(size);
            let fits = |percent| {
                let size = StoreSize::Percent(percent);
                torus_daemon::new_store_size(size, total, free, Path::new("/dev/sdb")).is_ok()
            };
            assert!(fits(90) && !fits(100), "{size}");
        }
    }
}
