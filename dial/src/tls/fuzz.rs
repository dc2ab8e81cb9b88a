//! Feeds the record layer with what an authenticated peer can send, and with what the network can make of that.
//!
//! Random bytes would never pass the cipher. So the input is a script of records, which are encrypted here and then damaged.
//! The receiver must deliver exactly the data before the first bad record, and nothing after it.

use rustls::crypto::aws_lc_rs::cipher_suite::TLS13_AES_256_GCM_SHA384;
use rustls::{ConnectionTrafficSecrets, ContentType, Error};
use tokio::io::ReadBuf;

use super::receive::{KEY_UPDATE, Receiver, Session};
use super::record::{RECORD_MAX, RecordKey};

/// What the peer has sent so far.
struct Sender {
    key: RecordKey,
    keys: u8,
    wire: Vec<u8>,
    /// The data that must arrive.
    expected: Vec<u8>,
    /// Whether a record has ended the connection.
    is_over: bool,
}

/// Each step of the script is an operation, an argument, a length, and that many bytes.
///
/// # Panics
/// If the receiver delivers other data than it should.
pub fn records(script: &[u8]) -> Result<(), Error> {
    let Some((&[chunk, space], mut script)) = script.split_first_chunk() else { return Ok(()) };
    let mut sender =
        Sender { key: key(0)?, keys: 0, wire: Vec::new(), expected: Vec::new(), is_over: false };
    while let Some((&[operation, argument, length], rest)) = script.split_first_chunk() {
        let content;
        (content, script) = rest.split_at(rest.len().min(length.into()));
        sender.step(operation, argument, content)?;
    }

    let mut keys = 0_u8;
    let session = Session::new(move |_| {
        keys = keys.wrapping_add(1);
        key(keys)
    });
    let mut receiver = Receiver::new(key(0)?, Default::default(), Default::default());
    let mut delivered = Vec::new();
    let mut buffer = vec![0; 1 + usize::from(space).pow(2)];
    for part in sender.wire.chunks(1 + usize::from(chunk).pow(2)) {
        receiver.received.extend_from_slice(part);
        loop {
            let mut buffer = ReadBuf::new(&mut buffer);
            let result = receiver.decrypt(&session, &mut buffer);
            assert!(result.is_ok() || sender.is_over, "a valid record is rejected: {result:?}");
            if buffer.filled().is_empty() {
                break;
            }
            delivered.extend_from_slice(buffer.filled());
        }
    }
    assert!(delivered == sender.expected, "other data has arrived than was sent");
    Ok(())
}

impl Sender {
    fn step(&mut self, operation: u8, argument: u8, content: &[u8]) -> Result<(), Error> {
        let start = self.wire.len();
        let data = ContentType::ApplicationData.into();
        match operation % 8 {
            0 | 1 => self.send(&content.repeat(argument.into()), data, 0)?,
            2 => self.send(content, data, argument.into())?,
            3 => self.send(KEY_UPDATE, ContentType::Handshake.into(), argument.into())?,
            4 => self.send(content, argument, 0)?,
            fault => {
                self.is_over = true;
                self.send(content, data, 0)?;
                match fault {
                    5 => self.wire.truncate(start),
                    6 => self.wire.insert(start, argument),
                    _ => {
                        let at = start + usize::from(argument) % (self.wire.len() - start);
                        self.wire[at] ^= 1 << (operation >> 5);
                    }
                }
            }
        }
        Ok(())
    }

    /// Sends a record with any type and padding (RFC 8446, 5.2).
    fn send(&mut self, content: &[u8], kind: u8, padding: usize) -> Result<(), Error> {
        let content = &content[..content.len().min(RECORD_MAX - padding)];
        let inner = [content, &[kind], &vec![0; padding]].concat();
        let Some((last, rest)) = inner.split_last() else { return Ok(()) };
        self.key.seal((*last).into(), rest, &mut self.wire)?;

        let end = inner.iter().rposition(|byte| *byte != 0);
        match end.map(|end| (ContentType::from(inner[end]), &inner[..end])) {
            Some((ContentType::ApplicationData, data)) if !self.is_over => {
                self.expected.extend(data)
            }
            Some((ContentType::Handshake, [24, 0, 0, 1, 0 | 1])) => {
                self.keys = self.keys.wrapping_add(1);
                self.key = key(self.keys)?;
            }
            _ => self.is_over = true,
        }
        Ok(())
    }
}

fn key(number: u8) -> Result<RecordKey, Error> {
    let secrets =
        ConnectionTrafficSecrets::Aes256Gcm { key: [number; 32].into(), iv: [number; 12].into() };
    RecordKey::new(TLS13_AES_256_GCM_SHA384, (0, secrets))
}

#[test]
fn random_scripts_deliver_what_was_sent() {
    let mut state = 1_u64;
    let mut next = move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        state.to_be_bytes()[0]
    };
    for _ in 0..300 {
        records(&[(); 1000].map(|()| next())).unwrap();
    }
}
