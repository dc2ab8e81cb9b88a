//! Tests volumes with long histories: compaction, forwardings, sweeps and scans.

use torus_metadata_core::VolumeFormat;

use super::*;
use crate::{Compactor, Surveys, changes, open_snapshot, restore, sweep_closed};

const PAGES: u64 = 3000;

/// The volume `v`, with the number that fills each of its pages.
struct Aged {
    world: World,
    pages: Vec<u64>,
    random: StdRng,
}

fn options() -> Options {
    Options {
        map_bytes: 1 << 20,
        window_blocks: 16,
        checkpoint_bytes: 4 << 20,
        cache: PageCache::default(),
        ..World::options()
    }
}

async fn read_pages(volume: &Volume) -> Vec<u64> {
    let bytes = volume.read(0, PAGES as u32 * PAGE).await.unwrap().concat();
    bytes
        .chunks(PAGE as usize)
        .map(|page| u64::from_le_bytes(*page.first_chunk().unwrap()))
        .collect()
}

impl Aged {
    fn new(mut world: World) -> (Self, Volume) {
        let volume = world.open_with(options()).unwrap();
        world.run(async {
            volume.resize(PAGES * 4096, false).await.unwrap();
            volume.write(0, pattern(1, PAGES * 8), false).await.unwrap();
        });
        (Self { world, pages: vec![1; PAGES as usize], random: StdRng::seed_from_u64(1) }, volume)
    }

    /// Overwrites random pages, and takes a snapshot unless the name is empty. Returns the content.
    fn change(&mut self, volume: &Volume, count: u64, snapshot: &str) -> Vec<u64> {
        self.world.run(async {
            for _ in 0..count {
                let (page, value) = (self.random.random_range(0..PAGES), self.random.random());
                volume.write(page * 4096, pattern(value, 8), false).await.unwrap();
                self.pages[page as usize] = value;
            }
            match snapshot {
                "" => volume.checkpoint().await.unwrap(),
                name => _ = volume.snapshot(name, 0).await.unwrap(),
            }
        });
        self.pages.clone()
    }

    fn begin(&self) -> Option<Compactor> {
        let (services, volume) = (self.world.services(), self.world.metadata("v"));
        self.world
            .run(Compactor::begin(&services, &volume, &options(), &mut Surveys::default()))
            .unwrap()
    }

    /// Does what a peer would, and gives a writer time to follow. Returns the number of compactions.
    fn tidy(&self) -> usize {
        let mut count = 0;
        while let Some(mut compactor) = self.begin() {
            while self.world.run(compactor.step()).unwrap().is_none() {}
            count += 1;
        }
        let volume = self.world.metadata("v");
        self.world.run(async {
            match volume.lock {
                None => assert!(
                    sweep_closed(&self.world.services(), &volume, &options()).await.unwrap()
                ),
                Some(_) => tokio::time::sleep(Duration::from_secs(30)).await,
            }
        });
        count
    }

    fn open_snapshot(&self, name: &str) -> Volume {
        self.world.run(open_snapshot(self.world.services(), "v", name, options())).unwrap()
    }

    #[track_caller]
    fn assert_has(&self, volume: Volume, expected: &[u64]) {
        assert!(self.world.run(read_pages(&volume)) == expected);
        self.world.run(volume.close()).unwrap();
    }

    fn stored_pages(&self) -> u64 {
        self.world.pool.blocks().len() as u64 * 16
    }

    /// A volume whose snapshot `b` needs few pages of most of its blocks. Returns the content of that.
    fn with_garbage(world: World) -> (Self, Volume, Vec<u64>) {
        let (mut aged, volume) = Self::new(world);
        aged.change(&volume, 0, "a");
        let content = aged.change(&volume, PAGES, "b");
        aged.world.delete_snapshot("v", "a").unwrap();
        (aged, volume, content)
    }
}

