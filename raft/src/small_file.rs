//! Small files beside the log. Integers are little-endian.
//!
//! | offset | size | field    | meaning                       |
//! |-------:|-----:|----------|-------------------------------|
//! |      0 |    8 | magic    | the kind of file              |
//! |      8 |    4 | version  | 1                             |
//! |     12 |      | content  |                               |
//! |    end |    4 | checksum | CRC-32 of all bytes before it |
//!
//! A node works without any of them, and writes them again. So a damaged one counts as missing.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use torus_base::sync_parent;

const VERSION: u32 = 1;

pub(crate) fn encode(magic: &[u8; 8], content: &[u8]) -> Vec<u8> {
    let mut bytes = [magic, &VERSION.to_le_bytes()[..], content].concat();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// The content of the file at `path`; `None` if it is missing or damaged.
pub(crate) fn read(magic: &[u8; 8], path: &Path) -> io::Result<Option<Vec<u8>>> {
    let Some(bytes) = if_present(fs::read(path))? else { return Ok(None) };
    let content = decode(magic, &bytes);
    if content.is_none() {
        tracing::warn!("{} is damaged; doing without it", path.display());
    }
    Ok(content.map(Vec::from))
}

fn decode<'a>(magic: &[u8; 8], bytes: &'a [u8]) -> Option<&'a [u8]> {
    let (summed, checksum) = bytes.split_last_chunk::<4>()?;
    let content = summed.strip_prefix(magic)?.strip_prefix(&VERSION.to_le_bytes())?;
    (*checksum == crc32fast::hash(summed).to_le_bytes()).then_some(content)
}

/// Replaces the file at `path` atomically; durable on return.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    sync_parent(path)
}

/// The result of an operation on a file; `None` if there is no such file.
pub(crate) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAGIC: &[u8; 8] = b"TorusAck";

    #[test]
    fn golden_bytes() {
        let bytes = *b"TorusAck\x01\0\0\0abc\xc6\x4c\xfb\xfd";
        assert_eq!(encode(MAGIC, b"abc"), bytes);
        assert_eq!(decode(MAGIC, &bytes), Some(&b"abc"[..]));
    }

    #[test]
    fn every_flipped_byte_and_every_shorter_file_is_rejected() {
        let intact = encode(MAGIC, b"abc");
        for at in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[at] ^= 0x10;
            assert_eq!((decode(MAGIC, &bytes), decode(MAGIC, &intact[..at])), (None, None));
        }
    }
}
