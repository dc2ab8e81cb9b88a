//! Reads files that are held in memory whole: certificates, keys, tokens and configuration.
//!
//! A user may name a disk image, a device or an endless pipe by mistake. Only the first has a length, so the limit
//! applies to what is read. Errors do not name the file: the caller does.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The usual limit, in bytes. A bundle of all public certificate authorities has a quarter of it.
pub const SIZE_MAX: u64 = 1 << 20;

/// Reads a text file of up to [`SIZE_MAX`] bytes.
///
/// # Errors
/// If it cannot be read, is larger, or is not in UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    text_from(File::open(path)?)
}

/// Like [`read_text`], for a file that is open.
///
/// # Errors
/// The same.
pub fn text_from(source: impl Read) -> io::Result<String> {
    let text = String::from_utf8(bytes_from(source, SIZE_MAX)?);
    text.map_err(|_| io::Error::new(ErrorKind::InvalidData, "it is not UTF-8 text"))
}

/// Reads a file of up to `limit` bytes, which is a multiple of 1 KiB.
///
/// # Errors
/// If it cannot be read; [`ErrorKind::FileTooLarge`] if it is larger.
pub fn read(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    bytes_from(File::open(path)?, limit)
}

/// Like [`read`], for a file that is open.
///
/// # Errors
/// The same.
pub fn bytes_from(source: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(limit.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 <= limit {
        return Ok(bytes);
    }
    let (number, unit) =
        if limit.is_multiple_of(1 << 20) { (limit >> 20, "MiB") } else { (limit >> 10, "KiB") };
    let text = format!("it is larger than the limit of {number} {unit}");
    Err(io::Error::new(ErrorKind::FileTooLarge, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_stops_after_the_limit() {
        assert_eq!(bytes_from(&[7; 1024][..], 1024).unwrap(), [7; 1024]);
        let error = bytes_from(&[7; 1025][..], 1024).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
        assert_eq!(error.to_string(), "it is larger than the limit of 1 KiB");
        let error = text_from(io::repeat(0)).unwrap_err();
        assert_eq!(error.to_string(), "it is larger than the limit of 1 MiB");
    }
}
