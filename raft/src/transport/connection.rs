//! A connection between two members, without HTTP.
//!
//! Every write and every linearizable read waits for appends, and HTTP/2 took a third of that time.
//! Messages are sent and received in the tasks that create and use them, which saves three task
//! switches on either side compared with a gRPC call.
//!
//! The client first sends [`MAGIC`]. Then both sides send frames: the length of the rest (u32), the
//! CRC-32 of the message (u32), both little-endian, and the message, a `Request` of
//! `proto/raft.proto` or the `Response` to it. Requests are answered in order.
//!
//! Now and then a message is padded to fill a packet. Heartbeats are small, so a leader whose path drops full-sized
//! packets would otherwise keep its followers, although no client can use it.

use std::io;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::{FutureExt, SinkExt, StreamExt};
use prost::Message;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use torus_dial::{Dial, Socket};

use crate::config::MESSAGE_SIZE_MAX;
use crate::wire::proto;

/// The first bytes of a connection of this version. No other protocol on the port starts with them.
pub(super) const MAGIC: [u8; 8] = *b"TORUSRF1";
/// The prefix of [`MAGIC`] that all versions share.
pub(super) const MAGIC_PREFIX: &[u8] = b"TORUSRF";
/// The server closes a connection after this time without a request.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

const CRC_SIZE: usize = 4;
/// The padding of a message, as large as a jumbo frame.
static PADDING: [u8; 9000] = [0; 9000];
/// No message has a field with this number, so all versions skip it.
const PADDING_FIELD: u32 = 1000;
const PADDING_INTERVAL: Duration = Duration::from_secs(2);

/// One end of a connection.
pub(super) struct Connection {
    frames: Framed<Box<dyn Socket>, LengthDelimitedCodec>,
    /// When it was opened or a message was last sent.
    last_used: Instant,
    next_padding: Instant,
}

impl Connection {
    /// Connects to a member.
    pub(super) async fn open(dial: &Dial, address: &str) -> io::Result<Self> {
        let mut socket = dial.connect(address).await?;
        socket.write_all(&MAGIC).await?;
        Ok(Self::new(socket))
    }

    /// Wraps a socket on which the magic was already exchanged.
    pub(super) fn new(socket: Box<dyn Socket>) -> Self {
        let mut frames = LengthDelimitedCodec::builder();
        frames.little_endian().max_frame_length(MESSAGE_SIZE_MAX);
        let now = Instant::now();
        Self { frames: frames.new_framed(socket), last_used: now, next_padding: now }
    }

    pub(super) async fn send(&mut self, message: &impl Message) -> io::Result<()> {
        self.last_used = Instant::now();
        let is_padded = self.next_padding <= self.last_used;
        if is_padded {
            self.next_padding = self.last_used + PADDING_INTERVAL;
        }
        self.frames.send(encode(message, is_padded)).await
    }

    /// Whether the connection can be reused. One that is close to [`IDLE_TIMEOUT`] might be closed
    /// before a request arrives.
    pub(super) fn is_usable(&self) -> bool {
        self.last_used.elapsed() < IDLE_TIMEOUT / 2
    }

    /// The connection, unless the other side has closed it. Call it only while no response is pending.
    pub(super) fn unless_closed(mut self) -> Option<Self> {
        self.frames.next().now_or_never().is_none().then_some(self)
    }

    /// The next message; `None` if the other side has closed the connection. Dropping the future
    /// loses nothing.
    pub(super) async fn receive<M: Message + Default>(&mut self) -> io::Result<Option<M>> {
        self.frames.next().await.transpose()?.map(decode).transpose()
    }

    /// The response to a request.
    pub(super) async fn response(&mut self) -> io::Result<proto::Response> {
        self.receive().await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

fn encode(message: &impl Message, is_padded: bool) -> Bytes {
    let mut frame = BytesMut::with_capacity(CRC_SIZE + message.encoded_len());
    frame.put_u32_le(0);
    message.encode_raw(&mut frame);
    if is_padded {
        prost::encoding::bytes::encode(PADDING_FIELD, &Bytes::from_static(&PADDING), &mut frame);
    }
    let crc = crc32fast::hash(&frame[CRC_SIZE..]);
    frame[..CRC_SIZE].copy_from_slice(&crc.to_le_bytes());
    frame.freeze()
}

fn decode<M: Message + Default>(mut frame: BytesMut) -> io::Result<M> {
    let damaged = |what| io::Error::new(io::ErrorKind::InvalidData, what);
    if frame.len() < CRC_SIZE {
        return Err(damaged("a frame is too short"));
    }
    let crc = frame.split_to(CRC_SIZE);
    if crc32fast::hash(&frame).to_le_bytes() != *crc {
        return Err(damaged("a frame is damaged"));
    }
    M::decode(frame.freeze()).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn padding_is_rare_and_changes_no_message() {
        let (here, there) = tokio::io::duplex(1 << 16);
        let [mut here, mut there] = [here, there].map(|it| Connection::new(Box::new(it)));
        let message = proto::Response { outcome: Some(proto::response::Outcome::ReadIndex(7)) };
        for is_padded in [true, false, true] {
            here.send(&message).await.unwrap();
            let frame = there.frames.next().await.unwrap().unwrap();
            assert_eq!(frame.len() > PADDING.len(), is_padded);
            assert_eq!(decode::<proto::Response>(frame).unwrap(), message);
            tokio::time::advance(PADDING_INTERVAL / 2).await;
        }
    }

    #[tokio::test]
    async fn golden_bytes() {
        let (here, mut there) = tokio::io::duplex(1000);
        let mut connection = Connection::new(Box::new(here));
        connection.next_padding += IDLE_TIMEOUT;
        let outcome = Some(proto::response::Outcome::Done(proto::response::Done {}));
        connection.send(&proto::Response { outcome }).await.unwrap();
        connection.send(&proto::Response { outcome: None }).await.unwrap();
        drop(connection);
        let mut bytes = Vec::new();
        tokio::io::AsyncReadExt::read_to_end(&mut there, &mut bytes).await.unwrap();
        let crc = [0x2c, 0x62, 0x2d, 0x39];
        let golden = [&[6, 0, 0, 0][..], &crc, &[0x12, 0], &[4, 0, 0, 0], &[0; 4]].concat();
        assert_eq!(bytes, golden);
    }
}
