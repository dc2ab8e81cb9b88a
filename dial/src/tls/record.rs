//! Protects the records of TLS 1.3 after the handshake (RFC 8446, 5.2 and 5.3). Pure.
//!
//! `rustls` provides the keys and the ciphers. Its own record layer allocates a buffer for each record, and copies each byte
//! once more in each direction.

use bytes::{Buf, BufMut};
use rustls::quic::PacketKey;
use rustls::{ConnectionTrafficSecrets, ContentType, Error, SupportedCipherSuite};

/// The largest amount of data in a record, in bytes.
pub(super) const RECORD_MAX: usize = 1 << 14;
const HEADER_LEN: usize = 5;
/// The type and the version in the header of every protected record.
const PROTECTED: [u8; 3] = [23, 3, 3];
/// A key is replaced after so many records. The limit of AES-GCM is 2^24.5 (RFC 8446, 5.5).
const RECORDS_PER_KEY: u64 = if cfg!(test) { 100 } else { 1 << 23 };

/// The key of one direction.
pub(super) struct RecordKey {
    /// QUIC forms its nonce and its associated data as TLS does (RFC 9001, 5.3), and this interface works in place.
    key: Box<dyn PacketKey>,
    /// Of the next record.
    sequence: u64,
}

impl RecordKey {
    pub(super) fn new(
        suite: SupportedCipherSuite,
        (sequence, secrets): (u64, ConnectionTrafficSecrets),
    ) -> Result<Self, Error> {
        use ConnectionTrafficSecrets::{Aes128Gcm, Aes256Gcm, Chacha20Poly1305};
        match (suite.tls13().and_then(|suite| suite.quic), secrets) {
            (
                Some(cipher),
                Aes128Gcm { key, iv } | Aes256Gcm { key, iv } | Chacha20Poly1305 { key, iv },
            ) => Ok(Self { key: cipher.packet_key(key, iv), sequence }),
            _ => Err(Error::General(format!("{suite:?} is not supported"))),
        }
    }

    pub(super) fn is_used_up(&self) -> bool {
        self.sequence >= RECORDS_PER_KEY
    }

    /// Adds a record to `out`, with as much of `content` as fits. After an error, `out` is unchanged.
    pub(super) fn seal(
        &mut self,
        kind: ContentType,
        content: impl Buf,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let (start, content, sequence) = (out.len(), content.take(RECORD_MAX), self.next()?);
        let length = u16::try_from(content.remaining() + 1 + self.key.tag_len());
        let length = length.map_err(|_| Error::EncryptError)?;
        out.put_slice(&PROTECTED);
        out.put_u16(length);
        out.put(content);
        out.put_u8(kind.into());
        let (header, inner) = out[start..].split_at_mut(HEADER_LEN);
        let tag = self.key.encrypt_in_place(sequence, header, inner);
        let tag = tag.inspect_err(|_| out.truncate(start))?;
        out.put_slice(tag.as_ref());
        Ok(())
    }

    /// Decrypts a [whole record](whole_record).
    pub(super) fn open<'a>(
        &mut self,
        record: &'a mut [u8],
    ) -> Result<(ContentType, &'a [u8]), Error> {
        let ((header, payload), sequence) = (record.split_at_mut(HEADER_LEN), self.next()?);
        let inner = self.key.decrypt_in_place(sequence, header, payload)?;
        if inner.len() > RECORD_MAX + 1 {
            return Err(Error::PeerSentOversizedRecord);
        }
        // Zeros may follow the type.
        let end = inner.iter().rposition(|byte| *byte != 0).ok_or(Error::DecryptError)?;
        Ok((inner[end].into(), &inner[..end]))
    }

    fn next(&mut self) -> Result<u64, Error> {
        let next = self.sequence.checked_add(1).ok_or(Error::EncryptError)?;
        Ok(std::mem::replace(&mut self.sequence, next))
    }
}

/// The length of the first record, if all of it was received.
pub(super) fn whole_record(received: &[u8]) -> Option<usize> {
    let &[.., high, low] = received.first_chunk::<HEADER_LEN>()?;
    Some(HEADER_LEN + usize::from(u16::from_be_bytes([high, low])))
        .filter(|it| *it <= received.len())
}
