//! The loop devices of the host.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// A loop device that is attached to a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loop {
    pub device: PathBuf,
    /// The kernel adds ` (deleted)` if that is so.
    pub file: String,
}

/// `top` is `/sys/block`. Source: Linux, `Documentation/ABI/testing/sysfs-block-loop`.
pub fn attached(top: &Path) -> io::Result<Vec<Loop>> {
    let mut loops = Vec::new();
    for entry in fs::read_dir(top)? {
        let entry = entry?;
        if let Ok(line) = fs::read_to_string(entry.path().join("loop/backing_file")) {
            let device = Path::new("/dev").join(entry.file_name());
            loops.push(Loop { device, file: line.trim_end_matches('\n').to_owned() });
        }
    }
    Ok(loops)
}
