//! The bytes of an object in a store.
//!
//! | size | field   | meaning                                                                  |
//! |-----:|---------|--------------------------------------------------------------------------|
//! |    4 | magic   | `TOBJ`                                                                   |
//! |    1 | version | 1; 2 if it is encrypted                                                  |
//! |    … | content | one frame of Zstandard (RFC 8878) that states its size                   |
//! |   16 | tag     | only in version 2: AES-256-GCM-SIV (RFC 8452), with the name as its AAD  |
//! |   12 | nonce   | only in version 2: random                                                |
//! |    4 | CRC     | CRC-32 of the object's name and the bytes before, little-endian          |
//!
//! The hash in a name is HMAC-SHA-256 of the content. So the names in an encrypted store say nothing about the data. Its
//! key, and that of AES, are HMAC-SHA-256 of `names` and `content` under the store's key. A plain store has 32 zeros.

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac::{self, HMAC_SHA256};
use bytes::Bytes;
use torus_blockstore::field::array;

use crate::Error;
use crate::error::{Cause, Result};

const MAGIC: &[u8] = b"TOBJ";
/// The root of a full volume of 256 TiB is the largest object. It has about 50 MiB.
pub(super) const SIZE_MAX: u64 = 64 << 20;
/// Peers need their processors for clients.
const ZSTD_LEVEL: i32 = 1;

pub(super) struct Codec {
    names: hmac::Key,
    cipher: Option<LessSafeKey>,
}

impl Codec {
    #[expect(clippy::expect_used, reason = "the lengths are fixed")]
    pub(super) fn new(key: Option<[u8; 32]>) -> Self {
        let derive = |purpose: &[u8]| {
            hmac::sign(&hmac::Key::new(HMAC_SHA256, &key.unwrap_or_default()), purpose)
        };
        let cipher = |_| {
            UnboundKey::new(&AES_256_GCM_SIV, derive(b"content").as_ref()).expect("it has 32 bytes")
        };
        Self {
            names: hmac::Key::new(HMAC_SHA256, derive(b"names").as_ref()),
            cipher: key.map(cipher).map(LessSafeKey::new),
        }
    }

    pub(super) fn hash(&self, content: &[u8]) -> [u8; 32] {
        array(hmac::sign(&self.names, content).as_ref(), 0)
    }

    pub(super) fn encode(&self, name: &str, content: &[u8]) -> Result<Bytes, Cause> {
        let mut body = zstd::bulk::compress(content, ZSTD_LEVEL)?;
        if let Some(cipher) = &self.cipher {
            let mut nonce = [0; NONCE_LEN];
            aws_lc_rs::rand::fill(&mut nonce)?;
            cipher.seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(name),
                &mut body,
            )?;
            body.extend(nonce);
        }
        let version = [1 + u8::from(self.cipher.is_some())];
        Ok([MAGIC, &version, &body, &crc(&[name.as_bytes(), MAGIC, &version, &body])]
            .concat()
            .into())
    }

    pub(super) fn decode(&self, name: &str, stored: &[u8]) -> Result<Vec<u8>> {
        let intact = stored
            .split_last_chunk()
            .filter(|(bytes, sum)| **sum == crc(&[name.as_bytes(), bytes]));
        let content = match (intact.and_then(|(bytes, _)| bytes.strip_prefix(MAGIC)), &self.cipher)
        {
            (Some([1, body @ ..]), None) => decompress(body),
            (Some([2, body @ ..]), Some(cipher)) => {
                body.split_last_chunk().and_then(|(body, nonce)| {
                    let nonce = Nonce::assume_unique_for_key(*nonce);
                    decompress(
                        cipher.open_in_place(nonce, Aad::from(name), &mut body.to_vec()).ok()?,
                    )
                })
            }
            (Some([3..=u8::MAX, ..]), _) => return Err(Error::Format { name: name.to_owned() }),
            _ => None,
        };
        content.ok_or_else(|| Error::Damaged { name: name.to_owned() })
    }
}

fn crc(parts: &[&[u8]]) -> [u8; 4] {
    let mut crc = crc32fast::Hasher::new();
    parts.iter().for_each(|part| crc.update(part));
    crc.finalize().to_le_bytes()
}

fn decompress(frame: &[u8]) -> Option<Vec<u8>> {
    let size =
        zstd::zstd_safe::get_frame_content_size(frame).ok()?.filter(|size| *size <= SIZE_MAX)?;
    zstd::bulk::decompress(frame, size.try_into().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn golden_bytes() {
        let codec = Codec::new(None);
        expect!["544f424a0128b52ffd2004210000646174618a1221ed"]
            .assert_eq(&format!("{:x}", codec.encode("a", b"data").unwrap()));
        expect!["6c3d56b3dfb60d3f40fe078df9da2c0a424a8eddea2a8076695b8a6045812346"]
            .assert_eq(&format!("{:x}", Bytes::copy_from_slice(&codec.hash(b"data"))));
    }

    #[test]
    fn every_flipped_byte_another_name_and_another_key_are_rejected() {
        let keys = [None, Some([1; 32]), Some([2; 32])];
        for key in keys {
            let codec = Codec::new(key);
            let stored = codec.encode("a", b"data").unwrap();
            assert_eq!(stored.windows(4).any(|it| it == b"data"), key.is_none());
            for other in keys {
                assert_eq!(
                    Codec::new(other).decode("a", &stored).ok(),
                    (other == key).then(|| b"data".to_vec())
                );
            }
            assert!(codec.decode("b", &stored).is_err());
            for at in 0..stored.len() {
                let mut flipped = stored.to_vec();
                flipped[at] ^= 1;
                assert!(
                    codec.decode("a", &flipped).is_err()
                        && codec.decode("a", &stored[..at]).is_err()
                );
            }
        }
    }
}
