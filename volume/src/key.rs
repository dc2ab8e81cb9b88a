//! Encrypted volumes: their keys, and the encryption of pages with AES-256-GCM-SIV (RFC 8452).
//!
//! The writer encrypts pages when it puts them into a record, and all readers decrypt them. Peers store
//! only the result. The checksums of a record are those of the encrypted pages, so peers and the recovery
//! check copies without the key.
//!
//! A page can be decrypted only as what it was written for: its block, its record and its place in the
//! volume are part of what the tag authenticates. The nonce is the sequence number of the record and the
//! number of the page in it. Another generation of the log uses the same nonces in other blocks. This mode
//! of AES allows that, unlike GCM.
//!
//! Peers restore and mirror pages without the key. Such a page keeps its first block and record in its envelope, so
//! only its place in the volume is checked.

use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::rand;
use bytes::{Bytes, BytesMut};
use torus_blockstore::BlockRef;
use torus_metadata_core::ProtectedKey;

use crate::overlay::Batch;
use crate::record::{
    ExtentKind, Header, PAGE, Place, StoredPage, Tag, origin_in, pages_in, pages_in_mut,
};

const KEY_BYTES: usize = 32;

/// The Argon2id parameters, which determine the cost of trying a secret.
#[derive(Clone, Copy, Debug)]
pub struct KeyCost {
    pub memory_kib: u32,
    pub passes: u32,
}

impl Default for KeyCost {
    /// The parameters that OWASP recommends for passwords.
    fn default() -> Self {
        Self { memory_kib: 19 << 10, passes: 2 }
    }
}

/// The secret does not decrypt the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key is wrong")]
pub struct WrongKey;

/// Creates a random key for a new volume, and protects it with `secret`.
///
/// # Errors
/// As for [`protect`].
pub fn new_key(secret: &[u8], cost: KeyCost) -> Result<ProtectedKey, WrongKey> {
    let mut key = [0; KEY_BYTES];
    rand::fill(&mut key)?;
    protect(&key, secret, cost)
}

/// Protects the key of a volume with another secret.
///
/// # Errors
/// If `former` is not its secret now.
pub fn change_secret(
    key: &ProtectedKey,
    former: &[u8],
    secret: &[u8],
) -> Result<ProtectedKey, WrongKey> {
    protect(&unprotect(key, former)?, secret, KeyCost::default())
}

/// Protects the bytes of a key with a secret.
///
/// # Errors
/// If Argon2 does not allow the cost. Random numbers do not fail: `RAND_bytes` of AWS-LC aborts instead.
pub fn protect(
    key: &[u8; KEY_BYTES],
    secret: &[u8],
    KeyCost { memory_kib, passes }: KeyCost,
) -> Result<ProtectedKey, WrongKey> {
    let mut protected = ProtectedKey { salt: [0; 16], memory_kib, passes, encrypted: [0; 48] };
    rand::fill(&mut protected.salt)?;
    let (encrypted, tag) = protected.encrypted.split_at_mut(KEY_BYTES);
    encrypted.copy_from_slice(key);
    let sealed = protecting(&protected.salt, memory_kib, passes, secret)?;
    let sealed = sealed.seal_in_place_separate_tag(no_nonce(), Aad::empty(), encrypted)?;
    tag.copy_from_slice(sealed.as_ref());
    Ok(protected)
}

/// The bytes of a key.
///
/// # Errors
/// If the secret is wrong.
pub fn unprotect(key: &ProtectedKey, secret: &[u8]) -> Result<[u8; KEY_BYTES], WrongKey> {
    let ProtectedKey { salt, memory_kib, passes, encrypted } = key;
    let (encrypted, tag) = encrypted.split_at(KEY_BYTES);
    let mut key = [0; KEY_BYTES];
    protecting(salt, *memory_kib, *passes, secret)?.open_separate_gather(
        no_nonce(),
        Aad::empty(),
        encrypted,
        tag,
        &mut key,
    )?;
    Ok(key)
}

/// The key that protects the key of the volume.
fn protecting(
    salt: &[u8; 16],
    memory_kib: u32,
    passes: u32,
    secret: &[u8],
) -> Result<LessSafeKey, WrongKey> {
    let cost = argon2::Params::new(memory_kib, passes, 1, None).map_err(|_| WrongKey)?;
    let function = argon2::Argon2::new(argon2::Algorithm::Argon2id, argon2::Version::V0x13, cost);
    let mut key = [0; KEY_BYTES];
    function.hash_password_into(secret, salt, &mut key).map_err(|_| WrongKey)?;
    Ok(LessSafeKey::new(UnboundKey::new(&AES_256_GCM_SIV, &key)?))
}

