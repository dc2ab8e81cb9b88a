//! Small files that are written as a whole. They have a magic number, a version and a checksum. A single
//! flipped bit is corrected when they are read.
//!
//! | offset | size | field   | meaning                         |
//! |-------:|-----:|---------|---------------------------------|
//! |      0 |    8 | magic   | the kind of file                |
//! |      8 |    4 | version | `u32`, little-endian            |
//! |     12 |      | content |                                 |
//! |    end |    4 | crc     | CRC-32 (IEEE) of all before it  |

use std::io::ErrorKind;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use crate::Error;
use crate::disk::Disk;
use crate::field::{self, Field};

/// Largest file of any kind, in bytes.
const LIMIT: usize = 80;

/// A kind of file with a `T` as its content.
pub(crate) struct SmallFile<T> {
    magic: &'static [u8; 8],
    version: u32,
    content: PhantomData<T>,
}

impl<T: Field> SmallFile<T> {
    pub(crate) const fn new(magic: &'static [u8; 8], version: u32) -> Self {
        Self { magic, version, content: PhantomData }
    }

    pub(crate) fn encode(&self, content: &T) -> Vec<u8> {
        let mut bytes = field::encode(&(*self.magic, self.version));
        content.put(&mut bytes);
        let crc = crc32fast::hash(&bytes);
        crc.put(&mut bytes);
        bytes
    }

    /// The content of the file at `path`, which has these bytes.
    pub(crate) fn decode(&self, path: &Path, bytes: &[u8]) -> Result<T, Error> {
        let damaged = |what| Error::Damaged { path: path.to_owned(), what };
        if bytes.len() >= self.magic.len() && !bytes.starts_with(self.magic) {
            return Err(Error::Foreign { path: path.to_owned() });
        }
        // Check the checksum first, so that a flipped bit is not reported as another version.
        let (mut fields, crc) =
            bytes.split_last_chunk::<4>().ok_or_else(|| damaged("its length is wrong"))?;
        if *crc != crc32fast::hash(fields).to_le_bytes() {
            return Err(damaged("its checksum is wrong"));
        }
        let (_, found) =
            <([u8; 8], u32)>::take(&mut fields).ok_or_else(|| damaged("its length is wrong"))?;
        if found != self.version {
            return Err(Error::Version { path: path.to_owned(), found, known: self.version });
        }
        field::decode(fields).ok_or_else(|| damaged("its length is wrong"))
    }

    /// Reads the file at `path`, and writes it anew if a bit had flipped.
    pub(crate) fn read(&self, disk: &dyn Disk, path: &Path) -> Result<T, Error> {
        let unusable = || Error::Unusable { path: path.to_owned() };
        let bytes = match read_file(disk, path, LIMIT) {
            Err(Error::Damaged { .. }) => return Err(unusable()),
            read => read?,
        };
        match self.decode(path, &bytes) {
            Err(Error::Damaged { .. } | Error::Foreign { .. }) => {}
            read => return read,
        }
        let corrected = corrected(&bytes).ok_or_else(unusable)?;
        let content = self.decode(path, &corrected).map_err(|_| unusable())?;
        tracing::warn!("{} had a flipped bit; correcting it", path.display());
        replace_file(disk, path, &corrected)?;
        Ok(content)
    }
}

/// Corrects a single flipped bit in bytes that end with their CRC-32. `None` if more is wrong. The
/// result is unique: up to 2974 bits, two valid messages differ in at least five bits (P. Koopman:
/// "32-bit cyclic redundancy codes for Internet applications", 2002, table 1).
pub(crate) fn corrected(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = bytes.to_vec();
    (0..8 * bytes.len()).find_map(|bit| {
        bytes[bit / 8] ^= 1 << (bit % 8);
        let (content, crc) = bytes.split_last_chunk::<4>()?;
        if *crc == crc32fast::hash(content).to_le_bytes() {
            return Some(bytes.clone());
        }
        bytes[bit / 8] ^= 1 << (bit % 8);
        None
    })
}

/// Replaces the content of `path` atomically and durably: a crash leaves the old or the new file.
pub(crate) fn replace_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let temporary = temporary_path(path);
    disk.remove(&temporary).map_err(Error::io("remove", &temporary))?;
    write_file(disk, &temporary, bytes)?;
    disk.rename(&temporary, path).map_err(Error::io("rename", &temporary))?;
    let parent = path.parent().unwrap_or(Path::new("."));
    disk.sync_dir(parent).map_err(Error::io("sync", parent))
}

/// The path under which a new version of `path` is written before it is renamed.
pub(crate) fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    name.into()
}

/// Creates `path` with the content `bytes`. The content is durable, the directory entry is not yet.
pub(crate) fn write_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let file = disk.create(path).map_err(Error::io("create", path))?;
    file.write_at(0, bytes).map_err(Error::io("write", path))?;
    file.sync().map_err(Error::io("sync", path))
}

/// The length of a file. `None` if it does not exist.
pub(crate) fn length_of(disk: &dyn Disk, path: &Path) -> Result<Option<u64>, Error> {
    match disk.open(path).and_then(|file| file.length()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        length => length.map(Some).map_err(Error::io("open", path)),
    }
}

/// Reads a file of at most `limit` bytes.
pub(crate) fn read_file(disk: &dyn Disk, path: &Path, limit: usize) -> Result<Vec<u8>, Error> {
    let file = disk.open(path).map_err(Error::io("open", path))?;
    let length = file.length().map_err(Error::io("get the length of", path))?;
    let length = usize::try_from(length).ok().filter(|&length| length <= limit);
    let Some(length) = length else {
        return Err(Error::Damaged { path: path.to_owned(), what: "it is too long" });
    };
    let mut bytes = vec![0; length];
    file.read_at(0, &mut bytes).map_err(Error::io("read", path))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    const KIND: SmallFile<[u8; 16]> = SmallFile::new(b"TORUSPID", 1);

    #[test]
    fn every_flipped_byte_is_rejected() {
        let file = KIND.encode(&[7; 16]);
        for index in 0..file.len() {
            let mut bytes = file.clone();
            bytes[index] ^= 0x10;
            KIND.decode(Path::new("peer"), &bytes).unwrap_err();
        }
        for len in 0..file.len() {
            KIND.decode(Path::new("peer"), &file[..len]).unwrap_err();
        }
    }

    #[test]
    fn a_flipped_bit_is_corrected() {
        let (disk, path) = (SimDisk::new(1, 1 << 20), Path::new("/peer"));
        let file = KIND.encode(&[7; 16]);
        for bit in 0..8 * file.len() {
            let mut bytes = file.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            replace_file(&disk, path, &bytes).unwrap();
            assert_eq!(KIND.read(&disk, path).unwrap(), [7; 16], "bit {bit}");
            assert_eq!(disk.after_crash(0).content(path), file);
            bytes[(bit / 8 + 1) % file.len()] ^= 3;
            replace_file(&disk, path, &bytes).unwrap();
            let refused = KIND.read(&disk, path);
            assert!(matches!(refused, Err(Error::Unusable { .. })), "{refused:?}");
            assert_eq!(disk.content(path), bytes, "it is not changed");
        }
    }

    #[test]
    fn another_format_version_is_reported() {
        let newer = SmallFile::new(b"TORUSPID", 2).encode(&[7_u8; 16]);
        let error = KIND.decode(Path::new("s"), &newer).unwrap_err();
        assert_eq!(error.to_string(), "s has format version 2, this release supports 1");
    }
}
