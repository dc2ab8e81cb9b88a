//! The stamp of a store: a number that grows while writers use it. The metadata remembers it, and so notices a store
//! that has gone back in time.
//!
//! It is a `u64` in the [small file](crate::small_file) `block/stamp`.

use crate::small_file::{SmallFile, replace_file};
use crate::{DataFile, Error, PeerIdentity};

const FILE: SmallFile<u64> = SmallFile::new(b"TORUSSTP", 1);

/// Loads the stamp, or 0 if there is no intact file. 0 is never too high, so it cannot hide a rollback.
pub(crate) fn load(identity: &PeerIdentity) -> Result<u64, Error> {
    if !identity.has(DataFile::Stamp)? {
        return Ok(0);
    }
    match FILE.read(&**identity.disk(), &identity.path(DataFile::Stamp)) {
        Ok(stamp) => {
            identity.remember(DataFile::Stamp, FILE.encode(&stamp));
            Ok(stamp)
        }
        Err(error) => {
            tracing::warn!(%error, "cannot read the stamp, so the store counts as one from the past");
            Ok(0)
        }
    }
}

/// Overwrites the file if possible, which needs no free space. It is less than a sector, so no crash tears it.
pub(crate) fn save(identity: &PeerIdentity, stamp: u64) -> Result<(), Error> {
    identity.write_with(DataFile::Stamp, FILE.encode(&stamp), |disk, path, bytes| {
        match disk.open(path) {
            Ok(file) if file.length().is_ok_and(|length| length == bytes.len() as u64) => {
                file.write_at(0, bytes).map_err(Error::io("write", path))?;
                file.sync().map_err(Error::io("sync", path))
            }
            _ => replace_file(disk, path, bytes),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{Disk, PeerId, SimDisk};

    #[test]
    fn a_saved_stamp_survives_a_crash_and_a_damaged_one_is_zero() {
        let open = |disk: &SimDisk| {
            PeerIdentity::open(disk.shared(), Path::new("/data"), PeerId::decode([1; 16])).unwrap()
        };
        let (disk, path) = (SimDisk::new(1, 1 << 20), Path::new("/data/block/stamp"));
        let identity = open(&disk);
        disk.create_dir(&identity.block_dir()).unwrap();
        assert_eq!(load(&identity).unwrap(), 0);
        save(&identity, 6).unwrap();
        save(&identity, 7).unwrap();
        assert_eq!(disk.content(path)[..20], *b"TORUSSTP\x01\0\0\0\x07\0\0\0\0\0\0\0");
        assert_eq!(load(&open(&disk.after_crash(0))).unwrap(), 7);
        disk.corrupt(path, 12);
        disk.corrupt(path, 13);
        assert_eq!(load(&identity).unwrap(), 0);
    }
}
