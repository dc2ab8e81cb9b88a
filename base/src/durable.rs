//! Changes of names in a file system that survive a power cut.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

/// Makes the name of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Moves the directory `new` to `dir`, and what was there to `kept`, which must be beside it.
///
/// That is atomic if the file system can exchange names. Otherwise a crash may leave both directories, and none at `dir`.
pub fn replace_dir(dir: &Path, new: &Path, kept: &Path) -> io::Result<()> {
    match renameat_with(CWD, new, CWD, dir, RenameFlags::EXCHANGE) {
        Ok(()) => fs::rename(new, kept)?,
        // See renameat2(2): the file system, the kernel or a sandbox does not allow it, or one of the two is missing.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::PERM | Errno::NOENT)
            if new.exists() =>
        {
            match fs::rename(dir, kept) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                moved => moved?,
            }
            fs::rename(new, dir)?;
        }
        Err(error) => return Err(error.into()),
    }
    sync_parent(dir)
}
