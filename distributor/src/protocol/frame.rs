//! The frame of requests and replies: a header of 28 bytes and the body. Integers are
//! little-endian.
//!
//! | offset | size | field       | meaning                                                       |
//! |-------:|-----:|-------------|---------------------------------------------------------------|
//! |      0 |    4 | magic       | `TORF`                                                        |
//! |      4 |    1 | version     | 1                                                             |
//! |      5 |    1 | op          | kind of the request; replies repeat it with the top bit set   |
//! |      6 |    1 | flags       | requests: depends on the op; replies: 0                       |
//! |      7 |    1 | status      | requests: 0; replies: 0 for success, else an error code       |
//! |      8 |    8 | id          | chosen by the client, unique among its pending requests       |
//! |     16 |    4 | body length | bytes, at most the block size + 64 KiB                        |
//! |     20 |    4 | body CRC    | CRC-32 (IEEE) of the body                                     |
//! |     24 |    4 | header CRC  | CRC-32 (IEEE) of the 24 bytes before                          |
//!
//! The checksum of the header and the length limit are checked before memory is allocated for the
//! body. After an error the connection must be closed, because the start of the next frame is
//! unknown.
//!
//! While a request arrives slowly, the server sends *notices*: replies with op 0 and ID 0, whose body is the `u64` ID of
//! that request. Older clients ignore them, like any reply to an unknown request.

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use torus_blockstore::field::{self, Field};
use torus_blockstore::{Payload, joined_crc};

use super::BODY_EXTRA;
use crate::FrameError;

const MAGIC: [u8; 4] = *b"TORF";
const VERSION: u8 = 1;
const BODY_LENGTH: usize = 16;
const HEADER_CRC: usize = BODY_LENGTH + 2 * size_of::<u32>();
const HEADER_LEN: usize = HEADER_CRC + size_of::<u32>();

/// Set in the op of a reply.
pub(crate) const REPLY: u8 = 0x80;

/// The usual size of a read, in bytes. It lets many small frames arrive in one read.
const READ_AHEAD: usize = 64 * 1024;

/// The header without lengths and checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) op: u8,
    pub(crate) flags: u8,
    pub(crate) status: u8,
    pub(crate) id: u64,
}

/// The head of a notice. No request has its ID.
pub(crate) const NOTICE: Head = Head { op: REPLY, flags: 0, status: 0, id: 0 };

/// A received frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) head: Head,
    pub(crate) body: Bytes,
    /// CRC-32 of the body.
    pub(crate) crc: u32,
}

impl Frame {
    pub(crate) fn new(head: Head, body: Bytes) -> Self {
        Self { head, crc: crc32fast::hash(&body), body }
    }
}

/// The body of a frame to send: fields, followed by a payload that is not copied.
#[derive(Clone, Debug, Default)]
pub(crate) struct Body {
    pub(crate) fields: Vec<u8>,
    pub(crate) payload: Payload,
}

/// Encodes a frame as a list of consecutive buffers. The body must be shorter than 4 GiB, which the
/// block size ensures.
pub(crate) fn encode(head: Head, body: Body) -> Vec<Bytes> {
    let payload_length = body.payload.length();
    let crc = joined_crc(crc32fast::hash(&body.fields), body.payload.crc(), payload_length);
    let length = u32::try_from(body.fields.len() + payload_length).unwrap_or(u32::MAX);
    let mut bytes = BytesMut::with_capacity(HEADER_LEN + body.fields.len());
    let kind = [VERSION, head.op, head.flags, head.status];
    (MAGIC, kind, (head.id, length, crc)).put(&mut bytes);
    crc32fast::hash(&bytes).put(&mut bytes);
    bytes.extend_from_slice(&body.fields);
    let mut parts = Vec::with_capacity(1 + body.payload.len());
    parts.push(bytes.freeze());
    parts.extend(body.payload.into_parts().into_iter().filter(|part| !part.is_empty()));
    parts
}

/// A checked header.
struct Header {
    head: Head,
    body_length: u32,
    body_crc: u32,
}

fn decode_header(bytes: &[u8; HEADER_LEN], limit: u32) -> Result<Header, FrameError> {
    if !bytes.starts_with(&MAGIC) {
        return Err(FrameError::Magic { what: "frame" });
    }
    type Fields = ([u8; 4], (u64, u32, u32), u32);
    let fields = field::decode::<Fields>(&bytes[MAGIC.len()..]);
    let Some(([version, op, flags, status], (id, body_length, body_crc), crc)) = fields else {
        return Err(FrameError::Malformed { what: "frame header" });
    };
    if crc != crc32fast::hash(&bytes[..HEADER_CRC]) {
        return Err(FrameError::Checksum { what: "frame header" });
    }
    if version != VERSION {
        return Err(FrameError::Version(version.into()));
    }
    if body_length > limit {
        return Err(FrameError::TooLong { length: body_length, limit });
    }
    Ok(Header { head: Head { op, flags, status, id }, body_length, body_crc })
}

