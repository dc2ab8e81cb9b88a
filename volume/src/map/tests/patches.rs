//! Maps with patches: their content, their counts, and what their checkpoints cost.

use super::*;

/// The pages of the model lie around the border between two branches.
const FIRST: u64 = BRANCH_PAGES - 1500;
const PAGES: u32 = 3000;

fn budget(data_per_leaf_byte: u64) -> Budget {
    Budget { memory: 8 << 20, credit: 0, data_per_leaf_byte }
}

fn content(map: &mut Map, streams: &Streams) -> Vec<Option<(u64, u16)>> {
    while !map.ready(FIRST, PAGES) {
        streams.load_requested(map);
    }
    let place = |run: Run, at| {
        let place = run.location?.advanced(at);
        Some((map.table.get(place.block)?.block.index.0, place.offset()))
    };
    runs(map, FIRST, PAGES)
        .into_iter()
        .flat_map(|run| (0..run.count as u16).map(move |at| place(run, at)))
        .collect()
}

proptest! {
    #[test]
    fn patches_change_neither_content_nor_counts(
        steps in prop::collection::vec((0..12, 0..u64::from(PAGES), 1..1200_u32), 10..150),
        price in prop::sample::select(vec![8, 3000, u64::MAX]),
    ) {
        let (mut map, mut streams, mut model) = (map(), Streams::default(), vec![None; PAGES as usize]);
        let (mut blocks, mut begun, mut stored) = (0, None, None);
        for (step, page, count) in steps {
            map.allow_patches(budget(price));
            let count = (if page % 8 == 0 { count } else { count % 20 + 1 }).min(PAGES - page as u32);
            match step {
                0..5 => {
                    blocks += 1;
                    let location = (step != 0).then(|| block(&mut map, blocks));
                    for (index, place) in model[page as usize..].iter_mut().take(count as usize).enumerate() {
                        *place = location.map(|it| (blocks, it.advanced(index as u16).offset()));
                    }
                    map.set(FIRST + page, count, location);
                }
                5 => (0..2).for_each(|_| map.evict_patches(0, begun.as_ref().map(|(index, _)| inode(*index)))),
                6 => _ = map.rewrite_inodes(&streams.0.keys().copied().collect(), u64::MAX >> 1),
                7 => prop_assert_eq!(&content(&mut map, &streams), &model),
                8 if begun.is_none() => if let Some((index, expected)) = stored.clone() {
                    (map, model) = (streams.load(index), expected);
                },
                _ => {
                    streams.load_requested(&mut map);
                    let (index, expected) = begun.take().unwrap_or_else(|| {
                        map.prepare(inode(2 + streams.0.len() as u64), Epoch(1), 0);
                        (2 + streams.0.len() as u64, model.clone())
                    });
                    let Some(prepared) = map.encode(if step == 9 { 1 } else { usize::MAX }) else {
                        begun = Some((index, expected));
                        continue;
                    };
                    streams.0.insert(prepared.inode, prepared.stream);
                    prop_assert_eq!(&content(&mut streams.load(index), &streams), &expected);
                    stored = Some((index, expected));
                    map.tidy_patches();
                }
            }
        }
        prop_assert_eq!(&content(&mut map, &streams), &model);
        map.merge_from(0);
        streams.load_requested(&mut map);
        prop_assert_eq!((map.has_patches(), map.mapped_pages()), (false, model.iter().flatten().count() as u64));
    }
}

#[test]
fn checkpoints_of_a_scattered_map_cost_a_fraction_of_the_data() {
    use rand::{RngExt, SeedableRng};
    const SIZE: u64 = 2 * BRANCH_PAGES;
    let (mut map, mut streams, mut written) = (map(), Streams::default(), 0);
    let (mut random, mut location) = (rand::rngs::StdRng::seed_from_u64(1), block(&mut map, 0));
    let mut write = |map: &mut Map, page| {
        written += 1;
        if written % 120 == 0 {
            location = block(map, written);
        }
        map.set(page, 1, Some(location));
    };
    (0..SIZE).for_each(|page| write(&mut map, page));
    streams.prepare(&mut map, 2);
    let mut map = streams.load(2);
    map.allow_patches(budget(8));
    assert!(!map.request_table());
    streams.load_requested(&mut map);
    let before = map.written.inodes;
    for index in 3..103 {
        for _ in 0..1000 {
            write(&mut map, random.random_range(0..SIZE));
            streams.load_requested(&mut map);
        }
        streams.prepare(&mut map, index);
        map.tidy_patches();
        streams.load_requested(&mut map);
        map.evict_unchanged(8 << 20);
    }
    // Without patches it would be twice the data.
    let percent = (map.written.inodes - before) * 100 / (100_000 * 4096);
    assert!((5..20).contains(&percent), "{percent} %");
    assert!(map.mapped_pages() - SIZE < SIZE / 40);
}
