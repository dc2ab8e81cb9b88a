//! Whether the space of the store is really reserved. It is not if the file system writes each change to a new place.

use torus_blockstore::{DataFile, OsDisk, PeerIdentity};

use crate::mounted::mount_of;

/// These always do so. The store's flag against it is that of Btrfs.
const COPY_ON_WRITE: [&str; 4] = ["bcachefs", "nilfs2", "zfs", "fuse.zfs"];

/// The type of the file system, if it needs new space to overwrite the data file. `None` also without a data file.
pub(crate) fn copy_on_write(identity: &PeerIdentity) -> Option<String> {
    let path = identity.path(DataFile::Data).canonicalize().ok()?;
    let kind = mount_of(&path)?.kind;
    copies(&kind, || OsDisk::is_marked_in_place(&path).unwrap_or(false)).then_some(kind)
}

/// Says so in the log.
pub(crate) fn warn(identity: &PeerIdentity) {
    if let Some(kind) = copy_on_write(identity) {
        tracing::warn!(
            "the space of the store is not reserved, because {kind} writes each change to a new place; \
             'torusctl status' says what to do"
        );
    }
}

fn copies(kind: &str, is_marked: impl FnOnce() -> bool) -> bool {
    COPY_ON_WRITE.contains(&kind) || kind == "btrfs" && !is_marked()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_btrfs_obeys_the_mark() {
        let found = |kind| [false, true].map(|is_marked| copies(kind, || is_marked));
        assert_eq!(["ext4", "xfs"].map(found), [[false, false]; 2]);
        assert_eq!(["zfs", "bcachefs"].map(found), [[true, true]; 2]);
        assert_eq!(found("btrfs"), [true, false]);
    }
}
