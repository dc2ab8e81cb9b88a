//! The receive buffer of a connection. Splits the received bytes into requests and payloads,
//! without copying payloads that fit into the buffer.
//!
//! Pure: the driver reads into [`Inbox::buffer`] and takes complete requests.

use bytes::{Buf, Bytes, BytesMut};

use crate::wire::request::{BadMagic, CMD_DISC, RequestHeader};

/// The usual size of the buffer, in bytes. It fits several small writes.
const MIN_SIZE: usize = 64 * 1024;
/// The largest size of the buffer after a large write, in bytes. The next write is expected to have
/// the same size.
const MAX_SIZE: usize = 4 << 20;
/// The buffer is reallocated if it has less free space than this.
const MIN_FREE: usize = 4 * 1024;

/// The receive buffer of a connection.
#[derive(Debug)]
pub(crate) struct Inbox {
    received: BytesMut,
    extended: bool,
    /// Number of bytes to skip before the next request.
    skip: usize,
    /// Number of missing bytes of the requested payload.
    missing: usize,
    /// Size of the next allocation.
    size: usize,
}

impl Inbox {
    /// Creates a buffer with bytes that were already received. `extended`: requests have extended
    /// headers.
    pub(crate) fn new(buffer: BytesMut, extended: bool) -> Self {
        Self { received: buffer, extended, skip: 0, missing: 0, size: MIN_SIZE }
    }

    /// Takes the header of the next request, if it is complete.
    pub(crate) fn header(&mut self) -> Result<Option<RequestHeader>, BadMagic> {
        debug_assert_eq!(self.skip, 0, "the last payload is not skipped completely");
        RequestHeader::take(&mut self.received, self.extended)
    }

    /// Takes the next `length` bytes, if they are complete.
    pub(crate) fn payload(&mut self, length: u32) -> Option<Bytes> {
        let length = length as usize;
        self.missing = length.saturating_sub(self.received.len());
        if self.missing > 0 {
            return None;
        }
        self.size = (length + MIN_FREE).clamp(MIN_SIZE, MAX_SIZE);
        Some(self.received.split_to(length).freeze())
    }

    /// Starts to discard the next `length` bytes. [`is_skipping`](Self::is_skipping) says when that
    /// is done.
    pub(crate) fn skip(&mut self, length: u64) {
        self.missing = 0;
        self.skip = usize::try_from(length).unwrap_or(usize::MAX);
    }

    /// Discards received bytes that are to be skipped. Returns whether more of them follow.
    pub(crate) fn is_skipping(&mut self) -> bool {
        let skipped = self.received.len().min(self.skip);
        self.received.advance(skipped);
        self.skip -= skipped;
        self.skip > 0
    }

    /// Number of missing bytes of the requested payload.
    pub(crate) fn missing(&self) -> usize {
        self.missing
    }

    /// The bytes that were not taken yet.
    pub(crate) fn received(&self) -> &[u8] {
        &self.received
    }

    /// Whether a request is received only partially.
    pub(crate) fn is_inside_request(&self) -> bool {
        self.missing > 0 || !self.received.is_empty()
    }

    /// Whether a request to disconnect is among the received bytes. They start with a payload of this length.
    pub(crate) fn has_disconnect(&self, payload: u64) -> bool {
        let (mut rest, mut payload) = (self.received.clone(), payload + self.skip as u64);
        while let Ok(length) = usize::try_from(payload)
            && length <= rest.len()
        {
            rest.advance(length);
            let Ok(Some(header)) = RequestHeader::take(&mut rest, self.extended) else { break };
            if header.command == CMD_DISC {
                return true;
            }
            payload = if header.has_payload(self.extended) { header.length } else { 0 };
        }
        false
    }

    /// The buffer for the next read. It has space for the rest of the requested payload.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        let free = self.received.capacity() - self.received.len();
        if free < self.missing || free < MIN_FREE {
            // What is received beyond a payload must be copied to the next buffer, so that is kept short.
            let rest = self.size.saturating_sub(self.received.len());
            self.received.reserve(rest.max(self.missing + MIN_FREE));
        }
        &mut self.received
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::request::{CMD_READ, CMD_WRITE};

    fn header(command: u16, length: u32) -> RequestHeader {
        RequestHeader { flags: 0, command, cookie: 7, offset: 0, length: length.into() }
    }