#[test]
fn after_forty_days_snapshots_keep_only_their_pages_and_moves_are_no_change() {
    let (mut aged, volume) = Aged::new(World::new(3, 2));
    let (mut days, mut compactions) = (vec![aged.change(&volume, 0, "0")], 0);
    for day in 1..=40 {
        days.push(aged.change(&volume, PAGES / 10, &day.to_string()));
        if day >= 7 {
            aged.world.delete_snapshot("v", &(day - 7).to_string()).unwrap();
        }
        compactions += aged.tidy();
        let [base, now] = [day - 1, day].map(|day| aged.open_snapshot(&day.to_string()));
        let runs = aged.world.run(changes(&base, &now, 0, PAGES as u32 * PAGE)).unwrap();
        let changed: u64 =
            runs.iter().filter(|(_, change)| change.is_some()).map(|(bytes, _)| bytes / 4096).sum();
        assert_eq!(
            changed as usize,
            days[day - 1].iter().zip(&days[day]).filter(|(a, b)| a != b).count(),
            "day {day}"
        );
        aged.assert_has(base, &days[day - 1]);
        aged.assert_has(now, &days[day]);
    }
    (34..=40).for_each(|day| aged.assert_has(aged.open_snapshot(&day.to_string()), &days[day]));
    let distinct: BTreeSet<_> = days[34..].iter().flat_map(|day| day.iter().enumerate()).collect();
    let (percent, left) = (
        aged.stored_pages() * 100 / distinct.len() as u64,
        aged.world.metadata("v").compaction.forwardings.len(),
    );
    assert!(
        percent < 145 && compactions > 5 && left < 7,
        "{percent} %, {compactions} compactions, {left} forwardings"
    );
    aged.assert_has(volume, &days[40]);
    aged.world.open_until_clean("v");
    aged.world.assert_nothing_leaks("v");
}

#[test]
fn readers_and_clones_of_an_encrypted_snapshot_follow_its_pages() {
    let (aged, volume, content) = Aged::with_garbage(World::encrypted(3, 2));
    aged.world.clone_volume("v", "b", "c");
    let (reader, clone) = (
        aged.open_snapshot("b"),
        aged.world.run(open(aged.world.services(), "c", options())).unwrap(),
    );
    let before = aged.stored_pages();
    assert_eq!((aged.tidy(), aged.world.metadata("c").format), (1, VolumeFormat::New));
    assert!(aged.stored_pages() < before * 3 / 4);
    aged.assert_has(reader, &content);
    assert!(aged.world.run(read_pages(&clone)) == content);
    aged.world.run(clone.flatten()).unwrap();
    aged.world.delete_snapshot("v", "b").unwrap();
    aged.world.run(volume.trim(0, PAGES * 4096, true)).unwrap();
    aged.tidy();
    aged.assert_has(clone, &content);
    aged.world.run(volume.close()).unwrap();
    aged.tidy();
    aged.world.assert_nothing_leaks("v");
    assert_eq!(aged.world.metadata("v").compaction.forwardings, []);
}

#[test]
fn a_compaction_goes_on_with_the_next_snapshot_when_its_own_is_deleted() {
    let (mut aged, volume, _) = Aged::with_garbage(World::new(3, 2));
    let content = aged.change(&volume, 300, "c");
    let mut compactor = aged.begin().unwrap();
    assert_eq!(aged.world.run(compactor.step()).unwrap(), None);
    aged.world.delete_snapshot("v", "b").unwrap();
    aged.world.run(async {
        tokio::time::sleep(Duration::from_secs(10)).await;
        while compactor.step().await.unwrap().is_none() {}
    });
    aged.tidy();
    aged.assert_has(aged.open_snapshot("c"), &content);
    aged.assert_has(volume, &content);
}

#[test]
fn a_restored_volume_keeps_pages_that_the_snapshots_before_it_lack() {
    let (mut aged, volume, content) = Aged::with_garbage(World::new(3, 2));
    let later = aged.change(&volume, PAGES, "c");
    assert!(aged.tidy() > 0);
    aged.world.run(volume.close()).unwrap();
    aged.world.run(restore(aged.world.services(), "v", "b", options())).unwrap();
    aged.world.delete_snapshot("v", "b").unwrap();
    aged.tidy();
    aged.assert_has(aged.open_snapshot("c"), &later);
    aged.world.delete_snapshot("v", "c").unwrap();
    aged.tidy();
    let volume = aged.world.open_with(options()).unwrap();
    aged.assert_has(volume, &content);
}

#[test]
fn a_volume_that_went_back_to_its_newest_snapshot_is_still_compacted() {
    let (mut aged, volume, content) = Aged::with_garbage(World::new(3, 2));
    aged.change(&volume, 300, "");
    aged.world.run(volume.close()).unwrap();
    aged.world.run(restore(aged.world.services(), "v", "b", options())).unwrap();
    assert_eq!(aged.tidy(), 1);
    let volume = aged.world.open_with(options()).unwrap();
    aged.assert_has(volume, &content);
}