/// Reads frames from a byte stream. The server handles all frames that have arrived before it sends
/// replies and waits. The framing of tokio-util cannot tell it when to.
pub(crate) struct FrameReader<R> {
    source: R,
    buffer: BytesMut,
    /// The maximum length of a body.
    limit: u32,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(source: R, block_size: u32) -> Self {
        let limit = block_size.saturating_add(BODY_EXTRA);
        Self { source, buffer: BytesMut::with_capacity(READ_AHEAD), limit }
    }

    /// Adds bytes as if they had been read from the source.
    #[cfg(feature = "bench")]
    pub(crate) fn receive(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next complete frame in the buffer. `None` if [`fill`](Self::fill) must read
    /// more.
    pub(crate) fn buffered(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(header) = self.buffer.first_chunk() else {
            return Ok(None);
        };
        let header = decode_header(header, self.limit)?;
        let frame_length = HEADER_LEN + header.body_length as usize;
        if self.buffer.len() < frame_length {
            self.buffer.reserve(frame_length - self.buffer.len());
            return Ok(None);
        }
        self.buffer.advance(HEADER_LEN);
        let body = self.buffer.split_to(header.body_length as usize).freeze();
        let frame = Frame::new(header.head, body);
        if frame.crc != header.body_crc {
            return Err(FrameError::Checksum { what: "frame body" });
        }
        Ok(Some(frame))
    }

    /// The ID of the frame of which a part has arrived.
    pub(crate) fn arriving(&self) -> Option<u64> {
        Some(decode_header(self.buffer.first_chunk()?, self.limit).ok()?.head.id)
    }

    /// Reads more bytes. Returns `false` at the end of the stream.
    pub(crate) async fn fill(&mut self) -> std::io::Result<bool> {
        if self.buffer.capacity() - self.buffer.len() < HEADER_LEN {
            self.buffer.reserve(READ_AHEAD);
        }
        match self.source.read_buf(&mut self.buffer).await {
            Ok(count) => Ok(count > 0),
            // A killed process does not end its TLS session. Nothing depends on that: frames have lengths.
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(false),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: Head = Head { op: 5, flags: 1, status: 0, id: 0x0807_0605_0403_0201 };

    fn frame() -> Vec<u8> {
        let payload = [Bytes::from_static(b"cd"), Bytes::new(), Bytes::from_static(b"e")];
        encode(HEAD, Body { fields: b"ab".to_vec(), payload: payload.into_iter().collect() })
            .concat()
    }

    fn reader(bytes: &[u8]) -> FrameReader<&[u8]> {
        let mut reader = FrameReader::new(&[][..], 0);
        reader.buffer.extend_from_slice(bytes);
        reader
    }

    #[test]
    fn golden_bytes() {
        #[rustfmt::skip]
        let bytes = [
            b'T', b'O', b'R', b'F',  1, 5, 1, 0,
            1, 2, 3, 4, 5, 6, 7, 8,
            5, 0, 0, 0,  101, 216, 135, 133,
            226, 132, 134, 166,
            b'a', b'b', b'c', b'd', b'e',
        ];
        assert_eq!(frame(), bytes);
        let found = reader(&bytes).buffered();
        assert_eq!(found, Ok(Some(Frame::new(HEAD, Bytes::from_static(b"abcde")))));
    }

    #[test]
    fn every_flipped_byte_is_rejected() {
        for at in 0..frame().len() {
            let mut bytes = frame();
            bytes[at] ^= 0x40;
            assert!(reader(&bytes).buffered().is_err(), "byte {at}");
        }
    }

    #[test]
    fn incomplete_frames_are_not_returned() {
        let bytes = frame();
        for length in 0..bytes.len() {
            assert_eq!(reader(&bytes[..length]).buffered(), Ok(None), "{length} bytes");
        }
    }

    #[test]
    fn a_long_body_is_rejected_before_memory_is_allocated() {
        let mut reader = FrameReader::new(&[][..], 0);
        let body = Bytes::from(vec![0; BODY_EXTRA as usize + 1]);
        let parts = encode(HEAD, Body { fields: Vec::new(), payload: body.into() });
        reader.buffer.extend_from_slice(&parts[0]);
        let capacity = reader.buffer.capacity();
        let limit = BODY_EXTRA;
        assert_eq!(reader.buffered(), Err(FrameError::TooLong { length: limit + 1, limit }));
        assert_eq!(reader.buffer.capacity(), capacity);
    }

    proptest::proptest! {
        #[test]
        fn random_bytes_are_rejected_without_allocating(bytes: Vec<u8>) {
            let mut reader = reader(&bytes);
            let whole = bytes.len() >= HEADER_LEN;
            proptest::prop_assert_eq!(reader.buffered().is_err(), whole);
            proptest::prop_assert!(reader.buffer.capacity() <= READ_AHEAD);
        }
    }
}
