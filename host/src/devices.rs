//! The block devices of this host.

use std::path::Path;
use std::{fs, io};

/// In bytes. `device` may be a link. It is not opened: it may wait for its process.
pub fn size(device: &Path) -> io::Result<u64> {
    let device = device.canonicalize().unwrap_or_else(|_| device.to_owned());
    let folder = Path::new("/sys/class/block").join(device.file_name().unwrap_or_default());
    // Sectors of 512 bytes, whatever the device has (Documentation/ABI/stable/sysfs-block of Linux).
    let sectors = fs::read_to_string(folder.join("size"))?.trim().parse::<u64>();
    Ok(sectors.map_err(io::Error::other)? * 512)
}
