//! `torusblk list`: the volumes that are disks of this host.

use std::fs;
use std::io;
use std::path::Path;

use serde::Serialize;
use torus_nbd::kernel::Device;

use super::{choice, claim};
use crate::ctl::report::{Report, cell, table};
use crate::failure::Failure;
use crate::size::Bytes;

/// A volume or snapshot that is attached.
#[derive(Debug, Serialize)]
struct Row {
    volume: String,
    device: String,
    size: u64,
    /// Where its file systems are mounted.
    mounts: Vec<String>,
    /// The process that serves it. Without one, I/O waits.
    process: Option<u32>,
}

/// Prints the disks as a table or as JSON.
pub(crate) fn run(json: bool) -> Result<(), Failure> {
    let mut rows = Vec::new();
    // Without the NBD driver, nothing is attached.
    for (device, backend) in Device::attached()? {
        let Some(source) = choice::source(&backend) else { continue };
        rows.push(Row {
            volume: source.to_string(),
            device: device.path.display().to_string(),
            size: device.size()?,
            mounts: mounts(&device)?,
            process: claim::server(&source)?,
        });
    }
    let cells = rows.iter().map(|row| {
        vec![
            row.volume.clone(),
            row.device.clone(),
            Bytes(row.size).to_string(),
            cell(row.process, "none: I/O waits"),
            row.mounts.join(" "),
        ]
    });
    let text = match rows.is_empty() {
        true => "No volume is attached to this host.\n".to_owned(),
        false => table(&["VOLUME", "DEVICE", ">SIZE", "PROCESS", "MOUNTED ON"], cells),
    };
    Report::new(text, serde_json::to_value(&rows)?).print(json)?;
    Ok(())
}

/// Where a device and its partitions are mounted.
pub(super) fn mounts(device: &Device) -> io::Result<Vec<String>> {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    Ok(mounts_of(&mounts, &numbers(device)?, &device.path))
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

/// Where a device is mounted, according to `/proc/self/mountinfo`. Btrfs shows a number of its own, so the source
/// counts as well.
///
/// Source: Linux, `Documentation/filesystems/proc.rst`, section 3.5.
fn mounts_of(mountinfo: &str, numbers: &[String], device: &Path) -> Vec<String> {
    let mount = |line: &str| {
        let (before, after) = line.split_once(" - ")?;
        let mut fields = before.split(' ').skip(2);
        let (number, folder) = (fields.next()?, fields.nth(1)?);
        let source = after.split(' ').nth(1)?;
        let is_of_device = numbers.iter().any(|it| it == number) || Path::new(source) == device;
        is_of_device.then(|| unescape(folder))
    };
    mountinfo.lines().filter_map(mount).collect()
}

/// Spaces, tabs, line breaks and backslashes are shown as `\` and three octal digits.
pub(crate) fn unescape(field: &str) -> String {
    let escapes = [(r"\040", " "), (r"\011", "\t"), (r"\012", "\n"), (r"\134", r"\")];
    escapes.iter().fold(field.to_owned(), |text, (code, plain)| text.replace(code, plain))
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
            mounts_of(MOUNTINFO, &numbers, Path::new(device))
        };
        assert_eq!(mounts(&["43:0", "43:1"], "/dev/nbd0"), ["/mnt", "/srv/my data", "/srv/b"]);
        assert_eq!(mounts(&["43:32"], "/dev/nbd1"), ["/other"]);
        assert!(mounts(&["43:64"], "/dev/nbd2").is_empty());
    }
}
