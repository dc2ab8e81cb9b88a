//! Makes a record of a batch. The nonces follow from the record's place, so the same input gives the same bytes.

use bytes::Bytes;

use crate::key::VolumeKey;
use crate::overlay::{Batch, page_crcs};
use crate::record::{PAGE, Place, encode_header};

/// Encrypts the pages of `batch` if there is a key. Returns the header that comes before them, and their CRCs.
pub(super) fn encode(
    place: &Place,
    batch: &mut Batch,
    cipher: Option<&VolumeKey>,
) -> (Bytes, Vec<u32>) {
    let tags = cipher.map(|cipher| cipher.encrypt(place, batch)).unwrap_or_default();
    let mut crcs = std::mem::take(&mut batch.crcs);
    if cipher.is_some() {
        crcs.clear();
    }
    let mut known = crcs.len() * PAGE as usize;
    for data in &batch.data {
        crcs.extend(page_crcs(data.get(known..).unwrap_or_default()));
        known = known.saturating_sub(data.len());
    }
    (encode_header(place, &batch.extents, &crcs, &tags), crcs)
}
