//! The bytes of records, and what is refused.

use proptest::prelude::*;
use torus_blockstore::{BlockKind, INodeIndex, VolumeId};

use super::*;
use crate::position::Position;

fn block() -> BlockRef {
    BlockRef {
        volume: VolumeId::new(3).unwrap(),
        kind: BlockKind::Data,
        inode: INodeIndex(4),
        index: BlockIndex(5),
    }
}

fn example() -> (Place, Vec<RecordExtent>, Vec<u32>) {
    let place = Place {
        block: block(),
        epoch: Epoch(6),
        sequence: 7,
        offset: 0,
        previous: Some((BlockIndex(4), 0x8000)),
    };
    let extents = vec![
        RecordExtent { page: 8, count: 1, kind: ExtentKind::Data },
        RecordExtent { page: 9, count: 10, kind: ExtentKind::Zero },
    ];
    (place, extents, vec![0x0b0c_0d0e])
}

#[test]
fn golden_bytes() {
    let (place, extents, crcs) = example();
    let bytes = encode_header(&place, &extents, &crcs, &[]);
    #[rustfmt::skip]
    let expected = [
        b'T', b'R', b'E', b'C',  1, 0,  1, 0,
        3, 0, 0, 0, 0, 0, 0, 0,  4, 0, 0, 0, 0, 0, 0, 0,  5, 0, 0, 0, 0, 0, 0, 0,
        6, 0, 0, 0, 0, 0, 0, 0,  7, 0, 0, 0, 0, 0, 0, 0,
        0, 0, 0, 0,  0, 0x80, 0, 0,  4, 0, 0, 0, 0, 0, 0, 0,
        1, 0, 2, 0,  0x29, 0x84, 0xcd, 0x81,
        8, 0, 0, 0, 0, 0, 0, 0,  1, 0, 0, 0, 0, 0, 0, 0,
        9, 0, 0, 0, 0, 0, 0, 0,  10, 0, 0, 0, 1, 0, 0, 0,
        0x0e, 0x0d, 0x0c, 0x0b,
    ];
    assert_eq!(bytes.len(), 512);
    assert_eq!(bytes[..expected.len()], expected);
    let header = decode_header(&bytes, block(), 0).unwrap();
    assert_eq!((header.place, header.length, header.extents), (place, 512, extents));
    assert_eq!((header.page_crcs, header.tags, header.frame), (crcs, vec![], None));
}

#[test]
fn a_clock_record_has_its_time_in_the_padding() {
    let clock = ClockRecord { stamp: Stamp { second: 1, size: 2 }, written: 3, trimmed: 4 };
    let bytes = encode_clock(&example().0, &clock);
    #[rustfmt::skip]
    let expected = [
        b'T', b'C', b'L', b'K',  1, 0, 0, 0, 0, 0, 0, 0,  2, 0, 0, 0, 0, 0, 0, 0,
        3, 0, 0, 0, 0, 0, 0, 0,  4, 0, 0, 0, 0, 0, 0, 0,
    ];
    assert_eq!((bytes.len(), &bytes[4..6], &bytes[72..108]), (512, &[1, 0][..], &expected[..]));
    assert_eq!(decode_header(&bytes, block(), 0).unwrap().clock.as_deref(), Some(&clock));
    let mut flipped = bytes.to_vec();
    flipped[76] ^= 1;
    assert!(decode_header(&flipped, block(), 0).is_err());
}

/// A page of sevens, in a frame with one block of a repeated byte (RFC 8878, 3.1.1).
fn compressed() -> Bytes {
    let ((place, extents, _), crc) = (example(), crc32fast::hash(&[7; PAGE as usize]));
    let bytes = Bytes::from_static(&[0x28, 0xb5, 0x2f, 0xfd, 0x60, 0, 0x0f, 0x03, 0x80, 0, 7]);
    encode_compressed(&place, &extents[..1], &[crc], &Frame { bytes, pages: 1 }, 512 << 10)
}

#[test]
fn a_compressed_record_has_its_pages_in_the_header() {
    let bytes = compressed();
    assert_eq!((bytes.len(), &bytes[4..8]), (512, &[4, 0, 1, 0][..]));
    assert_eq!(bytes[92..100], [1, 0, 11, 0, 0x28, 0xb5, 0x2f, 0xfd]);
    let header = decode_header(&bytes, block(), 0).unwrap();
    assert_eq!((header.record_length(), header.first()), (512, Position::compressed(0, 512, 1)));
    let wrong = Header { page_crcs: vec![0], ..header.clone() };
    assert_eq!(header.decompressed().unwrap()[..], [7; PAGE as usize]);
    assert_eq!(wrong.decompressed(), None);
}

#[test]
fn encrypted_pages_have_tags() {
    let (place, extents, crcs) = example();
    let bytes = encode_header(&place, &extents, &crcs, &[[9; 16]]);
    assert_eq!((bytes[4], &bytes[108..124], bytes[124]), (2, &[9; 16][..], 0));
    assert_eq!(decode_header(&bytes, block(), 0).unwrap().tags, [[9; 16]]);
}

#[test]
fn every_flipped_byte_is_refused() {
    let (place, extents, crcs) = example();
    let plain = [&[][..], &[[9; 16]]].map(|tags| encode_header(&place, &extents, &crcs, tags));
    for bytes in plain.into_iter().chain([compressed()]) {
        for index in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[index] ^= 1;
            assert!(decode_header(&damaged, block(), 0).is_err(), "byte {index}");
        }
    }
}

#[test]
fn a_record_of_another_block_or_offset_is_refused() {
    let (place, extents, crcs) = example();
    let bytes = encode_header(&place, &extents, &crcs, &[]);
    let elsewhere = BlockRef { index: BlockIndex(6), ..block() };
    assert_eq!(decode_header(&bytes, elsewhere, 0), Err(RecordError::Foreign));
    assert_eq!(decode_header(&bytes, block(), 512), Err(RecordError::Foreign));
}

#[test]
fn the_largest_header_has_the_stated_size() {
    assert_eq!((max_header(false), max_header(true)), (2048, 4096));
}

proptest! {
    #[test]
    fn a_forged_compressed_record_yields_no_other_pages(
        changes in proptest::collection::vec((4..108_usize, any::<u8>()), 1..4),
    ) {
        let mut bytes = compressed().to_vec();
        changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
        bytes[CRC..FIXED].fill(0);
        let crc = crc32fast::hash(&bytes);
        bytes[CRC..FIXED].copy_from_slice(&crc.to_le_bytes());
        if let Ok(header) = decode_header(&bytes, block(), 0) {
            prop_assert!(header.decompressed().is_none_or(|it| it[..] == [7; PAGE as usize]));
        }
    }

    #[test]
    fn garbage_is_refused(bytes in proptest::collection::vec(any::<u8>(), 0..2048)) {
        prop_assert!(decode_header(&bytes, block(), 0).is_err());
    }
}
