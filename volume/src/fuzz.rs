//! Reads any bytes as a record, for the fuzz target `records`.

use bytes::Bytes;
use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex, VolumeId};

use crate::extent::StoredRun;
use crate::record::{PAGE, make_own};
use crate::recovery::whole_records;

/// Returns how many pages can be read from a block with these bytes. The first record gets the right magic, place and
/// checksum, which random input would never have.
///
/// # Panics
/// If a run of pages has another length than its record says.
pub fn read_block(input: &[u8]) -> Option<u32> {
    let volume = VolumeId::new(1)?;
    let kind = BlockKind::Data;
    let block = BlockRef { volume, kind, inode: INodeIndex(1), index: BlockIndex(0) };
    let mut bytes = input.to_vec();
    make_own(&mut bytes, block)?;
    let headers = whole_records(block, &bytes)?;
    let bytes = Bytes::from(bytes);
    let mut pages = 0;
    for header in &headers {
        for (extent, position) in header.first().of_extents(&header.extents) {
            let Some(position) = position else { continue };
            let run = StoredRun { page: extent.page, count: extent.count, block, position };
            assert_eq!(run.in_block(&headers, &bytes)?.len(), (run.count * PAGE) as usize);
            pages += run.count;
        }
    }
    Some(pages)
}

#[cfg(test)]
mod tests {
    use torus_blockstore::Epoch;

    use super::*;
    use crate::compression::tests::noisy;
    use crate::overlay::Overlay;
    use crate::record::{Frame, Place};

    #[test]
    fn a_changed_record_has_all_its_pages_or_is_refused() {
        let (volume, kind) = (VolumeId::new(2).unwrap(), BlockKind::Data);
        let block = BlockRef { volume, kind, inode: INodeIndex(7), index: BlockIndex(0) };
        let place = Place { block, epoch: Epoch(1), sequence: 1, offset: 0, previous: None };
        let (mut overlay, content) = (Overlay::default(), noisy(1, 3, 100));
        overlay.write(5, content.clone());
        let mut batch = overlay.take_batch(3, Frame::of(&[content]));
        let record = crate::log::encode(&place, &mut batch, None, 64 << 10).header;
        assert_eq!(read_block(&record), Some(3));
        for at in 0..record.len() {
            let mut changed = record.to_vec();
            changed[at] ^= 1;
            assert!(matches!(read_block(&changed), None | Some(3)), "byte {at}");
        }
    }
}
