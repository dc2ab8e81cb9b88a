//! The copies and pieces that could not be repaired, in the [small file](crate::small_file) `damaged` of the data directory.
//! Its content is their names.

use crate::small_file::{SmallFile, read_file};
use crate::{BlockRef, DataFile, Error, PeerIdentity};

const FILE: SmallFile<Vec<BlockRef>> = SmallFile::new(b"TORUSDMG", 1);
/// Largest file that is read, in bytes.
const LIMIT: usize = 1 << 30;

/// Loads the names of the damaged parts. Empty if there is no intact file; the scrub then finds them again.
pub(crate) fn load(identity: &PeerIdentity) -> Vec<BlockRef> {
    let path = identity.path(DataFile::Damaged);
    let bytes = read_file(&**identity.disk(), &path, LIMIT);
    let names = bytes.and_then(|bytes| FILE.decode(&path, &bytes));
    names.inspect(|it| identity.remember(DataFile::Damaged, FILE.encode(it))).unwrap_or_default()
}

pub(crate) fn save(identity: &PeerIdentity, names: &[BlockRef]) -> Result<(), Error> {
    identity.replace(DataFile::Damaged, FILE.encode(&names.to_vec()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{PeerId, SimDisk};

    #[test]
    fn the_names_survive_a_crash_and_a_damaged_file_has_none() {
        let open = |disk: &SimDisk| {
            PeerIdentity::open(disk.shared(), Path::new("/data"), PeerId::decode([1; 16])).unwrap()
        };
        let (disk, path) = (SimDisk::new(1, 1 << 20), Path::new("/data/damaged"));
        let name = *b"\x05\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0";
        let names = [BlockRef::decode(&name).unwrap()];
        save(&open(&disk), &names).unwrap();
        let bytes = disk.content(path);
        assert_eq!(bytes[..bytes.len() - 4], [&b"TORUSDMG\x01\0\0\0"[..], &name].concat());
        assert_eq!(load(&open(&disk.after_crash(0))), names);
        disk.corrupt(path, 12);
        disk.corrupt(path, 13);
        assert_eq!(load(&open(&disk)), []);
    }
}
