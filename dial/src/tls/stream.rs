//! A connection with TLS whose two directions can be used at the same time.
//!
//! It uses the unbuffered interface of `rustls`: data is encrypted from the sender's buffers into the buffer that goes
//! to the socket, and decrypted into the receiver's. With the usual interface, each byte is copied four times more,
//! which takes as long as the encryption.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncryptError, InsufficientSizeError, UnbufferedStatus,
};
use rustls::{AlertDescription, CommonState};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Join, ReadBuf, join};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_util::io::poll_read_buf;
use uuid::Uuid;

use crate::fingerprint_of;

/// The largest amount of data that is encrypted at once, in bytes.
const WRITE_MAX: usize = 256 << 10;
/// The largest amount of data in a record, in bytes. Shorter parts are joined.
const RECORD_MAX: usize = 16 << 10;

/// Client or server.
pub trait Side: Send + 'static {
    type Data;

    fn process<'c, 'i>(
        &'c mut self,
        received: &'i mut [u8],
    ) -> UnbufferedStatus<'c, 'i, Self::Data>;

    fn common(&self) -> &CommonState;
}

/// The library has the same functions on both sides, but no trait for them.
macro_rules! side {
    ($connection:ty, $data:ty) => {
        impl Side for $connection {
            type Data = $data;

            fn process<'c, 'i>(
                &'c mut self,
                received: &'i mut [u8],
            ) -> UnbufferedStatus<'c, 'i, Self::Data> {
                self.process_tls_records(received)
            }

            fn common(&self) -> &CommonState {
                self
            }
        }
    };
}

side!(UnbufferedClientConnection, ClientConnectionData);
side!(UnbufferedServerConnection, ServerConnectionData);

/// Encrypted data to send.
#[derive(Default)]
struct Outgoing {
    /// Its length is the space that was ever needed.
    bytes: Vec<u8>,
    sent: usize,
    end: usize,
}

impl Outgoing {
    fn left(&self) -> &[u8] {
        &self.bytes[self.sent..self.end]
    }

    fn sent(&mut self, count: usize) {
        self.sent += count;
        if self.sent == self.end {
            (self.sent, self.end) = (0, 0);
        }
    }

    fn append(&mut self, other: &mut Self) {
        self.bytes.truncate(self.end);
        self.bytes.extend_from_slice(other.left());
        self.end = self.bytes.len();
        other.sent(other.left().len());
    }

    /// Adds what `write` writes. It is called again with more space if it says how much it needs.
    fn add<E: Into<Outcome>>(
        &mut self,
        mut write: impl FnMut(&mut [u8]) -> Result<usize, E>,
    ) -> io::Result<()> {
        loop {
            match write(&mut self.bytes[self.end..]).map_err(Into::into) {
                Ok(count) => {
                    self.end += count;
                    return Ok(());
                }
                Err(Outcome::Needs(size)) => self.bytes.resize(self.end + size, 0),
                Err(Outcome::Failed(error)) => return Err(error),
            }
        }
    }
}

/// Why `rustls` did not write.
enum Outcome {
    /// It needs this much space.
    Needs(usize),
    Failed(io::Error),
}

impl From<EncryptError> for Outcome {
    fn from(error: EncryptError) -> Self {
        match error {
            EncryptError::InsufficientSize(InsufficientSizeError { required_size }) => {
                Self::Needs(required_size)
            }
            EncryptError::EncryptExhausted => Self::Failed(io::Error::other(error)),
        }
    }
}

impl From<EncodeError> for Outcome {
    fn from(error: EncodeError) -> Self {
        match error {
            EncodeError::InsufficientSize(InsufficientSizeError { required_size }) => {
                Self::Needs(required_size)
            }
            EncodeError::AlreadyEncoded => Self::Failed(io::Error::other(error)),
        }
    }
}

/// What is possible after a step.
#[derive(PartialEq)]
enum Step {
    Another,
    /// Only more received bytes lead on. With `can_write`, data can be sent.
    Receive {
        can_write: bool,
    },
    /// The other side has ended the connection.
    Closed,
}

