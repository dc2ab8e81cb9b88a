//! The block devices of this host, and the drives that they are on. Nothing here opens one.

use std::ffi::OsStr;
use std::fs;
use std::iter::once;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};
use serde::Deserialize;
use torus_client::Failure;

use super::records::Drive;
use crate::system;

/// How the names of devices begin that belong to guests or to other storage, even while they look unused.
const VIRTUAL: [&str; 5] = ["nbd", "rbd", "drbd", "zd", "zram"];
/// How the names of devices begin that need the network. `etherd` is ATA over Ethernet.
const REMOTE: [&str; 5] = ["nbd", "rbd", "drbd", "rnbd", "etherd"];

/// A block device, as lsblk(8) describes it.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Device {
    #[serde(rename = "name")]
    pub(super) path: PathBuf,
    /// Such as `disk`, `part` or `lvm`.
    #[serde(rename = "type")]
    pub(super) kind: String,
    /// Like `8:16`.
    #[serde(rename = "maj:min", deserialize_with = "trimmed")]
    pub(super) number: String,
    pub(super) size: u64,
    #[serde(rename = "ro")]
    pub(super) is_read_only: bool,
    #[serde(rename = "rota")]
    pub(super) is_rotational: bool,
    pub(super) mountpoint: Option<String>,
    /// These two come from udev, whose links systemd also uses to find a partition.
    pub(super) partuuid: Option<String>,
    pub(super) partlabel: Option<String>,
    #[serde(rename = "tran")]
    transport: Option<String>,
    pub(super) wwn: Option<String>,
    #[serde(flatten)]
    pub(super) drive: Drive,
    /// Its partitions, and the devices that are built on it.
    #[serde(default)]
    pub(super) children: Vec<Device>,
}

/// The whole disks of this host.
pub(super) fn all() -> Result<Vec<Device>, Failure> {
    list(None)
}

/// The whole disks below the device with this number. A RAID or a logical volume may have several.
pub(super) fn below<'a>(all: &'a [Device], number: &'a str) -> impl Iterator<Item = &'a Device> {
    all.iter().filter(|disk| disk.tree().iter().any(|it| it.number == number.trim()))
}

/// Whether the device with this number, or one below it, is reached over the network. DRBD is shown above its local disk.
pub(super) fn needs_network(all: &[Device], number: &str) -> bool {
    let leads_to_it = |device: &&Device| device.tree().iter().any(|upper| upper.number == number);
    all.iter().flat_map(Device::tree).filter(leads_to_it).any(Device::is_remote)
}

pub(super) fn drives_of(all: &[Device], number: &str) -> Vec<Drive> {
    below(all, number).map(|disk| disk.drive.clone()).collect()
}

/// The number of the block device at this path, if it is one. With `AT_STATX_DONT_SYNC`, a file on a server that hangs
/// does not block the call (statx(2)).
pub(super) fn number_at(path: &Path) -> Option<String> {
    let file = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE).ok()?;
    let is_device = FileType::from_raw_mode(file.stx_mode.into()) == FileType::BlockDevice;
    is_device.then(|| format!("{}:{}", file.stx_rdev_major, file.stx_rdev_minor))
}

fn list(path: Option<&Path>) -> Result<Vec<Device>, Failure> {
    let columns = "--output=NAME,TYPE,MAJ:MIN,SIZE,RO,ROTA,MOUNTPOINT,PARTUUID,PARTLABEL,TRAN,WWN,MODEL,SERIAL";
    let options = ["--json", "--bytes", "--paths", columns].map(OsStr::new);
    parse(&system::run("lsblk", options.into_iter().chain(path.map(Path::as_os_str)))?)
}

fn trimmed<'de, D: serde::Deserializer<'de>>(text: D) -> Result<String, D::Error> {
    Ok(String::deserialize(text)?.trim().to_owned())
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

    /// The device that has this one as a partition.
    pub(super) fn whole<'a>(&self, all: &'a [Self]) -> Option<&'a Self> {
        let has_it = |whole: &&Self| whole.children.iter().any(|part| part.number == self.number);
        all.iter().flat_map(Self::tree).find(has_it).filter(|_| self.is_partition())
    }

    pub(super) fn is_partition(&self) -> bool {
        self.kind == "part"
    }

    /// Whether it is never offered.
    pub(super) fn is_virtual(&self) -> bool {
        VIRTUAL.iter().any(|driver| self.is_of(driver))
    }

    /// Whether this driver of the kernel has named it.
    pub(super) fn is_of(&self, driver: &str) -> bool {
        self.path.strip_prefix("/dev").is_ok_and(|name| name.to_string_lossy().starts_with(driver))
    }

    /// Whether both are paths to one drive, as without multipathd. The namespaces of an NVMe drive share its serial number.
    pub(super) fn is_path_to(&self, other: &Self) -> bool {
        self.number != other.number
            && self.wwn.is_some()
            && (&self.wwn, &self.drive, self.size) == (&other.wwn, &other.drive, other.size)
    }

    fn is_remote(&self) -> bool {
        // lsblk says "nvme" for all NVMe disks, and nothing for other drivers (`get_transport` in util-linux's lsblk.c).
        matches!(self.transport.as_deref(), Some("iscsi" | "fcoe"))
            || REMOTE.iter().any(|driver| self.is_of(driver))
            || self.is_of("nvme")
                && is_on_fabric(&Path::new("/sys/dev/block").join(&self.number).join("device"))
    }
}

