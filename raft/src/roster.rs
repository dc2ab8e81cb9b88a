//! The addresses of a node and of the other members, in a [small file](crate::small_file) beside the log.
//!
//! A node whose log is damaged finds its group with it. The file also shows that the folder has belonged to a member,
//! when the whole log is gone. Its content is the 16 bytes of the cluster's ID, then the node's own address and those of the
//! other members, one on each line.

use std::io;
use std::path::{Path, PathBuf};

use crate::small_file;

const MAGIC: &[u8; 8] = b"TorusMem";

/// The members of a group, as one of them knew them last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    pub cluster: [u8; 16],
    /// The address of the node itself.
    pub own: String,
    pub others: Vec<String>,
}

impl Roster {
    /// The file in the folder of a node.
    pub(crate) fn path(dir: &Path) -> PathBuf {
        dir.join("members")
    }

    /// Reads the roster. `None` if the file is missing or damaged.
    pub(crate) fn read(dir: &Path) -> io::Result<Option<Self>> {
        Ok(small_file::read(MAGIC, &Self::path(dir))?.and_then(|content| Self::decode(&content)))
    }

    /// Writes the roster; durable on return.
    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        small_file::replace(&Self::path(dir), &small_file::encode(MAGIC, &self.encode()))
    }

    fn encode(&self) -> Vec<u8> {
        let lines = [&self.own].into_iter().chain(&self.others).map(|it| format!("{it}\n"));
        [&self.cluster[..], lines.collect::<String>().as_bytes()].concat()
    }

    fn decode(content: &[u8]) -> Option<Self> {
        let (cluster, lines) = content.split_first_chunk()?;
        let mut addresses = str::from_utf8(lines).ok()?.lines().map(str::to_owned);
        Some(Self { cluster: *cluster, own: addresses.next()?, others: addresses.collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let roster = Roster { cluster: [b'C'; 16], own: "a:1".into(), others: vec!["b:2".into()] };
        let bytes = b"CCCCCCCCCCCCCCCCa:1\nb:2\n";
        assert_eq!(roster.encode(), bytes);
        assert_eq!(Roster::decode(bytes), Some(roster));
    }
}
