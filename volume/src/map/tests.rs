//! Stores maps, loads them on demand, changes them while they are loading, and evicts leaves.

mod patches;

use proptest::prelude::*;
use torus_blockstore::{BlockIndex, Epoch, INodeIndex, Seal};

use super::*;
use crate::checkpoint::Dead;

fn volume() -> VolumeId {
    VolumeId::new(1).unwrap()
}

fn map() -> Map {
    Map::new(volume(), BlockSpec::default())
}

fn inode(index: u64) -> INodeRef {
    INodeRef { volume: volume(), inode: INodeIndex(index) }
}

/// Adds a sealed block and returns the location of its first page.
fn block(map: &mut Map, index: u64) -> Location {
    let block = map.table.add(INodeIndex(1), BlockIndex(index));
    map.table.sealed(block, Seal { length: 1 << 19, crc: 0 });
    Location::at(block, 8, 7)
}

fn runs(map: &Map, page: u64, count: u32) -> Vec<Run> {
    let mut runs = Vec::new();
    map.lookup(page, count, |run| runs.push(run));
    runs
}

/// The INodes of prepared checkpoints, as peers would store them.
#[derive(Default)]
struct Streams(BTreeMap<INodeRef, Vec<u8>>);

impl Streams {
    fn prepare(&mut self, map: &mut Map, index: u64) -> Dead {
        assert!(map.can_checkpoint());
        map.prepare(inode(index), Epoch(1), 0);
        let prepared = map.encode(usize::MAX).unwrap();
        self.0.insert(prepared.inode, prepared.stream);
        prepared.dead
    }

    fn object(&self, place: ObjectRef) -> Vec<u8> {
        let start = place.offset as usize;
        let bytes = &self.0[&place.inode][start..start + place.length as usize];
        assert_eq!(crc32fast::hash(bytes), place.crc);
        bytes.to_vec()
    }

    /// The map that a new writer loads from this INode.
    fn load(&self, index: u64) -> Map {
        let root = Root::of_stream(&self.0[&inode(index)], inode(index)).unwrap();
        let mut map = Map::stored(volume(), BlockSpec::default(), volume(), &root);
        self.load_requested(&mut map);
        map
    }

    /// Loads all objects that the map requests, and returns how many.
    fn load_requested(&self, map: &mut Map) -> usize {
        let mut loaded = 0;
        loop {
            let wanted = map.take_loads();
            if wanted.is_empty() {
                return loaded;
            }
            for (name, place) in wanted {
                map.finish_load(name, &self.object(place)).unwrap();
                loaded += 1;
            }
        }
    }
}

#[test]
fn a_run_can_span_two_leaves() {
    let mut map = map();
    let location = block(&mut map, 0);
    map.set(1022, 4, Some(location));
    let at = |offset| Some(Location::at(location.block, offset, 7));
    assert_eq!(
        runs(&map, 1021, 6),
        [
            Run { page: 1021, count: 1, location: None },
            Run { page: 1022, count: 2, location: at(8) },
            Run { page: 1024, count: 2, location: at(24) },
            Run { page: 1026, count: 1, location: None },
        ]
    );
    assert_eq!(map.table.get(location.block).map(|entry| entry.live), Some(4));
    map.set(0, 1024, None);
    assert_eq!(map.table.get(location.block).map(|entry| entry.live), Some(2));
    assert_eq!(map.mapped_pages(), 2);
}

#[test]
fn a_stored_map_is_loaded_on_demand() {
    let (mut map, mut streams) = (map(), Streams::default());
    let location = block(&mut map, 0);
    map.set(5, 1, Some(location));
    map.set(600_000_000, 1, Some(location.advanced(1)));
    streams.prepare(&mut map, 2);
    let mut loaded = streams.load(2);
    assert_eq!(loaded.mapped_pages(), 2);
    assert!(!loaded.ready(5, 1));
    assert_eq!(streams.load_requested(&mut loaded), 1, "the branch is loaded");
    assert!(!loaded.ready(5, 1));
    assert_eq!(streams.load_requested(&mut loaded), 1, "the leaf is loaded");
    assert!(loaded.ready(5, 1));
    assert_eq!(runs(&loaded, 5, 1), runs(&map, 5, 1));
    assert!(loaded.ready(1_000_000, 10), "the root shows that nothing is mapped there");
}

