//! Reads files that are held in memory whole: certificates, keys, tokens and configuration.
//!
//! A user may name a disk image, a device or an endless pipe by mistake. Only the first has a length, so the limit
//! applies to what is read. Errors do not name the file: the caller does.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The usual limit, in bytes. A bundle of all public certificate authorities has a quarter of it.
pub const SIZE_MAX: u64 = 1 << 20;

/// Reads a text file of up to [`SIZE_MAX`] bytes, and [decodes](decode) it.
///
/// # Errors
/// If it cannot be read, is larger, or is no text.
pub fn read_text(path: &Path) -> io::Result<String> {
    text_from(File::open(path)?)
}

/// Like [`read_text`], for a file that is open.
///
/// # Errors
/// The same.
pub fn text_from(source: impl Read) -> io::Result<String> {
    decode(&bytes_from(source, SIZE_MAX)?)
}

/// Like [`read_text`], for a PEM file, which may have any bytes around its sections.
///
/// # Errors
/// If it cannot be read, or is larger.
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    read(path, SIZE_MAX).map(decode_pem)
}

fn decode_pem(bytes: Vec<u8>) -> Vec<u8> {
    decode(&bytes).map_or(bytes, String::into_bytes)
}

/// The text in UTF-8, or in UTF-16 with a byte order mark, as programs of Windows save it. The mark is no part of the text.
/// Line endings stay as they are.
///
/// # Errors
/// If it is neither.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = match split_mark(bytes) {
        (Some(Mark::Utf16(unit)), rest) => {
            String::from_utf16(&units(rest, unit)).ok().filter(|_| rest.len().is_multiple_of(2))
        }
        (_, rest) => str::from_utf8(rest).ok().map(str::to_owned),
    };
    text.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "it is not UTF-8 text"))
}

/// Like [`decode`], for bytes that may be no text, or end within a character. Also says whether they have a mark.
pub fn decode_lossy(bytes: &[u8]) -> (String, bool) {
    let (mark, rest) = split_mark(bytes);
    let text = match mark {
        Some(Mark::Utf16(unit)) => String::from_utf16_lossy(&units(rest, unit)),
        _ => String::from_utf8_lossy(rest).into_owned(),
    };
    (text, mark.is_some())
}

/// What a byte order mark announces.
#[derive(Clone, Copy)]
enum Mark {
    Utf8,
    Utf16(fn([u8; 2]) -> u16),
}

fn split_mark(bytes: &[u8]) -> (Option<Mark>, &[u8]) {
    match bytes {
        [0xff, 0xfe, rest @ ..] => (Some(Mark::Utf16(u16::from_le_bytes)), rest),
        [0xfe, 0xff, rest @ ..] => (Some(Mark::Utf16(u16::from_be_bytes)), rest),
        [0xef, 0xbb, 0xbf, rest @ ..] => (Some(Mark::Utf8), rest),
        _ => (None, bytes),
    }
}

fn units(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Vec<u16> {
    bytes.as_chunks().0.iter().copied().map(unit).collect()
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
    fn a_byte_order_mark_says_how_to_decode_and_is_dropped() {
        for bytes in [
            &b"\xc3\xa4\r\n"[..],
            b"\xef\xbb\xbf\xc3\xa4\r\n",
            b"\xff\xfe\xe4\0\r\0\n\0",
            b"\xfe\xff\0\xe4\0\r\0\n",
        ] {
            assert_eq!(text_from(bytes).unwrap(), "ä\r\n");
        }
        for bytes in [&b"\xe4"[..], b"\xff\xfea", b"\xff\xfe\0\xd8"] {
            assert_eq!(text_from(bytes).unwrap_err().kind(), ErrorKind::InvalidData);
        }
    }

    #[test]
    fn a_pem_file_may_have_comments_in_any_encoding() {
        assert_eq!(decode_pem(b"M\xfcller\n-----".to_vec()), b"M\xfcller\n-----");
        assert_eq!(decode_pem(b"\xff\xfe-\0".to_vec()), b"-");
    }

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