/// Processes the next message in `received`. Passes data to `plain`, and adds answers to `outgoing`.
fn step<S: Side>(
    side: &mut S,
    received: &mut BytesMut,
    mut plain: impl FnMut(&[u8]),
    outgoing: &mut Outgoing,
) -> io::Result<Step> {
    let UnbufferedStatus { mut discard, state } = side.process(received);
    let stepped = match state {
        Ok(ConnectionState::ReadTraffic(mut traffic)) => {
            while let Some(record) = traffic.next_record() {
                let record = record.map_err(invalid)?;
                discard += record.discard;
                plain(record.payload);
            }
            Ok(Step::Another)
        }
        Ok(ConnectionState::EncodeTlsData(mut message)) => {
            outgoing.add(|space| message.encode(space)).map(|()| Step::Another)
        }
        Ok(ConnectionState::TransmitTlsData(message)) => {
            // It stays in `outgoing` until it is sent.
            message.done();
            Ok(Step::Another)
        }
        Ok(ConnectionState::PeerClosed | ConnectionState::Closed) => Ok(Step::Closed),
        Ok(ConnectionState::BlockedHandshake) => Ok(Step::Receive { can_write: false }),
        Ok(ConnectionState::WriteTraffic(_)) => Ok(Step::Receive { can_write: true }),
        Ok(_) => Err(io::Error::other("the other side uses an unknown feature of TLS")),
        Err(error) => Err(invalid(error)),
    };
    received.advance(discard);
    match stepped {
        Ok(Step::Receive { can_write: true }) if starts_with_record(received) => {
            Err(io::Error::other("the other side has split a message after the handshake"))
        }
        stepped => stepped,
    }
}

/// Whether a whole record is left in `received`. It can only be the first part of a longer message. `rustls` would
/// need that buffer for every call until the rest arrives, also to send.
fn starts_with_record(received: &[u8]) -> bool {
    const HEADER_LEN: usize = 5;
    let Some(&[_, _, _, high, low]) = received.first_chunk::<HEADER_LEN>() else { return false };
    received.len() >= HEADER_LEN + usize::from(u16::from_be_bytes([high, low]))
}

