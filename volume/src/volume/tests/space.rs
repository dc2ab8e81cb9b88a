//! Tests garbage collection, trims and a full cluster.

use torus_blockstore::{BlockIndex, BlockPool, Epoch, INodeIndex, INodeRef, Seal};
use torus_metadata_core::{Head, LogPosition, Outcome};

use super::*;
use crate::extent::Location;
use crate::map::Map;
use crate::{Compactor, Surveys};

/// The pages of a leaf of the map.
const LEAF: u64 = crate::extent::LEAF_PAGES;

impl World {
    /// Creates a volume whose only checkpoint has the map that `fill` makes. Its data does not exist.
    /// Returns the size of the checkpoint.
    fn create_with_map(&mut self, name: &str, pages: u64, fill: impl FnOnce(&mut Map)) -> usize {
        self.execute(Command::CreateVolume {
            name: name.into(),
            size: pages * 4096,
            spec: None,
            key: None,
        });
        self.client();
        let (volume, log, epoch) = (self.metadata(name).id, INodeIndex(1), Epoch(1));
        let mut map = Map::new(volume, BlockSpec::default());
        fill(&mut map);
        let opened = Command::OpenSession { owner: "builder".into(), ttl_ms: 1000, origin: None };
        let Outcome::Session(session) = self.try_execute(opened).unwrap().outcome else { panic!() };
        self.execute(Command::LockVolume { volume, session, writer: None, former: None });
        self.execute(Command::ReserveINodes { volume, epoch, count: 2 });
        let inode = INodeRef { volume, inode: INodeIndex(2) };
        map.prepare(inode, epoch, 0);
        let stream = Bytes::from(map.encode(usize::MAX).unwrap().stream);
        let mut blocks = 0;
        for data in stream.chunks(BLOCK_SIZE as usize) {
            let block = crate::checkpoint::inode_block(inode, BlockIndex(blocks));
            let put = self.pool.put(vec![peer(1)], block, epoch, Bytes::copy_from_slice(data));
            self.run(put).unwrap();
            blocks += 1;
        }
        let position = LogPosition { inode: log, block: BlockIndex(pages), offset: 0 };
        let head = Head {
            volume,
            inode: inode.inode,
            blocks,
            epoch,
            position,
            used_bytes: 0,
            adopted: None,
            clock: None,
        };
        self.execute(Command::CommitHead { volume, head });
        self.execute(Command::CloseSession(session));
        stream.len()
    }
}

#[test]
fn opening_a_large_volume_reads_little() {
    const PAGES: u64 = 16 << 18;
    let mut world = World::new(1, 1);
    // The map of 16 GiB that were written sequentially in blocks of 127 pages.
    let stored = world.create_with_map("large", PAGES, |map| {
        for (index, page) in (0..PAGES).step_by(127).enumerate() {
            let block = map.table.add(INodeIndex(1), BlockIndex(index as u64));
            let pages = (PAGES - page).min(127) as u32;
            map.set(page, pages, Some(Location::at(block, 2, 0)));
            map.table.sealed(block, Seal { length: pages * 4096, crc: 0 });
        }
    });
    world.run(async {
        world.pool.take_read();
        let volume = open(world.services(), "large", World::options()).await.unwrap();
        let read = world.pool.take_read();
        assert!(read < 32 << 10, "{read} bytes, of {stored} in the checkpoint");
        let mapped = volume.mapped(PAGES * 2048, 8192).await.unwrap();
        assert_eq!(mapped, [(8192, true)]);
        let read = world.pool.take_read();
        assert!(read < 256 << 10, "{read} bytes for a page of the map");
    });
}

#[test]
fn random_overwrites_of_a_large_volume_take_limited_memory() {
    const LEAVES: u64 = 256;
    const LIMIT: usize = 512 << 10;
    let mut world = World::new(1, 1);
    // Every page is on its own, so that each leaf takes 8 KiB: four times the limit.
    world.create_with_map("large", LEAVES * LEAF, |map| {
        for leaf in 0..LEAVES {
            let block = map.table.add(INodeIndex(1), BlockIndex(leaf));
            for page in 0..LEAF {
                let offset = 2 + 8 * (page % 2) as u16 * 3;
                map.set(leaf * LEAF + page, 1, Some(Location::at(block, offset, 0)));
            }
            map.table.sealed(block, Seal { length: BLOCK_SIZE, crc: 0 });
        }
    });
    world.run(async {
        let options = Options { map_bytes: LIMIT, buffer_bytes: 64 << 10, ..World::options() };
        let volume = open(world.services(), "large", options).await.unwrap();
        // Storing a checkpoint takes long.
        world.pool.set_put_delay(Duration::from_secs(1));
        let mut rng = StdRng::seed_from_u64(1);
        let mut most = 0;
        for _ in 0..3000 {
            let page = rng.random_range(0..LEAVES * LEAF);
            volume.write(page * 4096, pattern(1, 8), false).await.unwrap();
            most = most.max(volume.info().await.unwrap().map_memory);
        }
        assert!(most < LIMIT as u64 * 3 / 2, "{most} bytes");
        volume.close().await.unwrap();
    });
}

