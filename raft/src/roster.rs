//! The addresses of the other members, in a [small file](crate::small_file) beside the log.
//!
//! A node whose log is damaged finds its group with them. The file also shows that the folder has belonged to a member,
//! when the whole log is gone. Its content is one address on each line.

use std::io;
use std::path::{Path, PathBuf};

use crate::small_file;

const MAGIC: &[u8; 8] = b"TorusMem";

/// The roster in the folder of a node.
pub(crate) struct Roster(PathBuf);

impl Roster {
    pub(crate) fn of(dir: &Path) -> Self {
        Self(dir.join("members"))
    }

    pub(crate) fn exists(&self) -> bool {
        self.0.exists()
    }

    /// `None` if the file is missing or damaged.
    pub(crate) fn read(&self) -> io::Result<Option<Vec<String>>> {
        let content = small_file::read(MAGIC, &self.0)?;
        Ok(content.map(|lines| String::from_utf8_lossy(&lines).lines().map(Into::into).collect()))
    }

    /// Durable on return.
    pub(crate) fn write(&self, addresses: &[String]) -> io::Result<()> {
        let bytes = small_file::encode(MAGIC, addresses.join("\n").as_bytes());
        small_file::replace(&self.0, &bytes)
    }
}
