//! The send queue of a connection. Sends many small headers and the data between them in few system
//! calls.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::AsyncWrite;

/// Data up to this size is copied, which is cheaper than another buffer in the system call.
const MAX_COPIED: usize = 1024;
/// The largest number of buffers in one system call.
const MAX_PIECES: usize = 64;

/// The send queue of a connection.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pieces: VecDeque<Bytes>,
    pieces_size: usize,
    tail: BytesMut,
}

impl Outbox {
    /// The buffer for headers.
    pub(crate) fn tail(&mut self) -> &mut BytesMut {
        &mut self.tail
    }

    /// Appends data. Does not copy it if it is large.
    pub(crate) fn push(&mut self, data: Bytes) {
        if data.len() <= MAX_COPIED {
            self.tail.extend_from_slice(&data);
            return;
        }
        self.finish_tail();
        self.pieces_size += data.len();
        self.pieces.push_back(data);
    }

    fn finish_tail(&mut self) {
        if !self.tail.is_empty() {
            self.pieces_size += self.tail.len();
            self.pieces.push_back(self.tail.split().freeze());
        }
    }

    /// Number of queued bytes.
    pub(crate) fn size(&self) -> usize {
        self.pieces_size + self.tail.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.size() == 0
    }

    /// A copy of the queued bytes.
    pub(crate) fn to_vec(&self) -> Vec<u8> {
        let pieces = self.pieces.iter().map(Bytes::as_ref).chain([&self.tail[..]]);
        Vec::from_iter(pieces).concat()
    }

    /// Discards all queued bytes.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Sends as much as the stream accepts in one call. Returns the number of bytes, which is never
    /// 0. The queue must not be empty.
    pub(crate) fn poll_send<S: AsyncWrite>(
        &mut self,
        stream: Pin<&mut S>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        debug_assert!(!self.is_empty(), "nothing to send");
        let sent = if self.pieces.is_empty() {
            // There are only headers, which can be sent from the tail directly.
            let sent = ready!(stream.poll_write(cx, &self.tail))?;
            self.tail.advance(sent);
            sent
        } else {
            self.finish_tail();
            let mut slices = [IoSlice::new(&[]); MAX_PIECES];
            let count = self.pieces.len().min(MAX_PIECES);
            for (slice, piece) in slices.iter_mut().zip(&self.pieces) {
                *slice = IoSlice::new(piece);
            }
            let sent = ready!(stream.poll_write_vectored(cx, &slices[..count]))?;
            self.advance(sent);
            sent
        };
        if sent == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        Poll::Ready(Ok(sent))
    }

    fn advance(&mut self, mut sent: usize) {
        self.pieces_size -= sent;
        while let Some(first) = self.pieces.front_mut() {
            if sent < first.len() {
                first.advance(sent);
                return;
            }
            sent -= first.len();
            self.pieces.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use proptest::prelude::*;

    proptest! {
        /// The order is preserved for all sizes of pieces and pipes.
        #[test]
        fn bytes_keep_their_order(
            lengths in prop::collection::vec(0usize..5000, 0..200),
            pipe in 1usize..3000,
        ) {
            let mut outbox = Outbox::default();
            let mut expected = Vec::new();
            for (i, &length) in lengths.iter().enumerate() {
                let fill = i.to_be_bytes()[7];
                outbox.tail().extend_from_slice(&[fill; 3]);
                outbox.push(Bytes::from(vec![fill; length]));
                expected.resize(expected.len() + 3 + length, fill);
            }
            prop_assert_eq!(outbox.size(), expected.len());
            let (mut near, mut far) = tokio::io::duplex(pipe);
            let mut received = BytesMut::new();
            while !outbox.is_empty() {
                let sent = std::future::poll_fn(|cx| outbox.poll_send(Pin::new(&mut near), cx));
                let sent = sent.now_or_never().expect("the pipe is empty").unwrap();
                let before = received.len();
                while received.len() < before + sent {
                    tokio::io::AsyncReadExt::read_buf(&mut far, &mut received)
                        .now_or_never().expect("the pipe is full").unwrap();
                }
            }
            prop_assert_eq!(&received[..], &expected[..]);
        }
    }
}