#[test]
fn garbage_collection_leaves_most_of_a_slow_link_free() {
    const PAGES: u64 = 4000;
    let mut world = World::new(1, 1);
    world.create_with_map("large", PAGES, |_| {});
    world.pool.read_delay = Some(Duration::from_millis(100));
    world.run(async {
        let options = Options { map_bytes: 1 << 20, ..World::options() };
        let volume = open(world.services(), "large", options).await.unwrap();
        for page in (0..PAGES).chain((0..PAGES).filter(|page| page % 5 < 3)) {
            volume.write(page * 4096, pattern(1, 8), false).await.unwrap();
        }
        let mut blocks = Vec::new();
        for _ in 0..60 {
            world.pool.take_read();
            tokio::time::sleep(Duration::from_secs(1)).await;
            blocks.push(world.pool.take_read() / u64::from(BLOCK_SIZE));
        }
        // Without rests, it would be 40 a second.
        assert!(blocks.iter().all(|it| *it <= 8) && blocks.iter().sum::<u64>() > 40, "{blocks:?}");
    });
}

#[test]
fn a_sweep_that_waits_for_a_peer_holds_up_no_deletions() {
    let mut world = World::new(3, 3);
    world.open_until_clean("v");
    world.pool.never_lists = true;
    let volume = world.open();
    world.run(async {
        for round in 0..3000 {
            world.pool.set_down(3, round == 1);
            volume.write(0, pattern(1, 8), true).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    let blocks = world.pool.blocks().len();
    assert!(blocks < 50, "{blocks} blocks");
}

#[test]
fn overwritten_space_is_reclaimed() {
    let mut world = World::new(3, 2);
    let volume = world.open();
    let mut rng = StdRng::seed_from_u64(1);
    let mut history = History::default();
    world.run(async {
        for _ in 0..4000 {
            let first = rng.random_range(0..SECTORS / 8) * 8;
            let value = history.operations.len() as u64 + 1;
            volume.write(first * SECTOR, pattern(value, 8), false).await.unwrap();
            history.push(first, first + 8, value);
        }
        volume.flush().await.unwrap();
        assert_eq!(read_all(&volume).await, history.after(4000));
        let info = volume.info().await.unwrap();
        // At most a quarter of the stored bytes is garbage, plus what was written since the last
        // collection.
        assert!(info.stored < 4 * SECTORS * SECTOR, "{info:?}");
        volume.close().await.unwrap();
    });
    world.open_until_clean("v");
    world.assert_nothing_leaks("v");
    let usage = world.run(crate::volume_usage(&world.services(), &world.metadata("v"))).unwrap();
    assert_eq!(usage.mapped, SECTORS * SECTOR);
    assert_eq!(usage.written, 4000 * 4096);
    let volume = world.open();
    assert_eq!(world.run(read_all(&volume)), history.after(4000));
}

#[test]
fn trimmed_space_is_reclaimed_automatically() {
    let mut world = World::new(3, 2);
    let volume = world.open();
    world.run(async {
        volume.write(0, pattern(1, SECTORS), false).await.unwrap();
        volume.checkpoint().await.unwrap();
        let before = world.pool.blocks().len();
        volume.trim(0, SECTORS * SECTOR, false).await.unwrap();
        volume.flush().await.unwrap();
        tokio::time::sleep(Duration::from_secs(60)).await;
        let after = world.pool.blocks().len();
        assert!(before > 4 && after <= 2, "{before} blocks, then {after}");
    });
}

#[test]
fn a_full_cluster_refuses_writes_but_accepts_trims() {
    let mut world = World::new(2, 2);
    let volume = world.open();
    world.run(async {
        volume.write(0, pattern(1, 64), false).await.unwrap();
        world.pool.set_full(true);
        tokio::time::sleep(Duration::from_millis(50)).await;
        let refused = volume.write(0, pattern(2, 8), false).await;
        assert!(matches!(refused, Err(Error::NoSpace)), "{refused:?}");
        let refused = volume.write(100, pattern(2, 1), true).await;
        assert!(matches!(refused, Err(Error::NoSpace)), "{refused:?}");
        volume.flush().await.unwrap();
        volume.trim(0, 8 * SECTOR, true).await.unwrap();
        assert_eq!(read_all(&volume).await[..9], [0, 0, 0, 0, 0, 0, 0, 0, 1]);
        world.pool.set_full(false);
        tokio::time::sleep(Duration::from_millis(50)).await;
        volume.write(0, pattern(3, 8), true).await.unwrap();
        volume.close().await.unwrap();
    });
}

/// Blocks die while a peer is down for `away`; the volume is closed `back` after the peer's return.
fn close_after_peer_outage(away: Duration, back: Duration) -> World {
    let mut world = World::new(3, 2);
    let volume = world.open();
    world.run(async {
        volume.write(0, pattern(1, SECTORS), false).await.unwrap();
        volume.checkpoint().await.unwrap();
        world.pool.set_down(1, true);
        volume.write(0, pattern(2, SECTORS), false).await.unwrap();
        volume.checkpoint().await.unwrap();
        tokio::time::sleep(away).await;
        world.pool.set_down(1, false);
        tokio::time::sleep(back).await;
        volume.close().await.unwrap();
    });
    world
}

#[test]
fn a_peer_that_was_away_is_cleaned_up_when_it_returns() {
    let world = close_after_peer_outage(Duration::from_secs(60), Duration::from_secs(120));
    world.assert_nothing_leaks("v");
}

#[test]
fn a_peer_that_was_away_is_cleaned_up_before_the_volume_is_closed() {
    let world = close_after_peer_outage(Duration::from_secs(1), Duration::ZERO);
    world.assert_nothing_leaks("v");
    assert!(world.metadata("v").is_clean);
}

#[test]
fn a_volume_grows_and_shrinks() {
    let mut world = World::new(2, 2);
    let volume = world.open();
    let size = SECTORS * SECTOR;
    world.run(async {
        volume.resize(2 * size, false).await.unwrap();
        assert_eq!(volume.size(), 2 * size);
        volume.write(size, pattern(5, 8), true).await.unwrap();
        let refused = volume.resize(size, false).await;
        assert!(
            matches!(refused, Err(Error::HoldsData { offset }) if offset == size),
            "{refused:?}"
        );
        assert_eq!(volume.size(), 2 * size);
        volume.resize(size, true).await.unwrap();
        let refused = volume.write(size, pattern(5, 8), true).await;
        assert!(matches!(refused, Err(Error::OutOfRange { .. })));
        volume.resize(2 * size, false).await.unwrap();
        let found = volume.read(size, 4096).await.unwrap().concat();
        assert!(found.iter().all(|byte| *byte == 0), "discarded data must not reappear");
        volume.resize(size / 2, false).await.unwrap();
        volume.close().await.unwrap();
    });
    assert_eq!(world.metadata("v").size, size / 2);
}

#[test]
fn another_client_can_grow_a_volume_in_use() {
    let mut world = World::new(2, 2);
    let volume = world.open();
    let (id, size) = (world.metadata("v").id, 2 * SECTORS * SECTOR);
    world.execute(Command::ResizeVolume { volume: id, epoch: None, size, request: None });
    world.run(async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(volume.size(), size);
        volume.write(size - 4096, pattern(5, 8), true).await.unwrap();
    });
}

/// Writes a page, each time another one.
async fn write_page(volume: &Volume, number: u64) {
    let offset = number % (SECTORS / 8) * 8 * SECTOR;
    volume.write(offset, pattern(number + 1, 8), false).await.unwrap();
}

#[test]
fn snapshots_of_an_unchanged_volume_take_no_space() {
    let mut world = World::new(3, 2);
    let volume = world.open();
    let expected = world.run(async {
        write_page(&volume, 5).await;
        volume.snapshot("first", 0).await.unwrap();
        let blocks = world.pool.blocks();
        for number in 0..100 {
            volume.snapshot(&format!("s{number}"), 0).await.unwrap();
        }
        // What the former checkpoint needed is deleted meanwhile.
        assert!(world.pool.blocks().is_subset(&blocks));
        // The snapshots keep what the volume loses now.
        let expected = read_all(&volume).await;
        write_page(&volume, 5).await;
        volume.close().await.unwrap();
        expected
    });
    world.open_until_clean("v");
    let volume = world.open();
    assert_eq!(world.run(world.read_snapshot("v", "s99")), expected);
    let before = world.pool.blocks();
    world.run(async {
        volume.snapshot("again", 0).await.unwrap();
        volume.close().await.unwrap();
    });
    assert_eq!(world.pool.blocks(), before);
}

#[test]
fn a_full_cluster_refuses_snapshots_of_changes_and_new_volumes() {
    let mut world = World::new(2, 2);
    let create =
        |name: &str| Command::CreateVolume { name: name.into(), size: 4096, spec: None, key: None };
    world.execute(create("new"));
    let volume = world.open();
    world.run(async {
        write_page(&volume, 1).await;
        volume.checkpoint().await.unwrap();
        world.pool.set_full(true);
        tokio::time::sleep(Duration::from_millis(50)).await;
        volume.snapshot("unchanged", 0).await.unwrap();
        volume.trim(0, SECTORS * SECTOR, false).await.unwrap();
        let refused = volume.snapshot("changed", 0).await;
        assert!(matches!(refused, Err(Error::NoSpace)), "{refused:?}");
        let refused = open(world.services(), "new", World::options()).await;
        assert!(matches!(refused, Err(OpenError::NoSpace { .. })), "{refused:?}");
        world.pool.set_full(false);
        tokio::time::sleep(Duration::from_millis(50)).await;
        volume.snapshot("changed", 0).await.unwrap();
        volume.close().await.unwrap();
    });
}

#[test]
fn small_changes_between_snapshots_take_space_in_proportion() {
    const KEPT: u64 = 3;
    let mut world = World::new(3, 2);
    let volume = world.open();
    let (mut most, mut surveys) = (0, Surveys::default());
    world.run(async {
        for number in 0..300 {
            write_page(&volume, number).await;
            volume.snapshot(&format!("s{number}"), 0).await.unwrap();
            if let Some(old) = number.checked_sub(KEPT) {
                world.delete_snapshot("v", &format!("s{old}")).unwrap();
            }
            let (services, now) = (world.services(), world.metadata("v"));
            let begun = Compactor::begin(&services, &now, &World::options(), &mut surveys).await;
            if let Some(mut compactor) = begun.unwrap() {
                while compactor.step().await.unwrap().is_none() {}
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            most = most.max(world.pool.blocks().len());
        }
    });
    // The data takes 4 blocks. Up to 8 short blocks and as many INodes are kept, and for each snapshot
    // those that were merged since.
    assert!(most < 60, "{most} blocks");
    world.run(async { volume.close().await.unwrap() });
    world.open_until_clean("v");
    world.assert_nothing_leaks("v");
}

#[test]
fn a_volume_that_is_opened_for_each_write_takes_space_in_proportion() {
    let mut world = World::new(3, 2);
    let mut most = 0;
    for number in 0..200 {
        let volume = world.open();
        world.run(async {
            write_page(&volume, number).await;
            volume.close().await.unwrap();
        });
        most = most.max(world.pool.blocks().len());
    }
    assert!(most < 60, "{most} blocks");
    let volume = world.open();
    let found = world.run(read_all(&volume));
    let expected = (0..SECTORS / 8).map(|page| (page..200).step_by(64).last().unwrap() + 1);
    assert_eq!(found.into_iter().step_by(8).collect::<Vec<_>>(), expected.collect::<Vec<_>>());
}

/// An older version could use up the last block of a cluster.
#[test]
fn without_any_free_block_snapshots_can_be_deleted_and_the_volume_opened() {
    let mut world = World::new(2, 2);
    let volume = world.open();
    world.run(async {
        for number in 0..20 {
            write_page(&volume, number).await;
            volume.snapshot(&format!("s{number}"), 0).await.unwrap();
        }
        // What follows is in the log only, so that opening needs a recovery.
        volume.write(0, pattern(7, 64), true).await.unwrap();
    });
    let used = world.pool.blocks().len() as u64;
    world.pool.set_capacity(used);
    assert_eq!(world.pool.free_blocks(), 0);
    let services = world.services();
    let stuck = world.client().block_on(async {
        let opening = open(services, "v", World::options());
        tokio::time::timeout(Duration::from_secs(60), opening).await.is_err()
    });
    assert!(stuck, "there is no space for the recovery");
    for number in 0..20 {
        world.delete_snapshot("v", &format!("s{number}")).unwrap();
    }
    let volume = world.open();
    world.run(async {
        assert_eq!(read_all(&volume).await[..64], [7; 64]);
        assert!(volume.reclaim().await.unwrap());
        assert!(world.pool.free_blocks() > used / 2);
        volume.close().await.unwrap();
    });
    world.assert_nothing_leaks("v");
}

#[test]
fn the_hourly_sweep_reads_the_tables_of_old_snapshots_once() {
    let mut world = World::new(1, 1);
    let volume = world.open();
    let [first, second] = world.run(async {
        for number in 0..40 {
            volume.write(0, pattern(number + 1, 8), false).await.unwrap();
            volume.snapshot(&format!("s{number}"), 1).await.unwrap();
        }
        let read_in = async |seconds| {
            world.pool.take_read();
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            world.pool.take_read()
        };
        let hours = [read_in(3700).await, read_in(3700).await];
        // The writer also looks for its last checkpoint all the time.
        let otherwise = 37 * read_in(100).await;
        hours.map(|read| read - otherwise)
    });
    assert!(0 < second && 20 * second < first, "read {first} bytes, then {second}");
    world.run(volume.close()).unwrap();
    world.assert_nothing_leaks("v");
}