fn invalid(error: rustls::Error) -> io::Error {
    if error == rustls::Error::AlertReceived(AlertDescription::CertificateExpired) {
        let text = "the other side says that these credentials have expired; if they have not, its clock is wrong";
        return io::Error::new(io::ErrorKind::PermissionDenied, text);
    }
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// What both directions need.
struct Session<S> {
    /// `None` after an error.
    side: Option<S>,
    /// Answers of the protocol itself. They must be sent before data that is encrypted later.
    answers: Outgoing,
}

/// A connection after the handshake.
pub type TlsStream<S> = Join<TlsReader<S>, TlsWriter<S>>;

/// The receiving direction.
pub struct TlsReader<S> {
    socket: OwnedReadHalf,
    session: Arc<Mutex<Session<S>>>,
    received: BytesMut,
    /// Bytes to receive at once.
    read_ahead: usize,
    /// Decrypted data for which the caller had no space.
    rest: BytesMut,
    is_closed: bool,
}

/// The sending direction.
pub struct TlsWriter<S> {
    socket: OwnedWriteHalf,
    session: Arc<Mutex<Session<S>>>,
    outgoing: Outgoing,
    /// Short parts that are joined.
    joined: Vec<u8>,
    is_closing: bool,
}

/// Performs the handshake. Receives up to `read_ahead` bytes at once.
pub(crate) async fn open<S: Side>(
    mut side: S,
    mut socket: TcpStream,
    read_ahead: usize,
) -> io::Result<TlsStream<S>> {
    let (mut received, mut rest) = (BytesMut::new(), BytesMut::new());
    let mut outgoing = Outgoing::default();
    loop {
        let stepped =
            step(&mut side, &mut received, |data| rest.extend_from_slice(data), &mut outgoing);
        if stepped.is_err() {
            // Tell the other side why.
            let mut answer = || step(&mut side, &mut received, |_| {}, &mut outgoing);
            while let Ok(Step::Another) = answer() {}
        }
        if !matches!(stepped, Ok(Step::Another)) {
            let sent = socket.write_all(outgoing.left()).await;
            outgoing = Outgoing::default();
            if stepped.is_ok() {
                sent?;
            }
        }
        match stepped? {
            Step::Another => {}
            Step::Receive { can_write: true } => break,
            Step::Receive { can_write: false } => {
                received.reserve(read_ahead);
                if socket.read_buf(&mut received).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Step::Closed => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
    let session = Arc::new(Mutex::new(Session { side: Some(side), answers: outgoing }));
    let (reader, writer) = socket.into_split();
    let reader = TlsReader {
        socket: reader,
        session: Arc::clone(&session),
        received,
        read_ahead,
        rest,
        is_closed: false,
    };
    let writer = TlsWriter {
        socket: writer,
        session,
        outgoing: Outgoing::default(),
        joined: Vec::new(),
        is_closing: false,
    };
    Ok(join(reader, writer))
}

impl<S: Side> TlsReader<S> {
    /// Calls `look` with the results of the handshake.
    pub(crate) fn inspect<T>(&self, look: impl FnOnce(&CommonState) -> Option<T>) -> Option<T> {
        look(self.session.lock().side.as_ref()?.common())
    }

    /// The [fingerprint](crate::Authority::fingerprint) of the authority that has signed the certificate of the other
    /// side.
    pub fn authority(&self) -> Option<Uuid> {
        self.inspect(|it| Some(fingerprint_of(it.peer_certificates()?.last()?)))
    }

    /// Decrypts what was received, as far as the caller has space.
    fn decrypt(&mut self, buffer: &mut ReadBuf<'_>) -> io::Result<()> {
        let given = self.rest.len().min(buffer.remaining());
        buffer.put_slice(&self.rest.split_to(given));
        while buffer.remaining() > 0 && !self.is_closed {
            let mut session = self.session.lock();
            let Session { side, answers } = &mut *session;
            let working = side.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
            let plain = |data: &[u8]| {
                let (fitting, rest) = data.split_at(data.len().min(buffer.remaining()));
                buffer.put_slice(fitting);
                self.rest.extend_from_slice(rest);
            };
            match step(working, &mut self.received, plain, answers) {
                Ok(Step::Another) => {}
                Ok(Step::Receive { .. }) => break,
                Ok(Step::Closed) => self.is_closed = true,
                Err(error) => {
                    *side = None;
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

impl<S: Side> AsyncRead for TlsReader<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let before = buffer.filled().len();
        loop {
            this.decrypt(buffer)?;
            if buffer.filled().len() > before || buffer.remaining() == 0 || this.is_closed {
                return Poll::Ready(Ok(()));
            }
            this.received.reserve(this.read_ahead);
            let socket = Pin::new(&mut this.socket);
            if ready!(poll_read_buf(socket, context, &mut this.received))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }
}

impl<S: Side> TlsWriter<S> {
    /// Encrypts data to send, or the end of the connection.
    fn encrypt(&mut self, data: &[u8]) -> io::Result<()> {
        let mut session = self.session.lock();
        let Session { side, answers } = &mut *session;
        let side = side.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        if !answers.left().is_empty() {
            self.outgoing.append(answers);
        }
        let mut nothing = BytesMut::new();
        while step(side, &mut nothing, |_| {}, &mut self.outgoing)? == Step::Another {}
        match side.process(&mut []).state.map_err(invalid)? {
            ConnectionState::WriteTraffic(mut traffic) if self.is_closing => {
                self.outgoing.add(|space| traffic.queue_close_notify(space))
            }
            ConnectionState::WriteTraffic(mut traffic) => {
                self.outgoing.add(|space| traffic.encrypt(data, space))
            }
            _ => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.left().is_empty() {
            let socket = Pin::new(&mut self.socket);
            match ready!(socket.poll_write(context, self.outgoing.left()))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.outgoing.sent(count),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: Side> AsyncWrite for TlsWriter<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        ready!(this.poll_send(context))?;
        let first = parts.iter().find(|part| !part.is_empty()).map_or(&[][..], |part| part);
        let count = if first.len() >= RECORD_MAX {
            let data = &first[..first.len().min(WRITE_MAX)];
            this.encrypt(data)?;
            data.len()
        } else {
            let mut joined = std::mem::take(&mut this.joined);
            joined.clear();
            for part in parts {
                // Of a long part, only enough to fill a record is copied.
                let most = if part.len() < WRITE_MAX / 2 {
                    WRITE_MAX - joined.len()
                } else {
                    RECORD_MAX.saturating_sub(joined.len())
                };
                joined.extend_from_slice(&part[..part.len().min(most)]);
                if most < part.len() {
                    break;
                }
            }
            this.encrypt(&joined)?;
            this.joined = joined;
            this.joined.len()
        };
        // The next call sends what the socket does not accept now.
        if let Poll::Ready(Err(error)) = this.poll_send(context) {
            return Poll::Ready(Err(error));
        }
        Poll::Ready(Ok(count))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_closing {
            self.is_closing = true;
            self.encrypt(&[])?;
        }
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::TcpListener;
    use uuid::Uuid;

    use super::*;
    use crate::identity::ANY_PEER;
    use crate::tls::{ClientStream, ServerStream};
    use crate::{Authority, Protocol, peer_tls};

    async fn connected() -> (ClientStream, ServerStream) {
        let authority = Arc::new(Authority::generate().unwrap());
        let (client, server) = peer_tls(&[authority], Uuid::from_u128(7)).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let connecting = client.connect(stream, ANY_PEER.to_owned(), Protocol::Data);
        let accepting = server.accept(accepted, Protocol::Data);
        let (client, server) = tokio::join!(connecting, accepting);
        (client.unwrap(), server.unwrap().0)
    }

    /// Asks for new keys, which the library does by itself after many records.
    fn refresh_keys<S: Side>(writer: &TlsWriter<S>) {
        let mut session = writer.session.lock();
        let side = session.side.as_mut().unwrap();
        let Ok(ConnectionState::WriteTraffic(traffic)) = side.process(&mut []).state else {
            panic!("the connection is not ready");
        };
        traffic.refresh_traffic_keys().unwrap();
    }

    /// Sends `data` in parts of all sizes. Changes the keys now and then.
    async fn send<S: Side>(mut writer: TlsWriter<S>, data: &[u8]) -> TlsWriter<S> {
        let (mut sent, mut length) = (0, 1);
        while sent < data.len() {
            let end = data.len().min(sent + length);
            let middle = sent + (end - sent) / 3;
            let parts = [&data[sent..middle], &[], &data[middle..end]].map(IoSlice::new);
            sent += writer.write_vectored(&parts).await.unwrap();
            length = length * 3 % 200_003;
            if length % 16 == 0 {
                refresh_keys(&writer);
            }
        }
        writer.flush().await.unwrap();
        writer
    }

    async fn receive<S: Side>(mut reader: TlsReader<S>, length: usize) -> Vec<u8> {
        let (mut data, mut size) = (Vec::new(), 1);
        while data.len() < length {
            let mut buffer = vec![0; size];
            let count = reader.read(&mut buffer).await.unwrap();
            assert!(count > 0, "{} of {length} bytes", data.len());
            data.extend_from_slice(&buffer[..count]);
            size = size * 5 % 100_003;
        }
        assert_eq!(reader.read(&mut [0]).await.unwrap(), 0, "more than was sent");
        data
    }

    #[tokio::test]
    async fn both_directions_carry_data_at_the_same_time() {
        let data: Vec<u8> = (0..8_000_000_u32).map(|at| (at % 251) as u8).collect();
        let (client, server) = connected().await;
        let (client_reader, client_writer) = client.into_inner();
        let (server_reader, server_writer) = server.into_inner();
        let sending = async { send(client_writer, &data).await.shutdown().await.unwrap() };
        let answering = async { send(server_writer, &data).await.shutdown().await.unwrap() };
        let transfers = async {
            tokio::join!(
                sending,
                answering,
                receive(client_reader, data.len()),
                receive(server_reader, data.len())
            )
        };
        let limited = tokio::time::timeout(Duration::from_secs(60), transfers).await;
        let ((), (), at_client, at_server) = limited.expect("no deadlock");
        assert!(at_client == data && at_server == data);
    }

    #[tokio::test]
    async fn an_end_without_a_goodbye_is_an_error() {
        let (client, mut server) = connected().await;
        drop(client);
        let error = server.read(&mut [0]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }
}
