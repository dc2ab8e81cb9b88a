//! Changes tables, and stores and loads their parts.

use torus_blockstore::BlockSet;

use super::*;

fn volume() -> VolumeId {
    VolumeId::new(7).unwrap()
}

fn table() -> BlockTable {
    BlockTable::new(volume(), BlockSpec::default())
}

fn add(table: &mut BlockTable, index: u64, pages: u32) -> u32 {
    let number = table.add(INodeIndex(2), BlockIndex(index));
    table.add_live(number, pages, 0);
    table.sealed(number, Seal { length: 4096 * pages, crc: 5 });
    number
}

#[test]
fn a_part_round_trips() {
    let mut table = table();
    let numbers: Vec<u32> = (0..3).map(|index| add(&mut table, index, 5)).collect();
    table.remove_live(numbers[1], 5, 0);
    table.remove_live(numbers[2], 2, 0);
    assert_eq!(table.take_dead().len(), 1);
    let dirty = table.take_dirty();
    assert_eq!(dirty.keys().collect::<Vec<_>>(), [&0]);
    let bytes = table.encode_part(&dirty[&0].0);
    let mut loaded = BlockTable::stored(volume(), BlockSpec::default(), 3, table.totals());
    assert_eq!(loaded.unloaded_parts().collect::<Vec<_>>(), [0]);
    assert_eq!(loaded.load_part(0, &bytes, None), Some(()));
    assert_eq!(loaded.iter().collect::<Vec<_>>(), table.iter().collect::<Vec<_>>());
    assert_eq!(loaded.get(numbers[2]).map(|entry| entry.live), Some(3));
    assert_eq!(loaded.add(INodeIndex(9), BlockIndex(0)), numbers[1]);
    for end in 0..bytes.len() {
        assert!(blocks_of_part(&bytes[..end], None).is_none(), "cut at {end}");
    }
}

#[test]
fn a_block_without_live_pages_is_removed_at_the_next_checkpoint() {
    let mut table = table();
    let number = add(&mut table, 0, 2);
    table.remove_live(number, 1, 0);
    assert!(!table.has_dead());
    table.remove_live(number, 1, 0);
    assert!(table.has_dead());
    let dead = table.take_dead();
    assert_eq!(dead.iter().map(BlockRef::to_string).collect::<Vec<_>>(), ["br 7 : 2 : 0"]);
    assert_eq!((table.get(number), table.totals()), (None, Totals::default()));
}

#[test]
fn short_blocks_are_found_until_they_are_dead() {
    let short = |table: &BlockTable| table.short_blocks().map(|it| it.0).collect::<Vec<_>>();
    let mut table = table();
    let numbers = [1, 2, 3, 1].map(|pages| add(&mut table, 0, pages));
    assert_eq!(short(&table), [0; 0]);
    table.track_short(2 * 4096);
    assert_eq!(short(&table), [numbers[0], numbers[1], numbers[3]]);
    table.remove_live(numbers[1], 2, 0);
    assert_eq!(short(&table), [numbers[0], numbers[3]]);
    let (dead, dirty) = (table.take_dead().len(), table.take_dirty());
    assert_eq!(dead, 1);
    let mut loaded = BlockTable::stored(volume(), BlockSpec::default(), 4, table.totals());
    loaded.track_short(2 * 4096);
    loaded.load_part(0, &table.encode_part(&dirty[&0].0), None).unwrap();
    assert_eq!(short(&loaded), short(&table));
    // Its number is used again for a full block.
    assert_eq!(add(&mut table, 9, 100), numbers[1]);
    assert_eq!(short(&table), [numbers[0], numbers[3]]);
}

#[test]
fn an_open_block_is_not_dead() {
    let mut table = table();
    let number = table.add(INodeIndex(2), BlockIndex(0));
    table.add_live(number, 1, 0);
    table.remove_live(number, 1, 0);
    assert!(!table.has_dead());
    table.sealed(number, Seal { length: 8192, crc: 0 });
    assert!(table.has_dead());
}

#[test]
fn golden_bytes() {
    let mut table = table();
    let number = table.add(INodeIndex(2), BlockIndex(3));
    table.add_live(number, 6, 0);
    table.sealed(number, Seal { length: 4, crc: 5 });
    let dirty = table.take_dirty();
    let bytes = table.encode_part(&dirty[&0].0);
    assert_eq!(bytes[..8], [1, 0, 0, 0, 6, 0, 0, 0]);
    let blocks = BlockSet::decode(&bytes[8..]).unwrap();
    let block = blocks.iter().next().unwrap();
    assert_eq!(block.block.to_string(), "br 7 : 2 : 3");
    assert_eq!((block.length, block.crc), (4, Some(5)));
}

#[test]
fn a_retired_block_dies_at_once_and_keeps_its_number_until_its_count_is_zero() {
    let mut table = table();
    let numbers = [0, 1, 2].map(|index| add(&mut table, index, 5));
    let part = table.take_dirty().remove(&0).map(|(part, _)| table.encode_part(&part)).unwrap();
    table.retire(numbers[0]);
    table.remove_live(numbers[1], 5, 0);
    table.remove_live(numbers[0], 1, 0);
    assert_eq!((table.take_dead().len(), table.totals().own_pages), (2, 5));
    let (slots, only_counts) = table.take_dirty().remove(&0).unwrap();
    let tally = encode_tally(&slots);
    assert_eq!((&tally[..], only_counts), (&[4, 0x80, 0xff, 0xff, 5, 0][..], true));
    assert_eq!(blocks_of_part(&part, Some(&tally)).unwrap().count(), 1);
    let mut loaded = BlockTable::stored(volume(), BlockSpec::default(), 3, table.totals());
    loaded.load_part(0, &part, Some(&tally)).unwrap();
    assert_eq!([add(&mut loaded, 3, 1), add(&mut loaded, 4, 1)], [numbers[1], 3]);
    loaded.remove_live(numbers[0], 4, 0);
    assert_eq!((add(&mut loaded, 5, 1), loaded.totals().own_pages), (numbers[0], 8));
}

#[test]
fn saved_bytes_are_stored_with_parts_and_with_tallies() {
    let mut table = table();
    let numbers = [0, 1].map(|index| add(&mut table, index, 1));
    table.add_live(numbers[0], 3, 9000);
    let part = table.take_dirty().remove(&0).map(|(part, _)| table.encode_part(&part)).unwrap();
    assert_eq!(part[..20], [2, 0, 0, 0x80, 4, 0, 0, 0, 1, 0, 0, 0, 0x28, 0x23, 0, 0, 0, 0, 0, 0]);
    let live_bytes = |tally: Option<&[u8]>| {
        let mut loaded = BlockTable::stored(volume(), BlockSpec::default(), 2, Totals::default());
        loaded.load_part(0, &part, tally).unwrap();
        numbers.map(|number| loaded.get(number).unwrap().live_bytes())
    };
    assert_eq!(live_bytes(None), [7384, 4096]);
    for (pages, left, length) in [(1, 6288, 12), (2, 4096, 4)] {
        table.remove_live(numbers[0], pages, pages * 3000);
        let tally = encode_tally(&table.take_dirty()[&0].0);
        assert_eq!((live_bytes(Some(&tally)), tally.len()), ([left, 4096], length));
        assert_eq!(table.totals().live_bytes(), left + 4096);
    }
}
