//! Finds the data directories of peers in a file system that is not mounted.
//!
//! The tools of each file system read it, and open the device only for reading. A mount would not do: even with `ro,noload`,
//! ext4 deletes its orphaned inodes (`ext4_orphan_cleanup` in the kernel), and the kernel would parse what a guest has left.
//! The journal is not replayed, so a directory that was made in the last minute before a crash may be missed.
//!
//! Sources: debugfs(8), xfs_db(8), btrfs-restore(8).

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use torus_client::Failure;

use crate::ctl::commands::disk::directory::{self, Content, KEY_FILE};
use crate::ctl::commands::disk::tenant::{FILE_MAX, Identity};
use crate::system;

/// All directories down to this depth are searched. One level below, those are whose name contains [`HINT`], such as
/// `var/lib/torus`.
const DEPTH: usize = 2;
const HINT: &str = "torus";
/// The most directories that are searched on one level.
const LEVEL_MAX: usize = 2000;
const EXT_ROOT_INODE: u64 = 2;

#[derive(Clone, Copy)]
enum Reader {
    Ext,
    Xfs,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    inode: u64,
    kind: Kind,
    name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Directory,
    /// A regular file that may be small enough for an identity.
    File,
    Other,
}

/// `kind` is that of a signature on the device. Other file systems than these have no peers.
pub(super) fn identities(device: &Path, kind: &str) -> Result<Vec<Identity>, Failure> {
    match kind {
        "ext2" | "ext3" | "ext4" => Reader::Ext.search(device),
        "xfs" => Reader::Xfs.search(device),
        "btrfs" => search_btrfs(device),
        _ => Ok(Vec::new()),
    }
}

/// The identity in a directory with these names, if it is a data directory. Other programs have files named `peer` too.
fn identity(
    names: &[String],
    read: impl Fn(&str) -> Result<Option<Vec<u8>>, Failure>,
) -> Result<Option<Identity>, Failure> {
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    // A peer of an insecure cluster that has lost its file `peer` gets it back from its store.
    if directory::classify(names) != Content::Peer && !(has("cluster") && has("block")) {
        return Ok(None);
    }
    let identity = Identity::decode(read)?;
    Ok((has(KEY_FILE) || identity != Identity::default()).then_some(identity))
}

impl Reader {
    fn search(self, device: &Path) -> Result<Vec<Identity>, Failure> {
        let mut found = Vec::new();
        let mut level = self.list(device, None)?;
        for depth in 1.. {
            let is_searched = |entry: &&Entry| {
                entry.kind == Kind::Directory
                    && (depth <= DEPTH || depth == DEPTH + 1 && entry.name.contains(HINT))
            };
            let mut inodes = Vec::new();
            for entries in &level {
                let names: Vec<String> = entries.iter().map(|entry| entry.name.clone()).collect();
                let read = |name: &str| {
                    let file = entries.iter().find(|it| it.name == name && it.kind == Kind::File);
                    file.map(|file| self.read(device, file.inode)).transpose()
                };
                match identity(&names, read)? {
                    Some(identity) => found.push(identity),
                    None => inodes.extend(entries.iter().filter(is_searched).map(|dir| dir.inode)),
                }
            }
            inodes.truncate(LEVEL_MAX);
            if inodes.is_empty() {
                break;
            }
            level = self.list(device, Some(&inodes))?;
        }
        Ok(found)
    }

    /// The entries of these directories, or of the root.
    fn list(self, device: &Path, inodes: Option<&[u64]>) -> Result<Vec<Vec<Entry>>, Failure> {
        let commands: Vec<String> = match (self, inodes) {
            (Self::Ext, None) => vec![format!("ls -p <{EXT_ROOT_INODE}>")],
            (Self::Ext, Some(all)) => all.iter().map(|inode| format!("ls -p <{inode}>")).collect(),
            (Self::Xfs, None) => vec!["ls /".to_owned()],
            (Self::Xfs, Some(all)) => {
                all.iter().flat_map(|inode| [format!("inode {inode}"), "ls".to_owned()]).collect()
            }
        };
        let listed = self.parse(&self.run(device, &commands)?);
        // Both programs exit with 0 after a command has failed.
        if listed.len() < inodes.map_or(1, <[u64]>::len) {
            return Err(Failure::failed("its directories are damaged"));
        }
        Ok(listed)
    }

    /// Each directory begins with its entry `.`.
    fn parse(self, text: &str) -> Vec<Vec<Entry>> {
        let mut directories: Vec<Vec<Entry>> = Vec::new();
        for entry in text.lines().filter_map(|line| self.entry(line)) {
            match (entry.name.as_str(), directories.last_mut()) {
                (".", _) => directories.push(Vec::new()),
                ("..", _) | (_, None) => {}
                (_, Some(directory)) => directory.push(entry),
            }
        }
        directories
    }

    fn entry(self, line: &str) -> Option<Entry> {
        let (inode, kind, name) = match self {
            Self::Ext => {
                let fields: Vec<&str> = line.split('/').collect();
                let ["", inode, mode, _user, _group, name, size, ""] = fields[..] else {
                    return None;
                };
                let kind = match mode.get(..2)? {
                    "04" => Kind::Directory,
                    "10" if size.parse().is_ok_and(|size: u64| size <= FILE_MAX) => Kind::File,
                    _ => Kind::Other,
                };
                (inode, kind, name.to_owned())
            }
            Self::Xfs => {
                let fields: Vec<&str> = line.split_whitespace().collect();
                let [_cookie, inode, kind, _hash, _length, name @ .., _state] = &fields[..] else {
                    return None;
                };
                let kind = match *kind {
                    "directory" => Kind::Directory,
                    "regular" => Kind::File,
                    _ => Kind::Other,
                };
                (*inode, kind, name.join(" "))
            }
        };
        // A deleted entry of ext4 has inode 0.
        Some(Entry { inode: inode.parse().ok().filter(|inode| *inode != 0)?, kind, name })
    }