    proptest! {
        /// The requests do not depend on how the stream is split into reads.
        #[test]
        fn requests_can_be_split_anywhere(
            lengths in prop::collection::vec(0u32..200_000, 1..6),
            cut in 1usize..70_000,
        ) {
            let mut stream = Vec::new();
            for &length in &lengths {
                stream.extend(header(CMD_WRITE, length).encode(false));
                stream.extend((0..length).map(|i| i.to_be_bytes()[3]));
                stream.extend(header(CMD_WRITE, length).encode(false));
                stream.resize(stream.len() + length as usize, 0xaa);
                stream.extend(header(CMD_READ, length).encode(false));
            }
            let mut inbox = Inbox::new(BytesMut::new(), false);
            let mut pieces = stream.chunks(cut);
            let mut feed = |inbox: &mut Inbox| {
                let piece = pieces.next().expect("the stream is complete");
                inbox.buffer().extend_from_slice(piece);
            };
            for &length in &lengths {
                let mut headers = Vec::new();
                while headers.len() < 3 {
                    match inbox.header().unwrap() {
                        None => feed(&mut inbox),
                        Some(header) => {
                            if headers.is_empty() {
                                let data = loop {
                                    match inbox.payload(length) {
                                        Some(data) => break data,
                                        None => feed(&mut inbox),
                                    }
                                };
                                prop_assert!(data.iter().zip(0u32..).all(|(b, i)| *b == i.to_be_bytes()[3]));
                            } else if headers.len() == 1 {
                                inbox.skip(length.into());
                                while inbox.is_skipping() {
                                    feed(&mut inbox);
                                }
                            }
                            headers.push(header);
                        }
                    }
                }
                let expected = [CMD_WRITE, CMD_WRITE, CMD_READ].map(|kind| header(kind, length));
                prop_assert_eq!(&headers[..], expected);
            }
            prop_assert!(!inbox.is_inside_request());
        }
    }

    #[test]
    fn a_request_to_disconnect_is_found_but_not_in_a_payload() {
        let (write, disconnect) =
            (header(CMD_WRITE, 28).encode(false), header(CMD_DISC, 0).encode(false));
        let found = |parts: &[&[u8]], payload| {
            Inbox::new(parts.concat()[..].into(), false).has_disconnect(payload)
        };
        assert!(found(&[&write, &[0; 28], &disconnect], 0) && found(&[&[0; 5], &disconnect], 5));
        assert!(
            !found(&[&write, &disconnect], 0) && !found(&[&disconnect], 28) && !found(&[&write], 0)
        );
    }

    #[test]
    fn a_payload_that_fits_the_buffer_is_not_copied() {
        let mut inbox = Inbox::new(BytesMut::new(), false);
        inbox.buffer().extend_from_slice(&header(CMD_WRITE, 4096).encode(false));
        inbox.buffer().extend_from_slice(&[1; 4096]);
        let stored = inbox.buffer()[RequestHeader::LEN..].as_ptr();
        assert!(inbox.header().unwrap().is_some());
        assert_eq!(inbox.payload(4096).unwrap().as_ptr(), stored);
    }

    #[test]
    fn little_is_copied_when_large_payloads_follow_each_other() {
        let (mut inbox, mut payloads) = (Inbox::new(BytesMut::new(), false), Vec::new());
        while payloads.len() < 20 {
            let buffer = inbox.buffer();
            buffer.resize(buffer.capacity(), 0);
            if let Some(payload) = inbox.payload(1 << 20) {
                payloads.push(payload);
                assert!(inbox.received().len() <= MIN_FREE);
            }
        }
    }

    /// Memory for a long payload is allocated only when the driver requests the buffer.
    #[test]
    fn the_buffer_grows_to_the_size_of_the_payload() {
        let mut inbox = Inbox::new(BytesMut::new(), false);
        inbox.buffer().extend_from_slice(&header(CMD_WRITE, 8 << 20).encode(false));
        assert!(inbox.header().unwrap().is_some());
        assert!(inbox.received.capacity() < 2 * MIN_SIZE);
        assert!(inbox.payload(8 << 20).is_none());
        assert!(inbox.buffer().capacity() >= 8 << 20);
    }
}