#[test]
fn unchanged_leaves_are_recognised_without_loading_them() {
    let (mut map, mut streams) = (map(), Streams::default());
    let location = block(&mut map, 0);
    map.set(5, 1, Some(location));
    map.set(2000, 1, Some(location.advanced(1)));
    streams.prepare(&mut map, 2);
    let [mut old, mut new] = [(); 2].map(|()| streams.load(2));
    new.set(2001, 1, Some(location.advanced(2)));
    let leaves = |map: &mut Map| {
        assert!(!map.branches_ready(0, 4096), "the branch is not loaded yet");
        streams.load_requested(map);
        assert!(map.branches_ready(0, 4096));
        map.stored_leaves(0, 4096)
    };
    let (old, new) = (leaves(&mut old), leaves(&mut new));
    let same: Vec<_> = old.iter().zip(&new).map(|(old, new)| old == new).collect();
    assert_eq!(same, [true, false, true, true]);
    assert_eq!((new[1], new[2]), (None, Some(LeafPlace::Nothing)));
}

#[test]
fn new_pages_count_as_live_before_their_leaf_is_loaded() {
    let (mut map, mut streams) = (map(), Streams::default());
    let first = block(&mut map, 0);
    map.set(0, 10, Some(first));
    streams.prepare(&mut map, 2);
    let mut loaded = streams.load(2);
    let second = block(&mut loaded, 1);
    loaded.set(3, 1, Some(second));
    loaded.set(3, 1, Some(second.advanced(1)));
    loaded.set(8, 100, None);
    assert!(!loaded.can_checkpoint());
    let live = |map: &Map, location: Location| map.table.get(location.block).unwrap().live;
    assert_eq!((live(&loaded, first), live(&loaded, second)), (10, 2));
    streams.load_requested(&mut loaded);
    assert!(loaded.can_checkpoint());
    assert_eq!((live(&loaded, first), live(&loaded, second)), (7, 1));
    assert_eq!(loaded.mapped_pages(), 8);
    streams.prepare(&mut loaded, 3);
    let mut again = streams.load(3);
    while !again.ready(0, 20) {
        streams.load_requested(&mut again);
    }
    assert_eq!(runs(&again, 0, 20), runs(&loaded, 0, 20));
}

#[test]
fn zeroing_everything_loads_only_mapped_leaves() {
    let (mut map, mut streams) = (map(), Streams::default());
    let location = block(&mut map, 0);
    map.set(7, 1, Some(location));
    map.set(3_000_000_000, 1, Some(location.advanced(1)));
    streams.prepare(&mut map, 2);
    let mut loaded = streams.load(2);
    loaded.set(0, u32::MAX, None);
    streams.load_requested(&mut loaded);
    assert_eq!(loaded.mapped_pages(), 0);
    let dead = streams.prepare(&mut loaded, 3);
    assert_eq!(dead.blocks.len(), 1);
    assert_eq!(dead.inodes.iter().map(|(name, _)| *name).collect::<Vec<_>>(), [inode(2)]);
    assert_eq!(streams.load(3).first_mapped(0), Ok(None));
}

#[test]
fn stored_leaves_are_evicted_above_the_memory_limit() {
    let (mut map, mut streams) = (map(), Streams::default());
    let location = block(&mut map, 0);
    for leaf in 0..100 {
        map.set(leaf * LEAF_PAGES, 1, Some(location));
    }
    assert!(!map.evict(0, None), "changed leaves are kept");
    streams.prepare(&mut map, 2);
    let before = map.memory();
    assert!(map.evict(1000, None));
    assert!(map.memory() < before);
    while !map.ready(50 * LEAF_PAGES, 1) {
        streams.load_requested(&mut map);
    }
    assert_eq!(runs(&map, 50 * LEAF_PAGES, 1)[0].location, Some(location));
}

#[test]
fn the_first_mapped_page_is_found() {
    let (mut map, mut streams) = (map(), Streams::default());
    let location = block(&mut map, 0);
    map.set(10, 1, Some(location));
    map.set(5000, 2, Some(location.advanced(1)));
    assert_eq!(map.first_mapped(0), Ok(Some(10)));
    assert_eq!(map.first_mapped(11), Ok(Some(4 * LEAF_PAGES)));
    assert_eq!(map.first_mapped(5001), Ok(Some(5001)));
    assert_eq!(map.first_mapped(5002), Ok(None));
    streams.prepare(&mut map, 2);
    let mut loaded = streams.load(2);
    assert_eq!(loaded.first_mapped(5001), Err(()));
    while loaded.first_mapped(5001).is_err() {
        streams.load_requested(&mut loaded);
    }
    assert_eq!(loaded.first_mapped(5001), Ok(Some(5001)));
}

