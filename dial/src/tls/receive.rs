//! Turns received records into data, and follows the key updates and alerts among them. Pure.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use rustls::{ContentType, Error};
use tokio::io::ReadBuf;

use super::handshake::invalid;
use super::record::{RecordKey, whole_record};

// The messages that may follow the handshake (RFC 8446, 4.6.3 and 6.1). Daemons issue no tickets.
pub(super) const KEY_UPDATE: &[u8] = &[24, 0, 0, 1, 0];
const KEY_UPDATE_WITH_REQUEST: &[u8] = &[24, 0, 0, 1, 1];
pub(super) const CLOSE_NOTIFY: &[u8] = &[1, 0];

pub(super) enum Direction {
    Sending,
    Receiving,
}

type NextKey = dyn FnMut(Direction) -> Result<RecordKey, Error> + Send;

/// What both directions need.
pub(super) struct Session {
    pub(super) next_key: Mutex<Box<NextKey>>,
    /// The other side has asked for a new key.
    pub(super) owes_update: AtomicBool,
    has_failed: AtomicBool,
}

impl Session {
    pub(super) fn new(
        next_key: impl FnMut(Direction) -> Result<RecordKey, Error> + Send + 'static,
    ) -> Self {
        Self {
            next_key: Mutex::new(Box::new(next_key)),
            owes_update: false.into(),
            has_failed: false.into(),
        }
    }

    /// Runs a step unless an earlier one has failed: no record may follow an error.
    pub(super) fn guard(&self, step: impl FnOnce() -> Result<(), Error>) -> io::Result<()> {
        if self.has_failed.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        step().inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed)).map_err(invalid)
    }
}

pub(super) struct Receiver {
    key: RecordKey,
    /// Bytes from the socket that are not decrypted yet.
    pub(super) received: BytesMut,
    /// Decrypted data for which the caller had no space.
    rest: BytesMut,
    is_closed: bool,
}

impl Receiver {
    pub(super) fn new(key: RecordKey, received: BytesMut, rest: BytesMut) -> Self {
        Self { key, received, rest, is_closed: false }
    }

    /// Whether the other side has ended its data properly.
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Decrypts what was received, as far as the caller has space.
    pub(super) fn decrypt(
        &mut self,
        session: &Session,
        buffer: &mut ReadBuf<'_>,
    ) -> io::Result<()> {
        let given = self.rest.len().min(buffer.remaining());
        buffer.put_slice(&self.rest[..given]);
        self.rest.advance(given);
        session.guard(|| {
            while buffer.remaining() > 0
                && !self.is_closed
                && let Some(length) = whole_record(&self.received)
            {
                match self.key.open(&mut self.received[..length])? {
                    (ContentType::ApplicationData, data) => {
                        let (fitting, rest) = data.split_at(data.len().min(buffer.remaining()));
                        buffer.put_slice(fitting);
                        self.rest.extend_from_slice(rest);
                    }
                    (ContentType::Handshake, update @ (KEY_UPDATE | KEY_UPDATE_WITH_REQUEST)) => {
                        session.owes_update.fetch_or(update != KEY_UPDATE, Ordering::Relaxed);
                        self.key = session.next_key.lock()(Direction::Receiving)?;
                    }
                    (ContentType::Alert, &[_, why]) if why == CLOSE_NOTIFY[1] => {
                        self.is_closed = true
                    }
                    (ContentType::Alert, &[_, why]) => {
                        return Err(Error::AlertReceived(why.into()));
                    }
                    (kind, _) => {
                        return Err(Error::General(format!("{kind:?} after the handshake")));
                    }
                }
                self.received.advance(length);
            }
            Ok(())
        })
    }
}