/// A fixed nonce, which is safe for a key that encrypts only one message.
fn no_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

impl From<Unspecified> for WrongKey {
    fn from(_: Unspecified) -> Self {
        Self
    }
}

/// The key of a volume, which encrypts and decrypts its pages.
#[derive(Clone, Debug)]
pub struct VolumeKey(Arc<LessSafeKey>);

impl VolumeKey {
    /// Decrypts the key. That takes a while, and much memory, as it must be hard to try secrets.
    ///
    /// # Errors
    /// If the secret is wrong.
    pub fn new(key: &ProtectedKey, secret: &[u8]) -> Result<Self, WrongKey> {
        let key = UnboundKey::new(&AES_256_GCM_SIV, &unprotect(key, secret)?)?;
        Ok(Self(Arc::new(LessSafeKey::new(key))))
    }

    /// Encrypts the pages of a new record. Returns their tags.
    #[expect(clippy::expect_used, reason = "it fails only for pages of more than 64 GiB")]
    pub(crate) fn encrypt(&self, place: &Place, batch: &mut Batch) -> Vec<Tag> {
        let mut tags = Vec::with_capacity(batch.pages);
        let extents = batch.extents.iter().filter(|extent| extent.kind == ExtentKind::Data);
        for (extent, data) in extents.zip(&mut batch.data) {
            let mut encrypted = BytesMut::zeroed(data.len());
            let pages = pages_in(data);
            let pages = pages.zip(pages_in_mut(&mut encrypted));
            for (page, (from, to)) in (extent.page..).zip(pages) {
                let (nonce, context) = context(place.block, place.sequence, tags.len(), page);
                let mut tag = Tag::default();
                self.0
                    .seal_out_of_place_scatter(nonce, context, from, to, &[], &mut tag)
                    .expect("a page can be encrypted");
                tags.push(tag);
            }
            *data = encrypted.freeze();
        }
        tags
    }

    /// Decrypts pages of a record: number `index` in the record and the following ones, which are the volume's pages
    /// from `page` on. `None` if authentication fails.
    pub(crate) fn decrypt(
        &self,
        header: &Header,
        index: usize,
        page: u64,
        pages: &[u8],
    ) -> Option<Bytes> {
        let mut decrypted = BytesMut::zeroed(pages.len());
        self.decrypt_into(header, index, page, pages, &mut decrypted)?;
        Some(decrypted.freeze())
    }

    /// Decrypts a page outside of its record, using its envelope. `None` if authentication fails.
    pub fn decrypt_page(&self, page: &StoredPage) -> Option<Bytes> {
        let (block, sequence, index, tag) = origin_in(page.envelope.as_ref()?)?;
        let (nonce, context) = context(block, sequence, index, page.number);
        let mut decrypted = BytesMut::zeroed(page.data.len());
        self.0.open_separate_gather(nonce, context, &page.data, &tag, &mut decrypted).ok()?;
        Some(decrypted.freeze())
    }

    /// Decrypts all pages of these records in the content of their block.
    pub(crate) fn decrypt_block(&self, headers: &[Header], block: &Bytes) -> Option<Bytes> {
        let mut decrypted = BytesMut::from(&block[..]);
        for header in headers {
            // Writers of encrypted volumes never make compressed records.
            if header.frame.is_some() {
                return None;
            }
            let mut at = (header.place.offset + header.length) as usize;
            let mut index = 0;
            for extent in header.extents.iter().filter(|extent| extent.kind == ExtentKind::Data) {
                let range = at..at + (extent.count * PAGE) as usize;
                at = range.end;
                let into = &mut decrypted[range.clone()];
                self.decrypt_into(header, index, extent.page, &block[range], into)?;
                index += extent.count as usize;
            }
        }
        Some(decrypted.freeze())
    }

    fn decrypt_into(
        &self,
        header: &Header,
        index: usize,
        first: u64,
        from: &[u8],
        to: &mut [u8],
    ) -> Option<()> {
        let pages = pages_in(from).zip(pages_in_mut(to));
        for (number, (from, to)) in pages.enumerate() {
            let (block, sequence, index, tag) = header.origin(index + number)?;
            let (nonce, context) = context(block, sequence, index, first + number as u64);
            self.0.open_separate_gather(nonce, context, from, &tag, to).ok()?;
        }
        Some(())
    }
}