#[test]
fn live_objects_of_old_inodes_are_rewritten() {
    let (mut map, mut streams) = (map(), Streams::default());
    let location = block(&mut map, 0);
    map.set(0, 1, Some(location));
    map.set(LEAF_PAGES, 1, Some(location.advanced(1)));
    streams.prepare(&mut map, 2);
    map.set(0, 1, Some(location.advanced(2)));
    let dead = streams.prepare(&mut map, 3);
    assert_eq!(dead.inodes, [], "it still has a live leaf");
    assert!(map.rewrite_inodes(&BTreeSet::from([inode(2)]), 1 << 20));
    let dead = streams.prepare(&mut map, 4);
    assert_eq!(dead.inodes.iter().map(|(name, _)| *name).collect::<Vec<_>>(), [inode(2)]);
}

proptest! {
    /// Pages are mapped, unmapped and evicted while checkpoints are encoded object by object. Each of them
    /// must have what the map had when it was begun.
    #[test]
    fn a_checkpoint_has_no_later_changes(steps in prop::collection::vec((0..7, 0..8000_u64, 1..200_u32), 10..150)) {
        let (mut map, mut streams) = (map(), Streams::default());
        let mut blocks = 0;
        let (mut model, mut begun) = (vec![None; 8192], None);
        for (step, page, count) in steps.into_iter().chain([(5, 0, 1), (6, 0, 1), (5, 0, 1), (6, 0, 1)]) {
            streams.load_requested(&mut map);
            match step {
                0..3 => {
                    blocks += 1;
                    let location = (step != 0).then(|| block(&mut map, blocks));
                    for (index, place) in model[page as usize..].iter_mut().take(count as usize).enumerate() {
                        *place = location.map(|it| (blocks, it.advanced(index as u16).offset()));
                    }
                    map.set(page, count.min(8192 - page as u32), location);
                }
                3 => _ = map.evict(0, begun.as_ref().map(|(index, _)| inode(*index))),
                5 if begun.is_none() && map.can_checkpoint() => {
                    let index = 2 + streams.0.len() as u64;
                    map.prepare(inode(index), Epoch(1), 0);
                    begun = Some((index, model.clone()));
                }
                4..7 => {
                    let Some((index, expected)) = begun.take() else { continue };
                    let Some(prepared) = map.encode(if step == 6 { usize::MAX } else { 1 }) else {
                        begun = Some((index, expected));
                        continue;
                    };
                    streams.0.insert(prepared.inode, prepared.stream);
                    let mut stored = streams.load(index);
                    while !stored.ready(0, 8192) {
                        streams.load_requested(&mut stored);
                    }
                    let mut found = Vec::new();
                    stored.lookup(0, 8192, |run| found.extend((0..run.count as u16).map(|at| {
                        let place = run.location?.advanced(at);
                        Some((stored.table.get(place.block)?.block.index.0, place.offset()))
                    })));
                    prop_assert_eq!(found, expected);
                }
                _ => {}
            }
        }
        prop_assert!(!streams.0.is_empty());
    }
}

#[test]
fn unchanged_branches_are_unloaded_and_come_back() {
    let (mut map, mut streams) = (map(), Streams::default());
    let (location, page) = (block(&mut map, 0), |branch| branch * BRANCH_LEAVES * LEAF_PAGES);
    let unload = |map: &mut Map, kept| {
        // The first time only clears the marks of leaves that were used.
        (0..2).for_each(|_| map.unload_branches(kept));
        map.index().loaded_branches()
    };
    (0..100).for_each(|branch| map.set(page(branch), 1, Some(location)));
    streams.prepare(&mut map, 2);
    map.set(page(0) + 1, 1, Some(location));
    assert_eq!(unload(&mut map, 10), 11, "the changed one stays too");
    map.set(page(1) + 1, 1, Some(location));
    map.set(page(2), 1, None);
    streams.load_requested(&mut map);
    assert_eq!(unload(&mut map, 0), 3);
    streams.prepare(&mut map, 3);
    assert_eq!((unload(&mut map, 0), map.leaf_memory()), (0, 0));
    for branch in 0..100 {
        while !map.ready(page(branch), 2) {
            streams.load_requested(&mut map);
        }
        let found = [0, 1].map(|at| runs(&map, page(branch) + at, 1)[0].location.is_some());
        assert_eq!(found, [branch != 2, branch < 2], "branch {branch}");
    }
}
