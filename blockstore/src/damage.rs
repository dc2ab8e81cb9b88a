//! The copies and pieces that could not be repaired, in the [small file](crate::small_file) `damaged` of the data directory.
//! Its content is their names.

use crate::small_file::{SmallFile, read_file, replace_file};
use crate::{BlockRef, Error, PeerIdentity};

const FILE: SmallFile<Vec<BlockRef>> = SmallFile::new(b"TORUSDMG", 1);
const NAME: &str = "damaged";
/// Largest file that is read, in bytes.
const LIMIT: usize = 1 << 30;

/// None if there is no intact file. Then the scrub finds them again.
pub(crate) fn load(identity: &PeerIdentity) -> Vec<BlockRef> {
    let path = identity.dir().join(NAME);
    let bytes = read_file(&**identity.disk(), &path, LIMIT);
    bytes.and_then(|bytes| FILE.decode(&path, &bytes)).unwrap_or_default()
}

pub(crate) fn save(identity: &PeerIdentity, names: &[BlockRef]) -> Result<(), Error> {
    replace_file(&**identity.disk(), &identity.dir().join(NAME), &FILE.encode(&names.to_vec()))
}
