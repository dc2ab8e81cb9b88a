//! The files in the folder of a log. RocksDB's names are defined in its `file/filename.cc`.
//!
//! | name               | what it is                                                              |
//! |--------------------|-------------------------------------------------------------------------|
//! | `000012.log`       | a write-ahead log: the newest changes                                   |
//! | `000009.sst`       | a table: older changes                                                  |
//! | `MANIFEST-000005`  | says which tables and write-ahead logs are needed                       |
//! | `000012.log.spare` | our hard link to one of these three, for when somebody cleans up `*.log` |
//! | `CURRENT`          | names the manifest                                                      |
//! | `ACKNOWLEDGED`     | our record of [how much of all that must be there](super::acknowledged) |
//!
//! RocksDB does not need its other files, and writes them again when it is opened.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::small_file::{self, if_present};

const CURRENT: &str = "CURRENT";
const SPARE: &str = ".spare";

/// The name of a file that cannot be derived from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name {
    Wal(u64),
    Table(u64),
    Manifest(u64),
}

impl Name {
    pub(super) fn parse(name: &str) -> Option<Self> {
        match (name.strip_prefix("MANIFEST-"), name.split_once('.')) {
            (Some(number), _) => number.parse().ok().map(Self::Manifest),
            (_, Some((number, "log"))) => number.parse().ok().map(Self::Wal),
            (_, Some((number, "sst"))) => number.parse().ok().map(Self::Table),
            _ => None,
        }
    }

    pub(super) fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.to_string())
    }

    pub(super) fn spare(self, dir: &Path) -> PathBuf {
        dir.join(format!("{self}{SPARE}"))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wal(number) => write!(f, "{number:06}.log"),
            Self::Table(number) => write!(f, "{number:06}.sst"),
            Self::Manifest(number) => write!(f, "MANIFEST-{number:06}"),
        }
    }
}

/// The files that a folder had when it was listed.
#[derive(Debug, Default)]
pub(super) struct Files {
    pub(super) names: BTreeSet<Name>,
    pub(super) spares: BTreeSet<Name>,
    /// The number of the manifest that `CURRENT` names, if that manifest exists.
    pub(super) current: Option<u64>,
}

impl Files {
    /// Lists the files of a folder. A missing folder counts as empty.
    pub(super) fn list(dir: &Path) -> io::Result<Self> {
        let mut files = Self::default();
        for entry in if_present(fs::read_dir(dir))?.into_iter().flatten() {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            files.names.extend(Name::parse(&name));
            files.spares.extend(name.strip_suffix(SPARE).and_then(Name::parse));
        }
        let line = if_present(fs::read(dir.join(CURRENT)))?.unwrap_or_default();
        let name = String::from_utf8_lossy(&line).strip_suffix('\n').and_then(Name::parse);
        files.current =
            files.manifests().into_iter().find(|number| name == Some(Name::Manifest(*number)));
        Ok(files)
    }

    pub(super) fn manifests(&self) -> Vec<u64> {
        let numbers = self.names.iter().filter_map(|name| match name {
            Name::Manifest(number) => Some(*number),
            Name::Wal(_) | Name::Table(_) => None,
        });
        numbers.collect()
    }

    /// The write-ahead logs from the number `first` on.
    pub(super) fn wals(&self, first: u64) -> impl Iterator<Item = Name> {
        self.names.range(Name::Wal(first)..=Name::Wal(u64::MAX)).copied()
    }
}

/// An exclusive lock on the folder of a log. RocksDB has a lock too, but only while it is open for writing.
pub(super) struct Lock {
    dir: PathBuf,
    file: File,
}

impl Lock {
    /// Takes the lock. Fails with `WouldBlock` if the log is open elsewhere.
    pub(super) fn take(dir: &Path) -> io::Result<Self> {
        let file = File::open(dir)?;
        file.try_lock()?;
        Ok(Self { dir: dir.to_owned(), file })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }
}

impl Drop for Lock {
    /// Unlocks explicitly: closing the file is not enough while a starting child process shares it.
    fn drop(&mut self) {
        drop(self.file.unlock());
    }
}

pub(super) fn set_current(dir: &Path, manifest: u64) -> io::Result<()> {
    let line = format!("{}\n", Name::Manifest(manifest));
    small_file::replace(&dir.join(CURRENT), line.as_bytes())
}