/// The `device` of an NVMe disk in sysfs is its controller. With native multipathing it is a subsystem, which links to its
/// controllers. Each has a `transport` (`nvme_sysfs_show_transport` in the kernel's drivers/nvme/host).
fn is_on_fabric(device: &Path) -> bool {
    let linked = fs::read_dir(device).into_iter().flatten().flatten().map(|entry| entry.path());
    let controllers = once(device.to_owned()).chain(linked);
    let mut transports = controllers.flat_map(|dir| fs::read_to_string(dir.join("transport")));
    transports.any(|transport| matches!(transport.trim(), "tcp" | "rdma" | "fc"))
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;

    /// A device of 1 TiB. Its serial number is its name, and so is its device number.
    pub(crate) fn device(name: &str, kind: &str, children: &[Device]) -> Device {
        let json = json!({ "blockdevices": [{
            "name": format!("/dev/{name}"), "type": kind, "maj:min": format!(" {name} "), "size": 1u64 << 40,
            "ro": false, "rota": false, "model": null, "serial": name,
        }]});
        Device { children: children.to_vec(), ..parse(&json.to_string()).unwrap().remove(0) }
    }

    fn host() -> [Device; 3] {
        let raid = [device("md0", "raid1", &[])];
        [
            device("sdb", "disk", &[device("sdb1", "part", &raid)]),
            device("sdc", "disk", &raid),
            device("sdd", "disk", &[device("sdd1", "part", &[])]),
        ]
    }

    #[test]
    fn a_file_system_is_on_all_drives_below_it() {
        let serials = |number| -> Vec<String> {
            drives_of(&host(), number).into_iter().filter_map(|drive| drive.serial).collect()
        };
        assert_eq!(serials("sdd"), ["sdd"]);
        assert_eq!(serials("sdd1"), ["sdd"]);
        assert_eq!(serials("md0"), ["sdb", "sdc"]);
        assert!(serials("0:42").is_empty());
    }

    #[test]
    fn only_a_partition_is_part_of_a_whole() {
        let whole = |name, kind| device(name, kind, &[]).whole(&host()).map(|it| it.number.clone());
        assert_eq!(whole("sdd1", "part").as_deref(), Some("sdd"));
        assert_eq!(whole("md0", "raid1"), None);
    }

    #[test]
    fn network_devices_are_known_by_their_transport_or_driver() {
        let is_remote = |name, transport: Option<&str>| {
            Device { transport: transport.map(str::to_owned), ..device(name, "disk", &[]) }
                .is_remote()
        };
        assert!(is_remote("sdb", Some("iscsi")) && is_remote("sdb", Some("fcoe")));
        assert!(is_remote("rbd0", None) && is_remote("etherd/e1.0", None));
        assert!(!is_remote("sdb", Some("sata")) && !is_remote("vdb", None));
    }

    #[test]
    fn a_device_needs_the_network_if_one_on_its_way_does() {
        let replicated =
            device("sdb1", "part", &[device("drbd0", "disk", &[device("lv", "lvm", &[])])]);
        let all = [device("sdb", "disk", &[replicated, device("sdb2", "part", &[])])];
        assert_eq!(
            ["drbd0", "lv", "sdb2"].map(|name| needs_network(&all, name)),
            [true, true, false]
        );
    }

    #[test]
    fn an_nvme_disk_is_remote_if_one_of_its_controllers_is() {
        let is_remote = |file: &str, transport: &str| {
            let device = tempfile::tempdir().unwrap();
            fs::create_dir(device.path().join("nvme7")).unwrap();
            fs::write(device.path().join(file), transport).unwrap();
            is_on_fabric(device.path())
        };
        assert!(is_remote("transport", "tcp\n") && is_remote("nvme7/transport", "rdma\n"));
        assert!(!is_remote("transport", "pcie\n") && !is_remote("nvme7/transport", "pcie\n"));
    }
}
