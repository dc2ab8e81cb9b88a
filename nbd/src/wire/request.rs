//! The header of a request in the transmission phase (section "Request message").
//!
//! | offset | size | field   | meaning                                        |
//! |-------:|-----:|---------|------------------------------------------------|
//! |      0 |    4 | magic   | 0x25609513                                     |
//! |      4 |    2 | flags   | `FLAG_*`                                       |
//! |      6 |    2 | command | `CMD_*`                                        |
//! |      8 |    8 | cookie  | chosen by the client, repeated in the reply    |
//! |     16 |    8 | offset  | in bytes                                       |
//! |     24 |    4 | length  | in bytes; the payload of a write follows       |
//!
//! An extended header (section "Request message") has the magic 0x21e41c71 and a length of 8 bytes. It is
//! followed by a payload of this length if the flag `FLAG_PAYLOAD_LEN` is set. Writes always have one: QEMU 10
//! does not set the flag.

use bytes::{Buf, BufMut, BytesMut};

const MAGIC: u32 = 0x2560_9513;
const EXTENDED_MAGIC: u32 = 0x21e4_1c71;

pub(crate) const CMD_READ: u16 = 0;
pub(crate) const CMD_WRITE: u16 = 1;
pub(crate) const CMD_DISC: u16 = 2;
pub(crate) const CMD_FLUSH: u16 = 3;
pub(crate) const CMD_TRIM: u16 = 4;
pub(crate) const CMD_CACHE: u16 = 5;
pub(crate) const CMD_WRITE_ZEROES: u16 = 6;
pub(crate) const CMD_BLOCK_STATUS: u16 = 7;

pub(crate) const FLAG_FUA: u16 = 1 << 0;
pub(crate) const FLAG_NO_HOLE: u16 = 1 << 1;
pub(crate) const FLAG_DF: u16 = 1 << 2;
pub(crate) const FLAG_REQ_ONE: u16 = 1 << 3;
pub(crate) const FLAG_FAST_ZERO: u16 = 1 << 4;
pub(crate) const FLAG_PAYLOAD_LEN: u16 = 1 << 5;

/// A request without its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestHeader {
    pub(crate) flags: u16,
    pub(crate) command: u16,
    pub(crate) cookie: u64,
    pub(crate) offset: u64,
    pub(crate) length: u64,
}

/// The data is not a request. The start of the next one is unknown.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("request starts with {found:#010x}")]
pub(crate) struct BadMagic {
    pub(crate) found: u32,
}

impl RequestHeader {
    /// Encoded size, in bytes.
    pub(crate) const LEN: usize = 28;
    /// Encoded size of an extended header, in bytes.
    pub(crate) const EXTENDED_LEN: usize = 32;

    /// Takes a header from the start of `bytes`, if it is complete.
    pub(crate) fn take(bytes: &mut BytesMut, extended: bool) -> Result<Option<Self>, BadMagic> {
        let (size, magic) = match extended {
            false => (Self::LEN, MAGIC),
            true => (Self::EXTENDED_LEN, EXTENDED_MAGIC),
        };
        if bytes.len() < size {
            return Ok(None);
        }
        let found = bytes.get_u32();
        if found != magic {
            return Err(BadMagic { found });
        }
        Ok(Some(Self {
            flags: bytes.get_u16(),
            command: bytes.get_u16(),
            cookie: bytes.get_u64(),
            offset: bytes.get_u64(),
            length: if extended { bytes.get_u64() } else { bytes.get_u32().into() },
        }))
    }

    /// Whether a payload of `length` bytes follows.
    pub(crate) fn has_payload(&self, extended: bool) -> bool {
        self.command == CMD_WRITE || (extended && self.flags & FLAG_PAYLOAD_LEN != 0)
    }

    /// The bytes that [`take`](Self::take) has made it of.
    pub(crate) fn encode(&self, extended: bool) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u32(if extended { EXTENDED_MAGIC } else { MAGIC });
        bytes.put_u16(self.flags);
        bytes.put_u16(self.command);
        bytes.put_u64(self.cookie);
        bytes.put_u64(self.offset);
        bytes.put_uint(self.length, if extended { 8 } else { 4 });
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn take(bytes: &[u8], extended: bool) -> Result<Option<RequestHeader>, BadMagic> {
        RequestHeader::take(&mut bytes.into(), extended)
    }

    #[rustfmt::skip]
    const GOLDEN: [u8; RequestHeader::LEN] = [
        0x25, 0x60, 0x95, 0x13,  0, 1,  0, 6,
        1, 2, 3, 4, 5, 6, 7, 8,
        0, 0, 0, 1, 0, 0, 0, 0,
        0, 0, 0x10, 0,
    ];

    #[rustfmt::skip]
    const EXTENDED: [u8; RequestHeader::EXTENDED_LEN] = [
        0x21, 0xe4, 0x1c, 0x71,  0, 1,  0, 6,
        1, 2, 3, 4, 5, 6, 7, 8,
        0, 0, 0, 1, 0, 0, 0, 0,
        0, 0, 0, 0, 0, 0, 0x10, 0,
    ];

    #[test]
    fn golden_bytes() {
        let header = RequestHeader {
            flags: FLAG_FUA,
            command: CMD_WRITE_ZEROES,
            cookie: 0x0102_0304_0506_0708,
            offset: 1 << 32,
            length: 4096,
        };
        assert_eq!(take(&GOLDEN, false), Ok(Some(header)));
        assert_eq!(header.encode(false), GOLDEN);
        assert_eq!(take(&EXTENDED, true), Ok(Some(header)));
        assert_eq!(header.encode(true), EXTENDED);
    }

    #[test]
    fn every_flipped_bit_in_the_magic_is_rejected() {
        for byte in 0..4 {
            for bit in 0..8 {
                let (mut bytes, mut extended) = (GOLDEN, EXTENDED);
                bytes[byte] ^= 1 << bit;
                extended[byte] ^= 1 << bit;
                assert!(take(&bytes, false).is_err(), "byte {byte} bit {bit}");
                assert!(take(&extended, true).is_err(), "byte {byte} bit {bit}");
            }
        }
    }

    proptest! {
        #[test]
        fn round_trip(flags: u16, command: u16, cookie: u64, offset: u64, length: u32, extended: bool) {
            let header = RequestHeader { flags, command, cookie, offset, length: length.into() };
            let bytes = header.encode(extended);
            prop_assert_eq!(take(&bytes, extended), Ok(Some(header)));
            prop_assert_eq!(take(&bytes[1..], extended), Ok(None));
        }
    }
}
