//! A chunk of a stream: a range of the volume with its bytes, a range that became zero, or the end.
//!
//! Integers are little-endian; data follows its chunk.
//!
//! | offset | size | field    | data                | zero               | end |
//! |-------:|-----:|----------|---------------------|--------------------|-----|
//! |      0 |    4 | kind     | 1                   | 2                  | 3   |
//! |      4 |    4 | data CRC | CRC-32 of the data  | 0                  | 0   |
//! |      8 |    8 | offset   | bytes in the volume | the same           | 0   |
//! |     16 |    8 | length   | bytes of data       | bytes of the range | 0   |
//! |     24 |    4 | CRC      | CRC-32 of the CRC before this chunk and bytes 0 to 24 |||
//!
//! The first chunk's CRC includes that of the header, so that a chunk is valid only at its own place in
//! its own stream. Chunks are in order and do not overlap. They have at most [`MAX_DATA`] bytes of data.

use bytes::Bytes;
use torus_blockstore::field::{u32_at, u64_at};

/// The most data in a chunk; readers hold it in memory.
pub const MAX_DATA: usize = 1 << 20;

const DATA: u32 = 1;
const ZERO: u32 = 2;
const END: u32 = 3;

/// A chunk without its encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Chunk {
    /// The range from `offset` has these bytes.
    Data { offset: u64, data: Bytes },
    /// The range is zero.
    Zero { offset: u64, length: u64 },
}

impl Chunk {
    /// The length of its range.
    pub fn length(&self) -> u64 {
        match self {
            Self::Data { data, .. } => data.len() as u64,
            Self::Zero { length, .. } => *length,
        }
    }

    /// The end of its range, in bytes of the volume.
    pub fn end(&self) -> u64 {
        let (Self::Data { offset, .. } | Self::Zero { offset, .. }) = self;
        offset + self.length()
    }
}

/// The fixed part of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fixed {
    Data { offset: u64, length: usize, crc: u32 },
    Zero { offset: u64, length: u64 },
    End,
}

impl Fixed {
    /// Encoded size, in bytes.
    pub(super) const LEN: usize = 28;

    /// Encodes this chunk after one with the CRC `before`; returns its own CRC too.
    pub(super) fn encode(self, before: u32) -> ([u8; Self::LEN], u32) {
        let (kind, data_crc, offset, length) = match self {
            Self::Data { offset, length, crc } => (DATA, crc, offset, length as u64),
            Self::Zero { offset, length } => (ZERO, 0, offset, length),
            Self::End => (END, 0, 0, 0),
        };
        let mut bytes = [0; Self::LEN];
        bytes[..4].copy_from_slice(&kind.to_le_bytes());
        bytes[4..8].copy_from_slice(&data_crc.to_le_bytes());
        bytes[8..16].copy_from_slice(&offset.to_le_bytes());
        bytes[16..24].copy_from_slice(&length.to_le_bytes());
        let crc = chained(before, &bytes);
        bytes[24..].copy_from_slice(&crc.to_le_bytes());
        (bytes, crc)
    }

    /// Decodes what [`encode`](Self::encode) wrote after the same CRC; `None` for other bytes.
    pub(super) fn decode(bytes: &[u8; Self::LEN], before: u32) -> Option<(Self, u32)> {
        let crc = u32_at(bytes, 24);
        if crc != chained(before, bytes) {
            return None;
        }
        let (offset, length) = (u64_at(bytes, 8), u64_at(bytes, 16));
        let fixed = match u32_at(bytes, 0) {
            DATA => {
                let length = usize::try_from(length).ok();
                let length = length.filter(|length| (1..=MAX_DATA).contains(length))?;
                Self::Data { offset, length, crc: u32_at(bytes, 4) }
            }
            ZERO => Self::Zero { offset, length },
            END => Self::End,
            _ => return None,
        };
        Some((fixed, crc))
    }
}

fn chained(before: u32, bytes: &[u8; Fixed::LEN]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&before.to_le_bytes());
    hasher.update(&bytes[..24]);
    hasher.finalize()
}