    /// The start of a file.
    fn read(self, device: &Path, inode: u64) -> Result<Vec<u8>, Failure> {
        if let Self::Ext = self {
            let command = format!("cat <{inode}>");
            let options = ["-c", "-R", &command].map(Path::new);
            return Ok(system::output("debugfs", options.into_iter().chain([device]))?.stdout);
        }
        // `stack` prints where the block is. So does `daddr`, but its words differ between versions.
        let commands = [&format!("inode {inode}"), "print core.size", "dblock 0", "stack"];
        let text = self.run(device, &commands.map(str::to_owned))?;
        let number =
            |prefix| text.split_once(prefix)?.1.split([',', '\n']).next()?.parse::<u64>().ok();
        let place = number("core.size = ").zip(number("byte offset "));
        let (size, offset) = place.ok_or_else(|| Failure::failed("a file in it is damaged"))?;
        let mut bytes = vec![0; usize::try_from(size.min(FILE_MAX))?];
        File::open(device)?.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    fn run(self, device: &Path, commands: &[String]) -> Result<String, Failure> {
        match self {
            // With -c it does not read the bitmaps, which takes minutes on a large disk.
            Self::Ext => {
                let mut script = tempfile::NamedTempFile::new()?;
                writeln!(script, "{}", commands.join("\n"))?;
                system::run("debugfs", [Path::new("-c"), Path::new("-f"), script.path(), device])
            }
            Self::Xfs => {
                let commands = commands.iter().flat_map(|command| ["-c", command]);
                system::run(
                    "xfs_db",
                    ["-r"].into_iter().chain(commands).map(Path::new).chain([device]),
                )
            }
        }
    }
}

/// Btrfs has no program that lists a directory, but a dry run of `restore` prints the paths that match a pattern.
fn search_btrfs(device: &Path) -> Result<Vec<Identity>, Failure> {
    let copies = tempfile::tempdir()?;
    let restore = |options: &[&str], pattern: &str| {
        let options = ["restore", "--snapshots"]
            .iter()
            .chain(options)
            .copied()
            .chain(["--path-regex", pattern]);
        system::run("btrfs", options.map(Path::new).chain([device, copies.path()]))
    };
    let name = "/[^/]*";
    // The root of a system is usually a subvolume like `@`, and after a rollback a snapshot.
    let depth = DEPTH + 1;
    let pattern = format!("^({name}){{0,{depth}}}({name}|{name}{HINT}[^/]*{name})?$");
    let prefix = format!("Restoring {}", copies.path().display());
    let mut directories: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for line in restore(&["--dry-run", "-vv"], &pattern)?.lines() {
        let path = line.strip_prefix(&prefix).and_then(|path| path.rsplit_once('/'));
        if let Some((dir, name)) = path {
            directories
                .entry(dir.trim_start_matches('/').into())
                .or_default()
                .push(name.to_owned());
        }
    }
    let mut found = Vec::new();
    for (dir, names) in directories {
        found.extend(identity(&names, |name| {
            let path = dir.join(name);
            restore(&[], &pattern_of(&path))?;
            let copy = copies.path().join(path);
            let mut bytes = Vec::new();
            if copy.is_file() {
                File::open(copy)?.take(FILE_MAX).read_to_end(&mut bytes)?;
            }
            Ok(Some(bytes))
        })?);
    }
    Ok(found)
}

/// The extended regular expression that matches a path and the directories above it.
fn pattern_of(path: &Path) -> String {
    let literal = |letter: char| match r".[\()*+?{|^$".contains(letter) {
        true => format!("\\{letter}"),
        false => letter.to_string(),
    };
    let nested = path.iter().rev().fold(String::new(), |inner, name| {
        format!("(/{}{inner})?", name.to_string_lossy().chars().map(literal).collect::<String>())
    });
    format!("^{nested}$")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(inode: u64, kind: Kind, name: &str) -> Entry {
        Entry { inode, kind, name: name.to_owned() }
    }

    #[test]
    fn listings_are_split_into_directories() {
        let expected =
            [vec![entry(12, Kind::Directory, "a b"), entry(18, Kind::File, "peer")], vec![]];
        let ext = "debugfs: ls -p <2>\n/2/040755/0/0/.//\n/2/040755/0/0/..//\n/12/040755/0/0/a b//\n\
                   /0/000000/0/0/gone/0/\n/18/100644/0/0/peer/32/\n\n/12/040755/0/0/.//\n";
        assert_eq!(Reader::Ext.parse(ext), expected);
        let xfs = "/:\n8   128   directory   0x0000002e   1 . (good)\n\
                   15   12   directory   0x00185062   3 a b (good)\n\
                   19   18   regular   0x0e1972f2   4 peer (good)\n\
                   8   12   directory   0x0000002e   1 . (good)\n";
        assert_eq!(Reader::Xfs.parse(xfs), expected);
    }

    #[test]
    fn the_files_of_other_programs_are_no_peer() {
        let found = |names: [&str; 2]| {
            identity(&names.map(str::to_owned), |_| Ok(Some(b"package main".to_vec()))).unwrap()
        };
        assert_eq!(found(["peer", "cluster"]), None);
        assert_eq!(found(["block", KEY_FILE]), Some(Identity::default()));
    }

    #[test]
    fn a_path_is_matched_literally() {
        assert_eq!(pattern_of(Path::new("a (1).d/peer")), r"^(/a \(1\)\.d(/peer)?)?$");
    }
}
