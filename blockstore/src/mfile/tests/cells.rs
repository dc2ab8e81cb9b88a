//! Short blocks that share slots: their space, their format, and damage.

use super::crash::open_with;
use super::*;

const SIZE: u32 = 512 << 10;
const DATA: &str = "/data/block/data-current.blk";

/// A store in which blocks of these lengths were packed one after another. The first shared slot is slot 1.
fn packed(lengths: &[usize]) -> (SimDisk, Mfile) {
    let disk = SimDisk::new(1, 16 << 20);
    let store = open_with(&disk, SIZE);
    for (index, length) in (0..).zip(lengths) {
        store.put(block(index), &content(index, *length)).unwrap();
        store.pack(1).unwrap();
        store.sync().unwrap();
    }
    (disk, store)
}

#[test]
fn short_blocks_share_slots_and_give_them_back() {
    let mut lengths = vec![4608; 3 * 63 - 2];
    lengths.extend([0, 8192, 8193, 65536, 65537]);
    let (disk, store) = packed(&lengths);
    for store in [open_with(&disk.after_crash(0), SIZE), store] {
        assert_eq!((store.stored_blocks(), store.used_blocks(), store.short_blocks()), (192, 6, 0));
        for (index, length) in (0..).zip(&lengths) {
            assert!(read(&store, block(index), *length) == content(index, *length));
            store.delete(block(index)).unwrap();
        }
        for index in 0..store.geometry().capacity_blocks {
            store.put(block(index), &[1]).unwrap();
        }
        store.pack(usize::MAX).unwrap();
        assert_eq!(store.short_blocks(), 27, "a full store has no slot to divide");
    }
}

#[test]
fn golden_bytes() {
    let (disk, _store) = packed(&[5]);
    let bytes = |path: &str, offset, length| {
        let mut bytes = vec![0; length];
        disk.shared().open(Path::new(path)).unwrap().read_at(offset, &mut bytes).unwrap();
        bytes
    };
    let mark = b"TORUSCEL\x00\x20\x00\x00\xff\xdf\xff\xff";
    assert_eq!(bytes("/data/block/seal-current.blk", 16, 16), mark);
    assert_eq!(bytes("/data/block/map-current.blk", 24, 24), [&[0; 8][..], mark].concat());
    let seal = [5, Seal::of(&content(0, 5)).crc, 2].map(u32::to_le_bytes).concat();
    let entry = [&block(0).encode()[..], &seal].concat();
    let bind = crc32fast::hash(&[&[1, 0, 0, 0, 0, 0, 1, 13][..], &entry].concat());
    let start = u64::from(SIZE);
    assert_eq!(bytes(DATA, start + 64, 64), [&entry[..], &bind.to_le_bytes(), &[0; 24]].concat());
    assert_eq!(bytes(DATA, start + 8192, 5), content(0, 5));
}

#[test]
fn a_damaged_entry_hides_no_other_block() {
    let (disk, _store) = packed(&[100, 100]);
    let after = |damage: &dyn Fn(&SimDisk)| {
        let disk = disk.after_crash(0);
        damage(&disk);
        let store = open_with(&disk, SIZE);
        (store.stored_blocks(), store.may_hide_blocks())
    };
    let start = u64::from(SIZE);
    for (path, range, expected) in [
        ("/data/block/map-current.blk", 24..48, (2, false)),
        ("/data/block/seal-current.blk", 16..32, (2, false)),
        (DATA, start + 64..start + 104, (1, true)),
    ] {
        for at in range {
            assert_eq!(after(&|disk| disk.corrupt(Path::new(path), at)), expected, "{path}, {at}");
        }
    }
    assert_eq!(after(&|disk| disk.lose_sector(Path::new(DATA), start)), (0, true));
}

#[test]
fn a_damaged_copy_stays_where_it_is() {
    let (disk, store) = packed(&[]);
    store.put(block(1), &[1; 100]).unwrap();
    store.sync().unwrap();
    disk.corrupt(Path::new(DATA), 7);
    let store = open_with(&disk.after_crash(0), SIZE);
    store.pack(1).unwrap();
    assert_eq!((store.place_of(block(1)), store.short_blocks()), (Some(0), 0));
    assert_eq!(store.state(block(1)), Some(BlockState::Sealed(Seal::of(&[1; 100]))));
}
