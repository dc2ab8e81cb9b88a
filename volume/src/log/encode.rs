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

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockIndex, BlockKind, BlockRef, Epoch, INodeIndex, VolumeId};

    use super::*;
    use crate::overlay::{Overlay, WriteData};

    proptest::proptest! {
        #[test]
        fn each_page_gets_its_checksum_whichever_were_known(
            lengths in proptest::collection::vec(1..60_usize, 1..8),
            room in 1..127_usize,
        ) {
            let (volume, kind) = (VolumeId::new(1).unwrap(), BlockKind::Data);
            let block = BlockRef { volume, kind, inode: INodeIndex(1), index: BlockIndex(0) };
            let place = Place { block, epoch: Epoch(1), sequence: 1, offset: 0, previous: None };
            let (mut overlay, mut fills) = (Overlay::default(), (0..=u8::MAX).cycle());
            for length in lengths {
                let bytes = fills.by_ref().take(length).flat_map(|fill| [fill; PAGE as usize]);
                overlay.write(0, WriteData::checked(bytes.collect()));
            }
            while !overlay.is_empty() {
                let mut batch = overlay.take_batch(room);
                let (_, crcs) = encode(&place, &mut batch, None);
                assert_eq!(crcs, page_crcs(&batch.data.concat()).collect::<Vec<_>>());
            }
        }
    }
}
