//! The credentials with which disks of this host were served last, in memory.
//!
//! The files with the credentials may be on such a disk, for example in a home directory. If the process that serves
//! it is gone, reading them waits for the next one, which needs them.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::secret_file;
use crate::Failure;

/// How long the files may take.
pub(super) const FILE_TIMEOUT: Duration = Duration::from_secs(3);
/// Is in memory, and only for root, like all that serves disks.
const FOLDER: &str = "/run/torus-credentials";

/// Keeps copies of these files.
pub(super) fn keep(files: &[PathBuf]) -> Result<(), Failure> {
    keep_in(Path::new(FOLDER), files)
}

/// The copies.
pub(super) fn last() -> Result<Vec<PathBuf>, Failure> {
    last_in(Path::new(FOLDER))
}

fn keep_in(folder: &Path, files: &[PathBuf]) -> Result<(), Failure> {
    for (number, file) in files.iter().enumerate() {
        secret_file::write(&folder.join(number.to_string()), &secret_file::read(file)?)?;
    }
    for old in last_in(folder)?.into_iter().skip(files.len()) {
        fs::remove_file(old)?;
    }
    Ok(())
}

/// In the order of their numbers.
fn last_in(folder: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries.collect::<Result<Vec<_>, _>>()?,
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    let number = |path: &PathBuf| path.file_name()?.to_str()?.parse::<usize>().ok();
    let mut found: Vec<_> = entries.into_iter().map(|entry| entry.path()).collect();
    found.retain(|path| number(path).is_some());
    found.sort_by_key(number);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copies_are_those_of_the_last_time() {
        let folder = tempfile::tempdir().unwrap();
        let (kept, file) = (folder.path().join("kept"), |name: &str| folder.path().join(name));
        let content = || {
            let files = last_in(&kept).unwrap();
            files.iter().map(|file| secret_file::read(file).unwrap()).collect::<Vec<_>>()
        };
        assert!(content().is_empty());
        for name in ["a", "b"] {
            secret_file::write(&file(name), name).unwrap();
        }
        keep_in(&kept, &[file("a"), file("b")]).unwrap();
        assert_eq!(content(), ["a", "b"]);
        keep_in(&kept, &[file("b")]).unwrap();
        assert_eq!(content(), ["b"]);
    }
}
