//! The handshake. Its magic number distinguishes the data protocol from the other protocols on a
//! daemon's port.
//!
//! The client sends:
//!
//! | offset | size | field    | meaning                                                   |
//! |-------:|-----:|----------|-----------------------------------------------------------|
//! |      0 |    8 | magic    | `TORUSDP1`                                                |
//! |      8 |    4 | version  | 1: the highest version that the client supports           |
//! |     12 |   16 | cluster  | UUID of the cluster                                       |
//! |     28 |   16 | peer     | UUID of the expected peer; zero: any peer                 |
//! |     44 |    4 | CRC      | CRC-32 (IEEE) of the 44 bytes before                      |
//!
//! The server replies:
//!
//! | offset | size | field      | meaning                                                 |
//! |-------:|-----:|------------|---------------------------------------------------------|
//! |      0 |    8 | magic      | `TORUSDP1`                                              |
//! |      8 |    4 | version    | 1: the version that is used                             |
//! |     12 |    4 | status     | 0 for success, else an error code                       |
//! |     16 |   16 | cluster    | UUID of the server's cluster                            |
//! |     32 |   16 | peer       | UUID of the server                                      |
//! |     48 |    4 | block size | bytes                                                   |
//! |     52 |    4 | CRC        | CRC-32 (IEEE) of the 52 bytes before                    |
//!
//! After an error the server closes the connection.
//!
//! With the top bit of the version set, a daemon asks the server to forward the connection to the expected peer, which
//! then replies. Before feature level 10, servers refuse that as an unknown version.

use torus_blockstore::PeerId;
use torus_blockstore::field::{Field, encode};

use super::response::{refusal_code, refusal_from_code};
use crate::{FrameError, Refusal};

/// The first bytes of every connection of the data protocol.
pub const MAGIC: [u8; 8] = *b"TORUSDP1";

const VERSION: u32 = 1;
const FORWARD: u32 = VERSION | 1 << 31;

/// The client's first message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) cluster: [u8; 16],
    /// The expected peer. `None` for any peer.
    pub(crate) peer: Option<PeerId>,
}

/// The server's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Welcome {
    pub(crate) refusal: Option<Refusal>,
    pub(crate) cluster: [u8; 16],
    pub(crate) peer: PeerId,
    pub(crate) block_size: u32,
}

impl Hello {
    pub(crate) const LEN: usize = 48;

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_as(VERSION)
    }

    pub(crate) fn encode_for_forwarding(&self) -> Vec<u8> {
        self.encode_as(FORWARD)
    }

    pub(crate) fn decode(bytes: &[u8; Self::LEN]) -> Result<Self, FrameError> {
        Self::decode_as(VERSION, bytes)
    }

    /// Decodes a hello that asks to be forwarded. `None` for any other.
    pub(crate) fn to_forward(bytes: &[u8; Self::LEN]) -> Option<Self> {
        Self::decode_as(FORWARD, bytes).ok()
    }

    fn encode_as(&self, version: u32) -> Vec<u8> {
        message(version, &(self.cluster, self.peer.map_or([0; 16], |peer| peer.encode())))
    }

    fn decode_as(version: u32, bytes: &[u8; Self::LEN]) -> Result<Self, FrameError> {
        let (cluster, peer) = fields(version, bytes)?;
        Ok(Self { cluster, peer: (peer != [0; 16]).then(|| PeerId::decode(peer)) })
    }
}

impl Welcome {
    pub(crate) const LEN: usize = 56;

    pub(crate) fn encode(&self) -> Vec<u8> {
        let code = u32::from(self.refusal.as_ref().map_or(0, refusal_code));
        message(VERSION, &(code, self.cluster, (self.peer.encode(), self.block_size)))
    }

    pub(crate) fn decode(bytes: &[u8; Self::LEN]) -> Result<Self, FrameError> {
        let (code, cluster, (peer, block_size)) = fields::<(u32, _, _)>(VERSION, bytes)?;
        let refusal = match u8::try_from(code) {
            Ok(0) => None,
            Ok(code) => Some(refusal_from_code(code, 0)),
            Err(_) => return Err(FrameError::Malformed { what: "welcome" }),
        };
        Ok(Self { refusal, cluster, peer: PeerId::decode(peer), block_size })
    }
}

fn message(version: u32, fields: &impl Field) -> Vec<u8> {
    let mut bytes = encode(&(MAGIC, version));
    fields.put(&mut bytes);
    crc32fast::hash(&bytes).put(&mut bytes);
    bytes
}

/// Checks the magic, checksum and version of either message. Returns its other fields.
fn fields<T: Field>(expected: u32, bytes: &[u8]) -> Result<T, FrameError> {
    let (fields, crc) = bytes.split_at(bytes.len() - size_of::<u32>());
    if !fields.starts_with(&MAGIC) {
        return Err(FrameError::Magic { what: "handshake" });
    }
    if *crc != crc32fast::hash(fields).to_le_bytes() {
        return Err(FrameError::Checksum { what: "handshake" });
    }
    let mut fields = &fields[MAGIC.len()..];
    match u32::take(&mut fields) {
        Some(version) if version == expected => {
            T::take(&mut fields).ok_or(FrameError::Malformed { what: "handshake" })
        }
        version => Err(FrameError::Version(version.unwrap_or_default())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello { cluster: [7; 16], peer: Some(PeerId::decode([9; 16])) }
    }

    fn welcome() -> Welcome {
        Welcome {
            refusal: Some(Refusal::WrongPeer),
            cluster: [7; 16],
            peer: PeerId::decode([9; 16]),
            block_size: 0x8_0000,
        }
    }

    #[test]
    fn golden_bytes() {
        let mut bytes = b"TORUSDP1\x01\0\0\0".to_vec();
        bytes.extend([7; 16]);
        bytes.extend([9; 16]);
        bytes.extend(*b"\x95a\xa5s");
        assert_eq!(hello().encode(), bytes);
        let mut bytes = b"TORUSDP1\x01\0\0\0\x0a\0\0\0".to_vec();
        bytes.extend([7; 16]);
        bytes.extend([9; 16]);
        bytes.extend([0, 0, 8, 0]);
        bytes.extend(*b"\xae\0\x1d2");
        assert_eq!(welcome().encode(), bytes);
    }

    #[test]
    fn round_trips() {
        for peer in [None, hello().peer] {
            let hello = Hello { peer, ..hello() };
            assert_eq!(Hello::decode(hello.encode().first_chunk().unwrap()), Ok(hello));
        }
        for refusal in [None, welcome().refusal] {
            let welcome = Welcome { refusal, ..welcome() };
            assert_eq!(Welcome::decode(welcome.encode().first_chunk().unwrap()), Ok(welcome));
        }
    }

    #[test]
    fn every_flipped_byte_is_rejected() {
        for at in 0..Hello::LEN {
            let mut bytes = hello().encode();
            bytes[at] ^= 1;
            assert!(Hello::decode(bytes.first_chunk().unwrap()).is_err(), "byte {at}");
        }
        for at in 0..Welcome::LEN {
            let mut bytes = welcome().encode();
            bytes[at] ^= 1;
            assert!(Welcome::decode(bytes.first_chunk().unwrap()).is_err(), "byte {at}");
        }
    }
}