#[test]
fn a_closed_volume_is_compacted_and_its_lists_add_up() {
    let (aged, volume, content) = Aged::with_garbage(World::new(3, 2));
    aged.world.run(volume.close()).unwrap();
    let is_listed = |aged: &Aged| {
        let (services, volume) = (aged.world.services(), aged.world.metadata("v"));
        let usage = aged.world.run(crate::volume_usage(&services, &volume)).unwrap();
        let snapshots = aged.world.run(crate::snapshot_usage(&services, &volume)).unwrap();
        (usage.stored + usage.inodes + snapshots.all).abs_diff(aged.stored_pages() * 4096)
            <= 2 * u64::from(BLOCK_SIZE)
    };
    assert!(aged.tidy() == 1 && is_listed(&aged));
    aged.world.delete_snapshot("v", "b").unwrap();
    aged.tidy();
    assert!(aged.stored_pages() < PAGES * 13 / 10 && is_listed(&aged));
    aged.world.assert_nothing_leaks("v");
    let mut aged = aged;
    let volume = aged.world.open_with(options()).unwrap();
    aged.assert_has(volume, &content);
}

#[test]
fn deleting_a_snapshot_reads_no_more_beside_many_others() {
    let read = |count: usize| {
        let (mut aged, volume) = Aged::new(World::new(3, 2));
        (0..count).for_each(|day| drop(aged.change(&volume, 100, &day.to_string())));
        aged.world.run(volume.close()).unwrap();
        aged.world.delete_snapshot("v", "1").unwrap();
        let volume = aged.world.open_with(options()).unwrap();
        aged.world.pool.take_read();
        assert!(aged.world.run(volume.reclaim()).unwrap());
        aged.world.run(volume.close()).unwrap();
        let read = aged.world.pool.take_read();
        aged.world.assert_nothing_leaks("v");
        read
    };
    let (few, many) = (read(4), read(31));
    assert!(many < 2 * few, "{few} and {many} bytes");
}

#[test]
fn a_scattered_volume_is_put_in_order_after_a_scan() {
    let (mut aged, volume) = Aged::new(World::new(3, 2));
    let content = aged.change(&volume, 3 * PAGES, "");
    let runs = || aged.world.run(volume.places(0, PAGES as u32 * PAGE)).unwrap().len() as u64;
    aged.tidy();
    assert!(runs() > PAGES / 2 && aged.world.run(read_pages(&volume)) == content);
    (0..3).for_each(|_| _ = aged.tidy());
    assert!(runs() < PAGES / 7, "{}", runs());
    aged.assert_has(volume, &content);
}

#[test]
fn small_sequential_reads_are_served_from_what_was_read_ahead() {
    let (mut aged, volume) = Aged::new(World::new(3, 2));
    aged.world.run(volume.close()).unwrap();
    let volume = aged
        .world
        .open_with(Options { cache: PageCache::new(4 << 20).unwrap(), ..options() })
        .unwrap();
    aged.world.run(async {
        for page in 0..100 {
            volume.read(page * 4096, PAGE).await.unwrap();
        }
        (1..=3).for_each(|number| aged.world.pool.set_down(number, true));
        let read = tokio::time::timeout(Duration::from_secs(1), volume.read(200 * 4096, PAGE));
        assert_eq!(read.await.unwrap().unwrap().concat(), pattern(1, 8));
    });
}

#[test]
fn a_scan_of_scattered_pages_fetches_each_header_once() {
    let (mut aged, volume) = Aged::new(World::new(3, 2));
    aged.change(&volume, 4 * PAGES, "a");
    let world = &aged.world;
    let bytes_read = |map_bytes| {
        let options = Options { map_bytes, ..options() };
        let snapshot = world.run(open_snapshot(world.services(), "v", "a", options)).unwrap();
        [(); 2].map(|()| {
            world.pool.take_read();
            assert!(world.run(read_pages(&snapshot)) == aged.pages);
            world.pool.take_read()
        })
    };
    let ([_, without], [_, with]) = (bytes_read(64 << 10), bytes_read(16 << 20));
    assert!(with < without, "{with} bytes with the cache, and {without} without");
}
