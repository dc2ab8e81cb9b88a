//! Makes a record of a batch. The nonces follow from the record's place, so the same input gives the same bytes.

use bytes::Bytes;

use crate::key::VolumeKey;
use crate::overlay::{Batch, page_crcs};
use crate::position::Position;
use crate::record::{PAGE, Place, encode_compressed, encode_header};

/// The parts of a record other than the data of its batch.
pub(crate) struct Encoded {
    pub(crate) header: Bytes,
    /// The CRCs of the pages that follow the header.
    pub(crate) crcs: Vec<u32>,
    /// The position of the first page.
    pub(crate) first: Position,
}

/// Encodes a record. Leaves in `batch` the data that follows the header: encrypted if there is a key, and none if the
/// batch has a frame.
pub(crate) fn encode(
    place: &Place,
    batch: &mut Batch,
    cipher: Option<&VolumeKey>,
    block_size: u32,
) -> Encoded {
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
    let Some(frame) = &batch.frame else {
        let header = encode_header(place, &batch.extents, &crcs, &tags);
        let first = Position::plain(place.offset, place.offset + header.len() as u32);
        return Encoded { header, crcs, first };
    };
    assert!(cipher.is_none(), "a frame would reveal the pages of an encrypted volume");
    batch.data.clear();
    let header = encode_compressed(place, &batch.extents, &crcs, frame, block_size);
    let first = Position::compressed(place.offset, header.len() as u32, frame.pages);
    Encoded { header, crcs: Vec::new(), first }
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
                overlay.write(0, futures::executor::block_on(WriteData::prepared(bytes.collect(), None)));
            }
            while !overlay.is_empty() {
                let mut batch = overlay.take_batch(room, None);
                let crcs = encode(&place, &mut batch, None, 512 << 10).crcs;
                assert_eq!(crcs, page_crcs(&batch.data.concat()).collect::<Vec<_>>());
            }
        }
    }
}
