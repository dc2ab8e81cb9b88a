//! The file `superblock`: the geometry and the owner of the store.
//!
//! It is replaced atomically after the other files have the size that it describes. They may be
//! longer if growing was interrupted. Its [content](SmallFile), integers little-endian:
//!
//! | offset | size | field      | meaning                            |
//! |-------:|-----:|------------|------------------------------------|
//! |      0 |    4 | block size | bytes in a slot of the data file   |
//! |      4 |    8 | capacity   | number of slots                    |
//! |     12 |   16 | peer       | UUID, network order                |
//!
//! All versions have this content. The version is the [format](StoreFormat) of the other files.

use std::path::Path;

use crate::disk::Disk;
use crate::small_file::SmallFile;
use crate::{DataFile, Error, Geometry, PeerId};

pub(crate) const SUPERBLOCK: &str = DataFile::Superblock.name();

/// The on-disk format of a store. Each format extends the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StoreFormat {
    Tables = 1,
    /// The data file has an intent log.
    IntentLog = 2,
    /// The entries of open blocks say how much of them was synced.
    SyncedLengths = 3,
}

impl StoreFormat {
    fn file(self) -> SmallFile<(u32, u64, [u8; 16])> {
        SmallFile::new(b"TORUSBLK", self as u32)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Superblock {
    pub(crate) geometry: Geometry,
    pub(crate) peer: PeerId,
    pub(crate) format: StoreFormat,
}

impl Superblock {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Geometry { block_size, capacity_blocks } = self.geometry;
        self.format.file().encode(&(block_size, capacity_blocks, self.peer.encode()))
    }

    pub(crate) fn read(disk: &dyn Disk, path: &Path) -> Result<Self, Error> {
        for format in [StoreFormat::Tables, StoreFormat::IntentLog] {
            match Self::read_as(format, disk, path) {
                Err(Error::Version { .. } | Error::Unusable { .. }) => {}
                read => return read,
            }
        }
        Self::read_as(StoreFormat::SyncedLengths, disk, path)
    }

    fn read_as(format: StoreFormat, disk: &dyn Disk, path: &Path) -> Result<Self, Error> {
        let (block_size, capacity_blocks, peer) = format.file().read(disk, path)?;
        let geometry = Geometry { block_size, capacity_blocks };
        Ok(Self { geometry, peer: PeerId::decode(peer), format })
    }
}

/// The peer whose blocks are in `dir`.
pub(crate) fn owner(disk: &dyn Disk, dir: &Path) -> Result<PeerId, Error> {
    let path = dir.join(SUPERBLOCK);
    match disk.exists(&path).map_err(Error::io("access", &path))? {
        true => Ok(Superblock::read(disk, &path)?.peer),
        false => Err(Error::Foreign { path: dir.to_owned() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::small_file::write_file;

    const EXAMPLE: Superblock = Superblock {
        geometry: Geometry { block_size: 0x8_0000, capacity_blocks: 0xa000 },
        peer: PeerId(uuid::Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10)),
        format: StoreFormat::Tables,
    };

    #[test]
    fn golden_bytes() {
        #[rustfmt::skip]
        let bytes = [
            b'T', b'O', b'R', b'U', b'S', b'B', b'L', b'K',
            1, 0, 0, 0,
            0, 0, 8, 0,
            0, 0xa0, 0, 0, 0, 0, 0, 0,
            1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16,
        ];
        let file = EXAMPLE.encode();
        assert_eq!(file, [&bytes[..], &crc32fast::hash(&bytes).to_le_bytes()].concat());
        let (disk, path) = (SimDisk::new(1, 1 << 20), Path::new("/superblock"));
        write_file(&disk, path, &file).unwrap();
        assert_eq!(Superblock::read(&disk, path).unwrap(), EXAMPLE);
    }
}
