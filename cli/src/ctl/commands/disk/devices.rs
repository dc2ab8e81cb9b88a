//! The block devices of this host: what is on them, who uses them, and which drives they are on. Nothing here changes one.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::iter::once;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use serde::Deserialize;
use torus_client::Failure;
use torus_client::size::Bytes;

use super::records::Drive;
use super::{cannot, fstab, service};

/// A fifth of this holds the metadata and what the file system needs for itself.
const SIZE_MIN: Bytes = Bytes(1 << 30);
/// How much of a device without a signature must be zero for it to count as blank, in bytes.
pub(super) const BLANK_START: u64 = 1 << 20;
/// How the names of devices begin that belong to guests or to other storage, even while they look unused.
const VIRTUAL: [&str; 5] = ["nbd", "rbd", "drbd", "zd", "zram"];

/// A block device, as lsblk(8) describes it.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Device {
    #[serde(rename = "name")]
    pub(super) path: PathBuf,
    /// Such as `disk`, `part` or `lvm`.
    #[serde(rename = "type")]
    kind: String,
    #[serde(rename = "maj:min")]
    pub(super) number: String,
    pub(super) size: u64,
    #[serde(rename = "ro")]
    is_read_only: bool,
    mountpoint: Option<String>,
    #[serde(flatten)]
    pub(super) drive: Drive,
    /// Its partitions, and the devices that are built on it.
    #[serde(default)]
    children: Vec<Device>,
}

/// The whole disks of this host.
pub(super) fn all() -> Result<Vec<Device>, Failure> {
    list(None)
}

/// The whole disks below the device with this number. A RAID or a logical volume may have several.
pub(super) fn below<'a>(all: &'a [Device], number: &'a str) -> impl Iterator<Item = &'a Device> {
    all.iter().filter(|disk| disk.tree().iter().any(|it| it.number.trim() == number.trim()))
}

pub(super) fn drives_of(all: &[Device], number: &str) -> Vec<Drive> {
    below(all, number).map(|disk| disk.drive.clone()).collect()
}

fn list(path: Option<&Path>) -> Result<Vec<Device>, Failure> {
    let columns = "--output=NAME,TYPE,MAJ:MIN,SIZE,RO,MOUNTPOINT,MODEL,SERIAL";
    let options = ["--json", "--bytes", "--paths", columns].map(OsStr::new);
    parse(&service::run("lsblk", options.into_iter().chain(path.map(Path::as_os_str)))?)
}

fn parse(json: &str) -> Result<Vec<Device>, Failure> {
    #[derive(Deserialize)]
    struct Found {
        blockdevices: Vec<Device>,
    }
    Ok(serde_json::from_str::<Found>(json)?.blockdevices)
}

impl Device {
    pub(super) fn at(path: &Path) -> Result<Self, Failure> {
        let found = list(Some(path))?.pop();
        found.ok_or_else(|| Failure::failed(format!("{} has no medium", path.display())))
    }

    /// Itself and all devices on it.
    pub(super) fn tree(&self) -> Vec<&Self> {
        once(self).chain(self.children.iter().flat_map(Self::tree)).collect()
    }

