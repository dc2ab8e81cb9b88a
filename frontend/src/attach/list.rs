//! The volumes that are disks of this host.

use std::io;
use std::path::Path;

use serde::Serialize;
use torus_client::Failure;
use torus_host::mounts::{self, Mount};
use torus_nbd::kernel::Device;

use super::{choice, claim};

/// A volume or snapshot that is attached.
#[derive(Debug, Serialize)]
pub struct Attached {
    pub volume: String,
    pub device: String,
    pub size: u64,
    /// Where its file systems are mounted.
    pub mounts: Vec<String>,
    /// The process that serves it. Without one, I/O waits.
    pub process: Option<u32>,
}

/// The disks of this host.
pub fn attached() -> Result<Vec<Attached>, Failure> {
    let mut rows = Vec::new();
    // Without the NBD driver, nothing is attached.
    for (device, backend) in Device::attached()? {
        let Some(source) = choice::source(&backend) else { continue };
        rows.push(Attached {
            volume: source.to_string(),
            device: device.path.display().to_string(),
            size: device.size()?,
            mounts: mounts(&device)?,
            process: claim::server(&source)?,
        });
    }
    Ok(rows)
}

/// Where a device and its partitions are mounted.
pub(super) fn mounts(device: &Device) -> io::Result<Vec<String>> {
    Ok(mounts_of(mounts::read()?, &numbers(device)?, &device.path))
}

/// The numbers of a device and its partitions, like `43:0`.
fn numbers(device: &Device) -> io::Result<Vec<String>> {
    let mut numbers = vec![device.attribute("dev")?];
    for partition in 1..=15 {
        match device.attribute(&format!("nbd{0}p{partition}/dev", device.index)) {
            Ok(number) => numbers.push(number),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(numbers)
}

/// Btrfs shows a device number of its own, so the source counts as well.
fn mounts_of(mounts: Vec<Mount>, numbers: &[String], device: &Path) -> Vec<String> {
    let is_of_device =
        |mount: &Mount| numbers.contains(&mount.device_number) || mount.source == device;
    mounts.into_iter().filter(is_of_device).map(|mount| mount.point.display().to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTINFO: &str = r"22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
96 22 43:0 / /mnt rw,relatime shared:50 - ext4 /dev/nbd0 rw
97 22 43:1 / /srv/my\040data rw,relatime - xfs /dev/nbd0p1 rw
98 22 0:45 /sub /srv/b rw shared:7 master:1 - btrfs /dev/nbd0 rw,subvol=/sub
99 22 43:32 / /other rw - ext4 /dev/nbd1 rw
";

    #[test]
    fn mounts_belong_to_devices() {
        let mounts = |numbers: &[&str], device: &str| {
            let numbers: Vec<_> = numbers.iter().map(|it| (*it).to_owned()).collect();
            mounts_of(mounts::parse(MOUNTINFO.as_bytes()), &numbers, Path::new(device))
        };
        assert_eq!(mounts(&["43:0", "43:1"], "/dev/nbd0"), ["/mnt", "/srv/my data", "/srv/b"]);
        assert_eq!(mounts(&["43:32"], "/dev/nbd1"), ["/other"]);
        assert!(mounts(&["43:64"], "/dev/nbd2").is_empty());
    }
}
