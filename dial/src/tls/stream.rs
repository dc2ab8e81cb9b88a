//! A connection with TLS whose two directions can be used at the same time. Each byte is copied once in each direction.

#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::Buf;
use rustls::ContentType;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, Join, ReadBuf, join};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_util::io::poll_read_buf;
use uuid::Uuid;

use super::handshake::{self, Side, invalid};
use super::receive::{CLOSE_NOTIFY, Direction, KEY_UPDATE, Receiver, Session};
use super::record::{RECORD_MAX, RecordKey};
use crate::fingerprint_of;

/// The largest amount of data that is encrypted at once, in bytes.
const WRITE_MAX: usize = 16 * RECORD_MAX;

/// A connection after the handshake.
pub type TlsStream<S> = Join<TlsReader<S>, TlsWriter<S>>;

/// The receiving direction.
pub struct TlsReader<S> {
    socket: OwnedReadHalf,
    session: Arc<Session>,
    side: PhantomData<fn() -> S>,
    receiver: Receiver,
    /// The name of the agreed protocol.
    pub(super) protocol: Vec<u8>,
    /// The certificates of the other side, its own first.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// Bytes to receive at once.
    read_ahead: usize,
}

/// The sending direction.
pub struct TlsWriter<S> {
    socket: OwnedWriteHalf,
    session: Arc<Session>,
    side: PhantomData<fn() -> S>,
    key: RecordKey,
    /// Records, and how much of them the socket has taken.
    outgoing: Vec<u8>,
    sent: usize,
    is_closing: bool,
}

/// Performs the handshake. Receives up to `read_ahead` bytes at once.
pub(crate) async fn open<S: Side>(
    mut side: S,
    mut socket: TcpStream,
    read_ahead: usize,
) -> io::Result<TlsStream<S>> {
    let (rest, received) = handshake::perform(&mut side, &mut socket).await?;
    let protocol = side.common().alpn_protocol().unwrap_or_default().to_vec();
    let certificates = side.common().peer_certificates().unwrap_or_default().to_vec();
    let (first, mut secrets) = side.into_secrets().map_err(invalid)?;
    let suite = secrets.negotiated_cipher_suite();
    let next_key = move |direction| match direction {
        Direction::Sending => RecordKey::new(suite, secrets.update_tx_secret()?),
        Direction::Receiving => RecordKey::new(suite, secrets.update_rx_secret()?),
    };
    let session = Arc::new(Session::new(next_key));
    let (reader, writer) = socket.into_split();
    let reader = TlsReader {
        socket: reader,
        session: Arc::clone(&session),
        side: PhantomData,
        receiver: Receiver::new(RecordKey::new(suite, first.rx).map_err(invalid)?, received, rest),
        protocol,
        certificates,
        read_ahead,
    };
    let writer = TlsWriter {
        socket: writer,
        session,
        side: PhantomData,
        key: RecordKey::new(suite, first.tx).map_err(invalid)?,
        outgoing: Vec::new(),
        sent: 0,
        is_closing: false,
    };
    Ok(join(reader, writer))
}

impl<S: Side> TlsReader<S> {
    /// The [fingerprint](crate::Authority::fingerprint) of the authority that has signed the certificate of the other
    /// side.
    pub fn authority(&self) -> Option<Uuid> {
        self.certificates.last().map(|it| fingerprint_of(it))
    }

    /// When the certificate of the other side is valid.
    pub fn lifetime(&self) -> Option<crate::expiry::Lifetime> {
        crate::expiry::Lifetime::of_certificate(self.certificates.first()?)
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
            this.receiver.decrypt(&this.session, buffer)?;
            if buffer.filled().len() > before
                || buffer.remaining() == 0
                || this.receiver.is_closed()
            {
                return Poll::Ready(Ok(()));
            }
            this.receiver.received.reserve(this.read_ahead);
            let socket = Pin::new(&mut this.socket);
            if ready!(poll_read_buf(socket, context, &mut this.receiver.received))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }
}

impl<S: Side> TlsWriter<S> {
    /// Adds the records for all of `content` to those to send.
    fn encrypt(&mut self, kind: ContentType, mut content: impl Buf) -> io::Result<()> {
        self.session.guard(|| {
            if self.session.owes_update.swap(false, Ordering::Relaxed) || self.key.is_used_up() {
                self.key.seal(ContentType::Handshake, KEY_UPDATE, &mut self.outgoing)?;
                self.key = self.session.next_key.lock()(Direction::Sending)?;
            }
            while content.has_remaining() {
                self.key.seal(kind, &mut content, &mut self.outgoing)?;
            }
            Ok(())
        })
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.outgoing.len() {
            let socket = Pin::new(&mut self.socket);
            match ready!(socket.poll_write(context, &self.outgoing[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.sent += count,
            }
        }
        self.outgoing.clear();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }
}

/// The first bytes of several buffers.
struct Gathered<'a> {
    parts: &'a mut [IoSlice<'a>],
    remaining: usize,
}

impl Buf for Gathered<'_> {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        let first = self.parts.iter().find(|part| !part.is_empty());
        first.map_or(&[], |part| &part[..part.len().min(self.remaining)])
    }

    fn advance(&mut self, count: usize) {
        IoSlice::advance_slices(&mut self.parts, count);
        self.remaining -= count;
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
        if this.is_closing {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let count = parts.iter().map(|part| part.len()).sum::<usize>().min(WRITE_MAX);
        this.encrypt(
            ContentType::ApplicationData,
            Gathered { parts: &mut parts.to_vec(), remaining: count },
        )?;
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
            self.encrypt(ContentType::Alert, CLOSE_NOTIFY)?;
        }
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