    /// Why it cannot be formatted, whatever is on it.
    pub(super) fn obstacle(&self) -> Result<Option<String>, Failure> {
        if let Some(reason) = self.listed_obstacle() {
            return Ok(Some(reason));
        }
        for Self { path, .. } in self.tree() {
            if let Some(point) = fstab::point_of(path)? {
                let (path, point) = (path.display(), point.display());
                return Ok(Some(format!(
                    "/etc/fstab has {path} as {point}; remove that line first, or the next boot may fail"
                )));
            }
        }
        // This also finds mounts in other namespaces, and pools of ZFS (open(2), `O_EXCL`).
        match File::options().read(true).custom_flags(OFlag::O_EXCL.bits()).open(&self.path) {
            Ok(_) => Ok(None),
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                Ok(Some("the kernel or a program is using it".to_owned()))
            }
            Err(error) => Err(cannot("open", &self.path)(error)),
        }
    }

    fn listed_obstacle(&self) -> Option<String> {
        if self.is_read_only {
            return Some("it is read-only".to_owned());
        }
        if self.size < SIZE_MIN.0 {
            return Some(format!("it has {}, and needs at least {SIZE_MIN}", Bytes(self.size)));
        }
        let mounted = self.tree().into_iter().find_map(|device| {
            let (path, point) = (device.path.display(), device.mountpoint.as_ref()?);
            Some(format!("{path} is in use as {point}"))
        });
        let holder = self.tree().into_iter().skip(1).find(|device| device.kind != "part");
        mounted.or(holder.map(|it| format!("it belongs to {} ({})", it.path.display(), it.kind)))
    }

    /// Its signatures and partitions, in words. They are read from the device: what udev remembers may be outdated.
    pub(super) fn content(&self) -> Result<Vec<String>, Failure> {
        let mut found = self.signatures()?;
        for partition in &self.children {
            let signatures = partition.signatures()?.into_iter().map(|it| format!(" with {it}"));
            let (path, size) = (partition.path.display(), Bytes(partition.size));
            found.push(format!("the partition {path} of {size}{}", String::from_iter(signatures)));
        }
        // Plain dm-crypt and some databases have no signature.
        if found.is_empty() && !self.begins_blank().map_err(cannot("read", &self.path))? {
            found.push("data of an unknown kind".to_owned());
        }
        Ok(found)
    }

    /// Whether it is a disk that `disk add` would take, perhaps with `--wipe`.
    pub(super) fn is_unused(&self) -> Result<bool, Failure> {
        Ok(!VIRTUAL.iter().any(|driver| self.is_of(driver)) && self.obstacle()?.is_none())
    }

    /// Whether this driver of the kernel has named it.
    pub(super) fn is_of(&self, driver: &str) -> bool {
        self.path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(driver))
    }

    fn begins_blank(&self) -> io::Result<bool> {
        let mut start = Vec::new();
        File::open(&self.path)?.take(BLANK_START).read_to_end(&mut start)?;
        Ok(start.iter().all(|byte| *byte == 0))
    }

    fn signatures(&self) -> Result<Vec<String>, Failure> {
        let options = ["--noheadings", "--output=TYPE,LABEL"].map(OsStr::new);
        let lines = service::run("wipefs", options.into_iter().chain([self.path.as_os_str()]))?;
        let describe = |line: &str| match line.trim().split_once(' ') {
            Some((kind, label)) => format!("a signature of {kind} named {:?}", label.trim()),
            None => format!("a signature of {}", line.trim()),
        };
        let mut kinds: Vec<_> = lines.lines().map(describe).collect();
        // Some formats repeat theirs.
        kinds.dedup();
        Ok(kinds)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use expect_test::expect;
    use serde_json::{Value, json};

    use super::*;

    /// Its serial number is its name, and so is its device number.
    fn device(name: &str, kind: &str, mountpoint: Option<&str>, children: &[Value]) -> Value {
        json!({
            "name": format!("/dev/{name}"), "type": kind, "maj:min": name, "size": 1u64 << 40, "ro": false,
            "mountpoint": mountpoint, "model": null, "serial": name, "children": children,
        })
    }

    fn host() -> Vec<Device> {
        let raid = [device("md0", "raid1", None, &[])];
        let mut small = device("sdf", "disk", None, &[]);
        small["size"] = json!(1 << 20);
        let disks = [
            device("sda", "disk", None, &[device("sda1", "part", Some("[SWAP]"), &[])]),
            device("sdb", "disk", None, &[device("sdb1", "part", None, &raid)]),
            device("sdc", "disk", None, &raid),
            device("sdd", "disk", None, &[device("sdd1", "part", None, &[])]),
            device("sde", "disk", Some("/srv"), &[]),
            small,
        ];
        parse(&json!({ "blockdevices": disks }).to_string()).unwrap()
    }

    #[test]
    fn a_device_in_use_is_never_formatted() {
        let line = |disk: &Device| disk.listed_obstacle().unwrap_or_else(|| "free".to_owned());
        expect![[r#"
            /dev/sda1 is in use as [SWAP]
            it belongs to /dev/md0 (raid1)
            it belongs to /dev/md0 (raid1)
            free
            /dev/sde is in use as /srv
            it has 1.0 MiB, and needs at least 1.0 GiB"#]]
        .assert_eq(&host().iter().map(line).collect::<Vec<_>>().join("\n"));
    }

    #[test]
    fn data_without_a_signature_is_not_blank() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(SIZE_MIN.0).unwrap();
        let device = Device { path: file.path().to_owned(), ..host().remove(4) };
        assert_eq!(device.content().unwrap(), [""; 0]);
        file.as_file().write_all_at(b"secret", 70_000).unwrap();
        assert_eq!(device.content().unwrap(), ["data of an unknown kind"]);
    }

    #[test]
    fn a_file_system_is_on_all_drives_below_it() {
        let serials = |number| -> Vec<String> {
            drives_of(&host(), number).into_iter().filter_map(|drive| drive.serial).collect()
        };
        assert_eq!(serials("sde"), ["sde"]);
        assert_eq!(serials("sdd1"), ["sdd"]);
        assert_eq!(serials("md0"), ["sdb", "sdc"]);
        assert!(serials("0:42").is_empty());
    }
}
