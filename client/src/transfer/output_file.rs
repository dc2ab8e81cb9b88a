//! The file or the standard output that a command writes.
//!
//! A file is written under a temporary name in the same folder, and gets its own name once it is synced.

use std::fs::{self, File, Permissions};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempPath;

pub use super::output_error::OutputError;
use crate::Failure;

/// Where to write, before it begins.
#[derive(Debug)]
pub enum OutputPath {
    Output,
    File { path: PathBuf, replace: bool },
}

impl OutputPath {
    /// Checks that this place can be written to.
    pub fn check(path: &Path, replace: bool) -> Result<Self, OutputError> {
        if is_standard(path) {
            return match io::stdout().is_terminal() {
                true => Err(OutputError::Terminal),
                false => Ok(Self::Output),
            };
        }
        if path.file_name().is_none() {
            return Err(OutputError::NoFile(path.to_owned()));
        }
        match fs::metadata(path) {
            Ok(metadata) if !metadata.is_file() => Err(OutputError::NotRegular(path.to_owned())),
            Ok(_) if !replace => Err(OutputError::Exists(path.to_owned())),
            // The target of a link is replaced, not the link.
            _ => {
                let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
                Ok(Self::File { path, replace })
            }
        }
    }

    /// Opens the output; `None` instead of a new file is the standard output.
    pub fn create(self) -> Result<(Option<NewFile>, File), OutputError> {
        self.open(false)
    }

    fn open(self, is_secret: bool) -> Result<(Option<NewFile>, File), OutputError> {
        match self {
            Self::Output => {
                let output = io::stdout().as_fd().try_clone_to_owned();
                Ok((None, output.map_err(OutputError::Output)?.into()))
            }
            Self::File { path, replace } => {
                // The new file gets the permissions of the one that it replaces.
                let mode = fs::metadata(&path).map_or(0o666, |it| it.permissions().mode() & 0o777);
                let mode = if is_secret { mode & 0o600 } else { mode };
                let mut builder = tempfile::Builder::new();
                let builder =
                    builder.prefix(".torusctl-").permissions(Permissions::from_mode(mode));
                match builder.tempfile_in(parent(&path)) {
                    Ok(file) => {
                        let (file, temporary) = file.into_parts();
                        Ok((Some(NewFile { path, temporary, replace }), file))
                    }
                    Err(source) => Err(OutputError::File { path, source }),
                }
            }
        }
    }

    /// Only its owner may read a new file.
    pub fn write_whole(self, bytes: &[u8]) -> Result<(), Failure> {
        let (new, mut file) = self.open(true)?;
        let written = file.write_all(bytes);
        match new {
            None => Ok(written.map_err(OutputError::Output)?),
            Some(new) => {
                written.and_then(|()| file.sync_all()).map_err(|source| new.error(source))?;
                Ok(new.keep()?)
            }
        }
    }
}

/// A file with a temporary name. It is deleted if this is dropped before [`keep`](Self::keep).
#[derive(Debug)]
pub struct NewFile {
    path: PathBuf,
    temporary: TempPath,
    replace: bool,
}

impl NewFile {
    /// Gives the file, which must be synced, its own name.
    pub fn keep(self) -> Result<(), OutputError> {
        let Self { path, temporary, replace } = self;
        let renamed = match replace {
            true => temporary.persist(&path),
            false => temporary.persist_noclobber(&path),
        };
        let synced = renamed
            .map_err(|error| error.error)
            .and_then(|()| File::open(parent(&path)))
            .and_then(|folder| folder.sync_all());
        match synced {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                Err(OutputError::Exists(path))
            }
            synced => synced.map_err(|source| OutputError::File { path, source }),
        }
    }

    pub fn error(&self, source: io::Error) -> OutputError {
        OutputError::File { path: self.path.clone(), source }
    }
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Whether a path means standard input or output.
pub fn is_standard(path: &Path) -> bool {
    path.as_os_str() == "-"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_and_folders_are_refused() {
        let error = |path: &str| OutputPath::check(Path::new(path), true).unwrap_err().to_string();
        assert!(error("/dev/null").starts_with("/dev/null is not a regular file"));
        assert!(error("/tmp").starts_with("/tmp is not a regular file"));
        assert_eq!(error(".."), ".. is not a file name");
    }

    #[test]
    fn a_folder_that_does_not_exist_is_named() {
        let place = OutputPath::check(Path::new("/no/such/folder/disk.img"), false).unwrap();
        let error = place.create().unwrap_err();
        assert_eq!(error.to_string(), "cannot write /no/such/folder/disk.img");
    }

    #[test]
    fn a_file_that_exists_is_replaced_only_by_force() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("disk.img");
        let (early, _) = OutputPath::check(&path, false).unwrap().create().unwrap();
        fs::write(&path, "mine").unwrap();
        assert!(matches!(OutputPath::check(&path, false), Err(OutputError::Exists(_))));
        // It was created since we looked.
        assert!(matches!(early.unwrap().keep(), Err(OutputError::Exists(_))));
        assert_eq!(fs::read(&path).unwrap(), b"mine");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        OutputPath::check(&path, true).unwrap().write_whole(b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }

    #[test]
    fn a_file_that_is_replaced_keeps_its_permissions() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("disk.img");
        fs::write(&path, "mine").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        OutputPath::check(&path, true).unwrap().create().unwrap().0.unwrap().keep().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        OutputPath::check(&path, true).unwrap().write_whole(b"secret").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_link_is_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let (link, path) = (folder.path().join("disk.img"), folder.path().join("real.img"));
        fs::write(&path, "old").unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        OutputPath::check(&link, true).unwrap().write_whole(b"new").unwrap();
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }
}
