//! The devices of the kernel's NBD driver, as `/sys/block/nbdN` shows them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use tracing::{debug, warn};

const SYSFS: &str = "/sys/block";

/// The largest request, in KiB. The driver's default of 128 splits large requests.
const MAX_REQUEST_KIB: u32 = 1024;

/// After this time, the driver looks at a request that has no reply, and again each time that it passes (`nbd_xmit_timeout`).
/// If the connection of the request was replaced meanwhile, the driver sends it again. Otherwise it writes a line to the
/// kernel's log, for each request. So this is how long I/O pauses at most after a process was killed, and how fast the log grows
/// while the cluster is full or away.
const RESEND_MS: u32 = 5_000;
/// From 5.16 to 5.18, the driver forgets a request when it has looked at it, and drops its reply: what uses the disk hangs for
/// good. Commit 07175cb1baf4 brought that, and 2895f1831e91 ended it.
const RESEND_FORGETFUL_MS: u32 = 3_600_000;
/// With several connections, the driver gives up the connection of such a request and sends it on another one. This is its
/// default.
const RESEND_SEVERAL_MS: u32 = 30_000;

/// A block device `/dev/nbdN`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Device {
    /// The number N.
    pub index: u32,
    /// The path `/dev/nbdN`.
    pub path: PathBuf,
}

impl Device {
    pub(super) fn new(index: u32) -> Self {
        Self { index, path: PathBuf::from(format!("/dev/nbd{index}")) }
    }

    /// The index in a path `/dev/nbdN`. `None` for other paths.
    pub fn index_of(path: &Path) -> Option<u32> {
        index(path.to_str()?.strip_prefix("/dev/")?)
    }

    /// The attached devices that name a backend, with its name.
    pub fn attached() -> io::Result<Vec<(Self, String)>> {
        attached(Path::new(SYSFS))
    }

    fn folder(&self) -> PathBuf {
        Path::new(SYSFS).join(format!("nbd{}", self.index))
    }

    /// Reads an attribute, such as `size` or `queue/logical_block_size`.
    pub fn attribute(&self, name: &str) -> io::Result<String> {
        Ok(fs::read_to_string(self.folder().join(name))?.trim_end().to_owned())
    }

    /// Size in bytes.
    pub fn size(&self) -> io::Result<u64> {
        let sectors = self.attribute("size")?.parse::<u64>();
        Ok(sectors.map_err(io::Error::other)? * 512)
    }

    /// The number of connections that the device was attached with. It has a queue for each.
    pub fn connections(&self) -> io::Result<usize> {
        Ok(fs::read_dir(self.folder().join("mq"))?.count())
    }

    /// Whether no read or write is in flight.
    pub fn is_idle(&self) -> io::Result<bool> {
        Ok(self.attribute("inflight")?.split_whitespace().all(|count| count == "0"))
    }

    /// Sets the size of requests, and how soon they are sent again. Since Linux 6.11, setting an attribute of the queue waits
    /// for all requests in flight (`queue_attr_store` in `block/blk-sysfs.c`), so this is only for new devices.
    pub(super) fn tune(&self, connections: usize) {
        let limit = self.attribute("queue/max_hw_sectors_kb");
        let limit = limit.ok().and_then(|text| text.parse::<u32>().ok());
        let kib = limit.map_or(MAX_REQUEST_KIB, |limit| MAX_REQUEST_KIB.min(limit));
        self.set("queue/max_sectors_kb", kib);
        let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let resend_ms = resend_ms(connections, &release);
        if resend_ms == RESEND_FORGETFUL_MS {
            let release = release.trim_end();
            warn!(
                release,
                "if this process is killed, I/O may hang for an hour: use Linux 5.15, or 5.19 and later"
            );
        }
        self.set("queue/io_timeout", resend_ms);
    }

    /// Sets what would disturb later users of the device back to the default, after it was detached.
    pub(super) fn reset(&self) {
        self.set("queue/io_timeout", RESEND_SEVERAL_MS);
    }

    /// A device without this setting is only slower.
    fn set(&self, name: &str, value: u32) {
        match fs::write(self.folder().join(name), value.to_string()) {
            Ok(()) => debug!(self.index, name, value, "set an attribute of the device"),
            Err(error) => warn!(self.index, name, value, %error, "cannot set an attribute"),
        }
    }

    /// Has udev look at the device again. The driver's own events come before the attribute `backend`
    /// does, and before it goes.
    pub(super) fn announce_change(&self) {
        if let Err(error) = fs::write(self.folder().join("uevent"), "change") {
            warn!(self.index, %error, "cannot tell udev of the device");
        }
    }
}

/// How soon a kernel of this release sends lost requests again.
fn resend_ms(connections: usize, release: &str) -> u32 {
    let is_forgetful = ["5.16.", "5.17.", "5.18."].iter().any(|it| release.starts_with(it));
    match connections {
        1 if is_forgetful => RESEND_FORGETFUL_MS,
        1 => RESEND_MS,
        _ => RESEND_SEVERAL_MS,
    }
}

/// The number in a name `nbdN`.
fn index(name: &str) -> Option<u32> {
    let digits = name.strip_prefix("nbd")?;
    if digits.bytes().all(|byte| byte.is_ascii_digit()) { digits.parse().ok() } else { None }
}

fn attached(sysfs: &Path) -> io::Result<Vec<(Device, String)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(sysfs)? {
        let entry = entry?;
        let Some(index) = entry.file_name().to_str().and_then(index) else { continue };
        match fs::read_to_string(entry.path().join("backend")) {
            Ok(backend) => found.push((Device::new(index), backend.trim_end().to_owned())),
            // It is not attached.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_paths_are_parsed() {
        assert_eq!(Device::index_of(Path::new("/dev/nbd12")), Some(12));
        for other in ["/dev/nbd", "/dev/nbd1p1", "/dev/sda", "nbd1", "/dev/nbd+1"] {
            assert_eq!(Device::index_of(Path::new(other)), None, "{other}");
        }
        assert_eq!(Device::new(12).path, Path::new("/dev/nbd12"));
    }

    #[test]
    fn no_kernel_forgets_a_waiting_request() {
        for (connections, release, expected) in [
            (1, "6.12.41+deb13-amd64\n", RESEND_MS),
            (1, "5.15.0-151-generic\n", RESEND_MS),
            (1, "5.17.0-1035-oem\n", RESEND_FORGETFUL_MS),
            (4, "5.17.0-1035-oem\n", RESEND_SEVERAL_MS),
            (2, "6.1.0-37-amd64\n", RESEND_SEVERAL_MS),
        ] {
            assert_eq!(resend_ms(connections, release), expected, "{connections} {release}");
        }
    }

    #[test]
    fn attached_devices_have_a_backend() {
        let sysfs = tempfile::tempdir().unwrap();
        for name in ["nbd10", "nbd2", "nbd3", "sda"] {
            fs::create_dir(sysfs.path().join(name)).unwrap();
        }
        for (name, backend) in [("nbd10", "torus/disk\n"), ("nbd2", "\n"), ("sda", "x\n")] {
            fs::write(sysfs.path().join(name).join("backend"), backend).unwrap();
        }
        let found = attached(sysfs.path()).unwrap();
        assert_eq!(
            found,
            [(Device::new(2), String::new()), (Device::new(10), "torus/disk".into())]
        );
    }
}
