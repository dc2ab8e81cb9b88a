//! Whether the data directory has a member's metadata, or should have it.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use torus_base::chain;
use torus_blockstore::{DataFile, PeerId, PeerIdentity};
use torus_client::Failure;
use torus_metadata::{OfflineMember, RecoverError};
use torus_raft::{RaftNode, RocksStorage};

use crate::options::Options;

/// The part of the data directory that belongs to the member of the metadata group.
pub(crate) const METADATA_DIR: &str = "metadata";

/// Whether the daemon is a member of a group. Fails if the folder of the metadata is empty although the daemon
/// was in a cluster: it would join as a new member, and the votes of the old one would be missing. Who has lost
/// the metadata deletes the folder.
pub(crate) fn is_member(identity: &PeerIdentity) -> Result<bool, Failure> {
    let dir = identity.dir().join(METADATA_DIR);
    if identity.cluster()?.is_none() || !is_unmounted(&dir)? {
        return has_member(identity);
    }
    let dir = dir.display();
    Err(Failure::failed(format!(
        "{dir} is empty, but this daemon was in a cluster: mount the disk of its metadata; if that is lost, \
         delete {dir} and start with --join: the daemon becomes a new member and keeps its blocks"
    )))
}

/// The ID that the metadata has for a data directory in which no file names the peer. A peer that had blocks must not
/// return without them.
pub(crate) async fn peer_without_file(options: &Options) -> Option<PeerId> {
    let has = |file: DataFile| file.path(&options.data_dir).exists();
    let (dir, has_blocks) = (options.data_dir.join(METADATA_DIR), has(DataFile::Data));
    let is_named = has(DataFile::Peer) || has(DataFile::Superblock);
    if is_named || !dir.exists() || !(has_blocks || options.no_storage) {
        return None;
    }
    let warn =
        |error: &RecoverError| tracing::warn!(error = chain(error), "no file names this peer");
    let member = OfflineMember::read(&dir).await.inspect_err(warn).ok()?;
    let peer = member.peer().filter(|peer| has_blocks == (peer.size_blocks > 0))?;
    tracing::warn!("the file 'peer' is missing; restoring it from the metadata");
    Some(peer.id)
}

/// Whether the folder of the metadata has a member, even a damaged one.
pub(crate) fn has_member(identity: &PeerIdentity) -> Result<bool, Failure> {
    match RaftNode::identity_of(&RocksStorage, identity.dir().join(METADATA_DIR)) {
        Err(error) if error.is_damage() => Ok(true),
        found => Ok(found?.is_some()),
    }
}

/// Whether `dir` is an empty folder on the disk of its parent, or a link to nothing. Something else may be
/// mounted there later.
fn is_unmounted(dir: &Path) -> io::Result<bool> {
    let found = match fs::metadata(dir) {
        Ok(found) => found,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(dir.is_symlink()),
        Err(error) => return Err(error),
    };
    let is_empty = fs::read_dir(dir)?.next().is_none();
    // mountpoint(1) compares the same two.
    Ok(is_empty && found.dev() == fs::metadata(dir.join(".."))?.dev())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn an_empty_folder_or_a_link_to_nothing_waits_for_its_disk() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("metadata");
        assert!(!is_unmounted(&dir).unwrap(), "it was moved away on purpose");
        symlink(parent.path().join("disk"), &dir).unwrap();
        assert!(is_unmounted(&dir).unwrap());
        fs::create_dir(parent.path().join("disk")).unwrap();
        assert!(is_unmounted(&dir).unwrap());
        fs::create_dir(dir.join("log")).unwrap();
        assert!(!is_unmounted(&dir).unwrap());
        // A file system of its own, which may be empty.
        assert!(!is_unmounted(Path::new("/proc")).unwrap());
    }
}
