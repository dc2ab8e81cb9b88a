//! Pieces that share slots: their space, and damage to their table.

use super::crash::open_with;
use super::*;
use crate::{MfileOptions, Piece};

const TABLE: &str = "/data/block/piece-current.blk";
const SEAL: Seal = Seal { length: 4000, crc: 7 };

fn name(index: u64) -> BlockRef {
    Piece::all().last().unwrap().of(block(index))
}

fn with_quarters(count: u64) -> (SimDisk, Mfile) {
    let disk = SimDisk::new(1, 1 << 20);
    let store = open_with(&disk, 4096);
    (0..count).for_each(|index| store.put_piece(name(index), SEAL, &content(index, 1024)).unwrap());
    store.sync().unwrap();
    (disk, store)
}

#[test]
fn pieces_fill_all_slots_and_scattered_deletions_free_them() {
    let (disk, store) = with_quarters(4 * 27);
    assert!(matches!(store.put_piece(name(999), SEAL, &[0; 1024]), Err(Error::Full { .. })));
    (0..4 * 27)
        .filter(|index| index % 3 > 0)
        .for_each(|index| assert!(store.delete(name(index)).unwrap()));
    store.sync().unwrap();
    assert_eq!((store.used_blocks(), store.short_blocks()), (27, 24));
    store.pack(usize::MAX).unwrap();
    store.sync().unwrap();
    for store in [open_with(&disk.after_crash(0), 4096), store] {
        assert_eq!((store.used_blocks(), store.short_blocks()), (9, 0));
        for index in (0..4 * 27).step_by(3) {
            assert_eq!(read(&store, name(index), 1024), content(index, 1024));
            assert_eq!(store.state(name(index)), Some(BlockState::Sealed(SEAL)));
            assert_eq!(store.content_seal(name(index)), Some(Seal::of(&content(index, 1024))));
        }
    }
}

#[test]
fn a_piece_is_not_a_block() {
    let (_disk, store) = with_quarters(1);
    for refused in [
        store.put(name(0), &[1; 1024]),
        store.append(name(1), 0, &[1]),
        store.put_piece(block(1), SEAL, &[1; 1024]),
        store.put_piece(name(1), SEAL, &[1; 1025]),
    ] {
        assert!(matches!(refused, Err(Error::WrongForm { .. })), "{refused:?}");
    }
    assert!(matches!(store.read(name(0), 1024, &mut [0]), Err(Error::TooShort { .. })));
}

#[test]
fn damage_to_the_table_loses_only_the_pieces_whose_entries_it_hits() {
    let (disk, _store) = with_quarters(20);
    let disk = disk.after_crash(0);
    disk.corrupt(Path::new(TABLE), 70);
    assert_eq!(open_with(&disk, 4096).stored_blocks(), 19);
    disk.lose_sector(Path::new(TABLE), 512);
    assert_eq!(open_with(&disk, 4096).stored_blocks(), 11);
}

#[test]
fn a_store_without_its_table_is_refused() {
    let (disk, store) = with_quarters(1);
    disk.shared().remove(Path::new(TABLE)).unwrap();
    assert!(store.check_files().is_err());
    drop(store);
    let identity = PeerIdentity::open(disk.shared(), Path::new(DIR), PEER).unwrap();
    let opened = Mfile::open(
        Arc::new(identity),
        MfileOptions { block_size: 4096, capacity_bytes: 27 * 4096 },
    );
    assert_eq!(opened.err().unwrap().to_string(), format!("{TABLE} is damaged: it is missing"));
}
