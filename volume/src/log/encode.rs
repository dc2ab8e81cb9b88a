//! Makes a record of a batch. The nonces follow from the record's place, so the same input gives the same bytes.

use bytes::Bytes;

use crate::key::VolumeKey;
use crate::overlay::Batch;
use crate::record::{PAGE, Place, encode_header};

/// Encrypts the pages of `batch` if there is a key. Returns the header that comes before them, and their CRCs.
pub(super) fn encode(
    place: &Place,
    batch: &mut Batch,
    cipher: Option<&VolumeKey>,
) -> (Bytes, Vec<u32>) {
    let tags = cipher.map(|cipher| cipher.encrypt(place, batch)).unwrap_or_default();
    let page_crcs: Vec<u32> = batch
        .data
        .iter()
        .flat_map(|data| data.chunks_exact(PAGE as usize))
        .map(crc32fast::hash)
        .collect();
    (encode_header(place, &batch.extents, &page_crcs, &tags), page_crcs)
}