/// The nonce of a page, and what its tag authenticates in addition.
fn context(block: BlockRef, sequence: u64, index: usize, page: u64) -> (Nonce, Aad<[u8; 32]>) {
    let mut nonce = [0; NONCE_LEN];
    nonce[..8].copy_from_slice(&sequence.to_le_bytes());
    nonce[8..].copy_from_slice(&(index as u32).to_le_bytes());
    let mut context = [0; 32];
    context[..24].copy_from_slice(&block.encode());
    context[24..].copy_from_slice(&page.to_le_bytes());
    (Nonce::assume_unique_for_key(nonce), Aad::from(context))
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockIndex, BlockKind, Epoch, INodeIndex, VolumeId};

    use super::*;
    use crate::record::RecordExtent;

    const COST: KeyCost = KeyCost { memory_kib: 8, passes: 1 };

    /// Two pages with the numbers 8 and 9, encrypted as one record.
    fn record() -> (VolumeKey, Header, Bytes) {
        let key = VolumeKey::new(&new_key(b"secret", COST).unwrap(), b"secret").unwrap();
        let block = BlockRef {
            volume: VolumeId::new(3).unwrap(),
            kind: BlockKind::Data,
            inode: INodeIndex(4),
            index: BlockIndex(5),
        };
        let place = Place { block, epoch: Epoch(6), sequence: 7, offset: 0, previous: None };
        let extents = vec![RecordExtent { page: 8, count: 2, kind: ExtentKind::Data }];
        let data = vec![Bytes::from(vec![1; 2 * PAGE as usize])];
        let mut batch = Batch { extents: extents.clone(), data, pages: 2, ..Batch::default() };
        let tags = key.encrypt(&place, &mut batch);
        let header = crate::record::encode_header(&place, &extents, &[0, 0], &tags);
        let header = crate::record::decode_header(&header, block, 0).unwrap();
        (key, header, batch.data.remove(0))
    }

    #[test]
    fn a_page_can_only_be_read_where_it_was_written() {
        let (key, header, pages) = record();
        assert_ne!(pages[..16], pages[PAGE as usize..][..16], "equal pages look different");
        let page = PAGE as usize;
        assert_eq!(key.decrypt(&header, 0, 8, &pages).unwrap(), vec![1; 2 * page]);
        assert_eq!(key.decrypt(&header, 1, 9, &pages[page..]).unwrap(), vec![1; page]);
        assert_eq!(key.decrypt(&header, 0, 9, &pages), None, "another page of the volume");
        assert_eq!(key.decrypt(&header, 1, 8, &pages[..page]), None, "another page of the record");
        assert_eq!(key.decrypt(&header, 2, 10, &pages[..page]), None, "a page without a tag");
        let elsewhere = |change: &dyn Fn(&mut Place)| {
            let mut header = header.clone();
            change(&mut header.place);
            key.decrypt(&header, 0, 8, &pages)
        };
        assert_eq!(elsewhere(&|place| place.sequence += 1), None);
        assert_eq!(elsewhere(&|place| place.block.index.0 += 1), None);
        assert_eq!(elsewhere(&|place| place.block.volume = VolumeId::new(9).unwrap()), None);
    }

    #[test]
    fn every_flipped_byte_is_refused() {
        let (key, header, pages) = record();
        for at in (0..pages.len()).step_by(97) {
            let mut damaged = pages.to_vec();
            damaged[at] ^= 1;
            assert_eq!(key.decrypt(&header, 0, 8, &damaged), None, "byte {at}");
        }
    }

    #[test]
    fn only_its_secret_opens_a_key() {
        let key = new_key(b"old", COST).unwrap();
        let changed = change_secret(&key, b"old", b"new").unwrap();
        assert_eq!(change_secret(&key, b"new", b"old"), Err(WrongKey));
        assert_eq!(VolumeKey::new(&changed, b"old").unwrap_err(), WrongKey);
        assert_eq!(unprotect(&changed, b"new"), unprotect(&key, b"old"));
    }

    #[test]
    fn stored_keys_stay_readable() {
        let encrypted = [
            0x1d, 0xdb, 0xf9, 0x71, 0x9c, 0x32, 0x06, 0xb7, 0x9f, 0x46, 0x3c, 0xff, 0x0f, 0x16,
            0xdd, 0x42, 0xc5, 0xd6, 0xda, 0x46, 0x34, 0x3b, 0x18, 0x14, 0xb9, 0x12, 0x7c, 0xff,
            0x97, 0xae, 0x8b, 0x38, 0xb2, 0x5c, 0x00, 0xca, 0x62, 0x2f, 0x5d, 0x71, 0x74, 0xad,
            0x31, 0xa6, 0x32, 0x21, 0xd2, 0x22,
        ];
        let key = ProtectedKey { salt: [1; 16], memory_kib: 8, passes: 1, encrypted };
        assert_eq!(unprotect(&key, b"secret"), Ok([2; KEY_BYTES]));
    }
}
