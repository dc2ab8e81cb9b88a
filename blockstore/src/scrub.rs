//! The progress of a store's scrub, in the [small file](crate::small_file) `scrub` of its data directory.
//!
//! | offset | size | field    | meaning                                                |
//! |-------:|-----:|----------|--------------------------------------------------------|
//! |      0 |   24 | start    | the [`BlockRef`] after which rounds begin, or zeros    |
//! |     24 |   24 | last     | the one that was verified last, or zeros               |
//! |     48 |    8 | verified | blocks of this round                                   |
//! |     56 |    8 | ended    | the end of the last round in ms since 1970, or 0       |

use crate::small_file::SmallFile;
use crate::{BlockRef, DataFile, Error, PeerIdentity, ScrubPosition};

type Name = [u8; BlockRef::LEN];

const FILE: SmallFile<(Name, Name, [u64; 2])> = SmallFile::new(b"TORUSSCR", 1);

impl ScrubPosition {
    /// Loads the position. `None` if there is no intact file; the scrub then starts over.
    pub(crate) fn load(identity: &PeerIdentity) -> Option<Self> {
        let content = FILE.read(&**identity.disk(), &identity.path(DataFile::Scrub)).ok()?;
        identity.remember(DataFile::Scrub, FILE.encode(&content));
        let (start, last, [verified, ended_ms]) = content;
        let [start, last] = [start, last].map(|name| BlockRef::decode(&name).ok());
        Some(Self { start, last, verified, ended_ms: (ended_ms > 0).then_some(ended_ms) })
    }

    pub(crate) fn save(&self, identity: &PeerIdentity) -> Result<(), Error> {
        let [start, last] =
            [self.start, self.last].map(|it| it.map_or([0; BlockRef::LEN], |it| it.encode()));
        let bytes = FILE.encode(&(start, last, [self.verified, self.ended_ms.unwrap_or(0)]));
        identity.replace(DataFile::Scrub, bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{BlockIndex, BlockKind, INodeIndex, PeerId, SimDisk, VolumeId};

    #[test]
    fn a_position_outlasts_the_daemon() {
        let disk = SimDisk::new(1, 1 << 20);
        let open = || {
            PeerIdentity::open(disk.shared(), Path::new("/data"), PeerId::decode([1; 16])).unwrap()
        };
        assert_eq!(ScrubPosition::load(&open()), None);
        let volume = VolumeId::new(1).unwrap();
        let last =
            BlockRef { volume, kind: BlockKind::Data, inode: INodeIndex(2), index: BlockIndex(3) };
        let position =
            ScrubPosition { start: None, last: Some(last), verified: 4, ended_ms: Some(5) };
        position.save(&open()).unwrap();
        assert_eq!(ScrubPosition::load(&open()), Some(position));
    }
}
