//! The handshake of TLS, with the unbuffered interface of `rustls`. Only that can hand over its keys and still update them.

use std::io;

use bytes::{Buf, BytesMut};
use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::kernel::KernelConnection;
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, UnbufferedStatus};
use rustls::{AlertDescription, CommonState, Error, ExtractedSecrets};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::record::{RECORD_MAX, whole_record};

/// Client or server.
pub trait Side: Send + 'static {
    type Data: Send;

    fn process<'c, 'i>(
        &'c mut self,
        received: &'i mut [u8],
    ) -> UnbufferedStatus<'c, 'i, Self::Data>;

    fn common(&self) -> &CommonState;

    fn into_secrets(self) -> Result<(ExtractedSecrets, KernelConnection<Self::Data>), Error>;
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

            fn into_secrets(self) -> Result<(ExtractedSecrets, KernelConnection<$data>), Error> {
                self.dangerous_into_kernel_connection()
            }
        }
    };
}

side!(UnbufferedClientConnection, ClientConnectionData);
side!(UnbufferedServerConnection, ServerConnectionData);

/// What is possible after a step.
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
    outgoing: &mut Vec<u8>,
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
        Ok(ConnectionState::EncodeTlsData(message)) => {
            encode(message, outgoing).map(|()| Step::Another)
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
        // A record that is left can only be the first part of a longer message.
        Ok(Step::Receive { can_write: true }) if whole_record(received).is_some() => {
            Err(io::Error::other("the other side has split a message after the handshake"))
        }
        stepped => stepped,
    }
}

fn encode<Data>(mut message: EncodeTlsData<'_, Data>, outgoing: &mut Vec<u8>) -> io::Result<()> {
    let start = outgoing.len();
    if let Err(EncodeError::InsufficientSize(size)) = message.encode(&mut []) {
        outgoing.resize(start + size.required_size, 0);
    }
    message.encode(&mut outgoing[start..]).map(drop).map_err(io::Error::other)
}

pub(super) fn invalid(error: Error) -> io::Error {
    if error == Error::AlertReceived(AlertDescription::CertificateExpired) {
        let text = "the other side says that these credentials have expired; if they have not, its clock is wrong";
        return io::Error::new(io::ErrorKind::PermissionDenied, text);
    }
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Performs the handshake. Returns what has arrived after it: decrypted data, and then the start of a record.
pub(super) async fn perform(
    side: &mut impl Side,
    socket: &mut TcpStream,
) -> io::Result<(BytesMut, BytesMut)> {
    let (mut received, mut rest) = (BytesMut::new(), BytesMut::new());
    let mut outgoing = Vec::new();
    loop {
        let stepped = step(side, &mut received, |data| rest.extend_from_slice(data), &mut outgoing);
        if stepped.is_err() {
            // Tell the other side why.
            let mut answer = || step(side, &mut received, |_| {}, &mut outgoing);
            while let Ok(Step::Another) = answer() {}
        }
        if !matches!(stepped, Ok(Step::Another)) {
            let sent = socket.write_all(&outgoing).await;
            outgoing.clear();
            if stepped.is_ok() {
                sent?;
            }
        }
        match stepped? {
            Step::Another => {}
            Step::Receive { can_write: true } => return Ok((rest, received)),
            Step::Receive { can_write: false } => {
                received.reserve(RECORD_MAX / 2);
                if socket.read_buf(&mut received).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Step::Closed => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}
