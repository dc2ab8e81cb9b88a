//! Tests compressed volumes: their space, their garbage, and what crashes and copies do to their records.

use torus_metadata_core::{VolumeFormat, VolumeSetting};

use super::*;
use crate::compression::tests::noisy;
use crate::{Compactor, Surveys, VolumeUsage, open_snapshot, stored_pages, volume_usage};

const PAGES: u64 = 2048;
/// The blocks that they would fill without compression.
const PLAIN_BLOCKS: usize = PAGES as usize / 15;

/// The volume `v`, with the seed of each of its pages. A page compresses to about a quarter.
struct Compressed {
    world: World,
    volume: Volume,
    seeds: Vec<u64>,
    random: StdRng,
}

fn options() -> Options {
    Options { map_bytes: 1 << 20, cache: PageCache::default(), ..World::options() }
}

fn content(seeds: &[u64]) -> Bytes {
    seeds.iter().map(|seed| noisy(*seed, 1, 900)).collect::<Vec<_>>().concat().into()
}

impl Compressed {
    /// Compression is turned on while the volume is open.
    fn new() -> Self {
        let mut world = World::new(3, 2);
        let volume = world.open_with(options()).unwrap();
        let new =
            Self { world, volume, seeds: (0..PAGES).collect(), random: StdRng::seed_from_u64(49) };
        new.switch(true);
        new.world.run(async {
            new.volume.resize(PAGES * 4096, false).await.unwrap();
            for (seeds, page) in new.seeds.chunks(256).zip((0..).step_by(256)) {
                new.volume.write(page * 4096, content(seeds), false).await.unwrap();
            }
            new.volume.checkpoint().await.unwrap();
        });
        new
    }

    fn switch(&self, is_on: bool) {
        let settings = vec![VolumeSetting::Compress(is_on)];
        self.world.execute(Command::ChangeVolume { volume: self.volume.id(), settings });
        self.rest();
    }

    fn rest(&self) {
        self.world.run(async { tokio::time::sleep(Duration::from_secs(30)).await });
    }

    fn overwrite(&mut self, count: u64) {
        self.world.run(async {
            for _ in 0..count {
                let (page, seed) = (self.random.random_range(0..PAGES), self.random.random());
                self.volume.write(page * 4096, content(&[seed]), false).await.unwrap();
                self.seeds[page as usize] = seed;
            }
        });
    }

    /// Leaves only every fourth page. Returns the content.
    fn thin_out(&self) -> Bytes {
        let mut expected = content(&self.seeds).to_vec();
        for page in (0..PAGES).step_by(4) {
            self.world.run(self.volume.trim(page * 4096, 3 * 4096, false)).unwrap();
            expected[page as usize * 4096..][..3 * 4096].fill(0);
        }
        expected.into()
    }

    fn usage(&self) -> VolumeUsage {
        self.world.run(self.volume.checkpoint()).unwrap();
        self.world.run(volume_usage(&self.world.services(), &self.world.metadata("v"))).unwrap()
    }

    fn runs(&self) -> Vec<StoredRun> {
        self.world.run(self.volume.checkpoint()).unwrap();
        let (services, volume) = (self.world.services(), self.world.metadata("v"));
        self.world.run(stored_pages(&services, &volume, 0, PAGES as u32)).unwrap()
    }

    fn plain_pages(&self) -> u32 {
        self.runs().iter().filter(|run| !run.is_compressed()).map(|run| run.count).sum()
    }

    /// Returns whether there was enough garbage.
    fn compact(&self) -> bool {
        let (services, volume) = (self.world.services(), self.world.metadata("v"));
        self.world.run(async {
            let begun =
                Compactor::begin(&services, &volume, &options(), &mut Surveys::default()).await;
            let Some(mut compactor) = begun.unwrap() else { return false };
            while compactor.step().await.unwrap().is_none() {}
            true
        })
    }

    #[track_caller]
    fn assert_has(&self, volume: &Volume, expected: &[u8]) {
        assert!(self.world.run(volume.read(0, PAGES as u32 * PAGE)).unwrap().concat() == expected);
    }
}

#[test]
fn a_read_fetches_only_the_record_of_its_page() {
    let it = Compressed::new();
    assert!(it.world.pool.blocks().len() < PLAIN_BLOCKS / 3);
    it.assert_has(&it.volume, &content(&it.seeds));
    it.world.pool.take_read();
    let page = it.world.run(it.volume.read(3 * 4096, PAGE)).unwrap();
    assert!(page.concat() == content(&[3]));
    assert_eq!(it.world.pool.take_read(), 7680);
}

#[test]
fn a_flush_sends_small_writes_as_they_are() {
    let it = Compressed::new();
    it.world.run(async {
        it.volume.write(0, content(&[1]), false).await.unwrap();
        it.volume.flush().await.unwrap();
        it.volume.write(4096, content(&[2]), false).await.unwrap();
    });
    it.rest();
    let runs = it.runs();
    assert_eq!([runs[0].is_compressed(), runs[1].is_compressed()], [false, true]);
}

#[test]
fn garbage_stays_within_its_limits_and_the_count_stays_exact() {
    let mut it = Compressed::new();
    it.overwrite(10 * PAGES);
    it.rest();
    let (usage, runs) = (it.usage(), it.runs());
    let saved: u64 = runs.iter().map(|run| u64::from(run.position.saved(run.count))).sum();
    assert!(usage.saved >= saved && usage.compression_ratio() > Some(2.5), "{usage:?}");
    assert!(usage.garbage <= usage.stored / 3, "{usage:?}");
    it.assert_has(&it.volume, &content(&it.seeds));
    it.world.run(it.volume.trim(0, PAGES * 4096, false)).unwrap();
    it.rest();
    let VolumeUsage { mapped, saved, .. } = it.usage();
    assert_eq!((mapped, saved), (0, 0));
}

#[test]
fn copies_stay_compressed_after_compression_was_turned_off() {
    let it = Compressed::new();
    it.switch(false);
    let (before, expected) = (it.usage().stored, it.thin_out());
    // The writer looks for garbage when its log has grown.
    it.world
        .run(it.volume.write(
            PAGES / 2 * 4096,
            expected.slice(PAGES as usize / 2 * 4096..).slice(..64 * 4096),
            false,
        ))
        .unwrap();
    it.rest();
    assert!(it.usage().stored < before * 2 / 3, "{:?} of {before}", it.usage());
    it.assert_has(&it.volume, &expected);
}

#[test]
fn peers_compress_what_they_compact() {
    let it = Compressed::new();
    it.switch(false);
    it.world.run(it.volume.snapshot("a", 0)).unwrap();
    let (before, expected) = (it.world.pool.blocks().len(), it.thin_out());
    it.world.run(it.volume.snapshot("b", 0)).unwrap();
    it.world.delete_snapshot("v", "a").unwrap();
    assert!(it.compact());
    it.rest();
    assert!(it.plain_pages() < PAGES as u32 / 4 / 8);
    assert!(it.world.pool.blocks().len() < before * 2 / 3);
    let snapshot = it.world.run(open_snapshot(it.world.services(), "v", "b", options())).unwrap();
    it.assert_has(&snapshot, &expected);
    it.assert_has(&it.volume, &expected);
}

#[test]
fn a_compaction_is_not_repeated_because_its_copies_compress_worse() {
    let it = Compressed::new();
    // Equal pages compress well together, and not at all on their own.
    for page in (0..PAGES).step_by(16) {
        let pages = [page, page + 1].map(|seed| noisy(seed, 1, 4096).repeat(8)).concat();
        it.world.run(it.volume.write(page * 4096, pages.into(), false)).unwrap();
    }
    it.world.run(it.volume.snapshot("a", 0)).unwrap();
    for page in (0..PAGES).step_by(16) {
        it.world.run(it.volume.trim((page + 1) * 4096, 15 * 4096, false)).unwrap();
    }
    it.world.run(it.volume.snapshot("b", 0)).unwrap();
    it.world.delete_snapshot("v", "a").unwrap();
    assert_eq!([it.compact(), it.compact()], [true, false]);
}

#[test]
fn the_end_of_the_log_keeps_its_frames_in_a_recovery() {
    for is_on in [true, false] {
        let mut it = Compressed::new();
        let before = it.plain_pages();
        // A plain page, and frames that do not begin where new ones would.
        it.overwrite(1);
        it.world.run(it.volume.flush()).unwrap();
        it.overwrite(19);
        it.rest();
        it.overwrite(2);
        it.world.run(it.volume.flush()).unwrap();
        it.switch(is_on);
        it.volume = it.world.open_with(options()).unwrap();
        it.overwrite(1);
        it.world.run(it.volume.flush()).unwrap();
        it.assert_has(&it.volume, &content(&it.seeds));
        assert!(it.plain_pages() <= before + 4);
    }
}

#[test]
fn a_damaged_record_is_read_from_another_peer() {
    let mut it = Compressed::new();
    assert!(it.world.pool.damage(1, BlockKind::Data, &mut it.random) > 0);
    it.assert_has(&it.volume, &content(&it.seeds));
}

#[test]
fn a_large_write_is_compressed_although_a_flush_follows() {
    let it = Compressed::new();
    it.world.run(async {
        it.volume.write(0, content(&it.seeds), false).await.unwrap();
        it.volume.flush().await.unwrap();
    });
    assert!(it.usage().compression_ratio() > Some(3.0), "{:?}", it.usage());
    it.assert_has(&it.volume, &content(&it.seeds));
}

/// Like [`Compressed::new`], with plain data and the setting off.
fn plain() -> Compressed {
    let mut world = World::new(3, 2);
    let volume = world.open_with(options()).unwrap();
    let seeds: Vec<_> = (0..PAGES).collect();
    world.run(async {
        volume.resize(PAGES * 4096, false).await.unwrap();
        volume.write(0, content(&seeds), false).await.unwrap();
    });
    Compressed { world, volume, seeds, random: StdRng::seed_from_u64(49) }
}

fn maintain(world: &World, name: &str) -> Volume {
    world.run(open(world.services(), name, Options { keeps_writer: true, ..options() })).unwrap()
}

#[test]
fn flattening_a_closed_clone_compresses_the_plain_data_of_its_parent() {
    let it = plain();
    it.world.run(it.volume.snapshot("a", 0)).unwrap();
    it.world.clone_volume("v", "a", "c");
    let settings = vec![VolumeSetting::Compress(true)];
    it.world.execute(Command::ChangeVolume { volume: it.world.metadata("c").id, settings });
    let clone = maintain(&it.world, "c");
    it.world.run(clone.flatten()).unwrap();
    let usage = it.world.run(volume_usage(&it.world.services(), &it.world.metadata("c"))).unwrap();
    assert!(usage.in_parents == 0 && usage.compression_ratio() > Some(3.0), "{usage:?}");
    it.assert_has(&clone, &content(&it.seeds));
}

#[test]
fn garbage_collection_compresses_plain_data() {
    let mut it = plain();
    it.world.run(it.volume.checkpoint()).unwrap();
    it.switch(true);
    it.overwrite(2 * PAGES);
    it.rest();
    let original: Vec<_> = (0..PAGES).filter(|page| it.seeds[*page as usize] == *page).collect();
    let runs = it.runs().into_iter().filter(StoredRun::is_compressed).flat_map(StoredRun::pages);
    assert!(runs.filter(|run| original.contains(&run.page)).count() > original.len() / 2);
    it.assert_has(&it.volume, &content(&it.seeds));
}

#[test]
fn a_maintenance_open_raises_the_format_for_a_compressed_end_of_the_log() {
    let mut world = World::new(3, 2);
    let volume = world.open_with(options()).unwrap();
    // The metadata knows nothing of the compression, as after a restore of an older state.
    world.run(async { tokio::time::sleep(Duration::from_secs(30)).await });
    volume.status.compressor().switch(true);
    let pages = content(&Vec::from_iter(0..16));
    world.run(volume.write(0, pages.clone(), false)).unwrap();
    world.run(volume.flush()).unwrap();
    assert_eq!(world.metadata("v").format, VolumeFormat::Upgradable);
    world.client();
    let volume = maintain(&world, "v");
    assert_eq!(world.metadata("v").format, VolumeFormat::New);
    assert!(world.run(volume.read(0, 16 * PAGE)).unwrap().concat() == pages);
}

#[test]
fn a_closed_volume_shows_what_a_compaction_has_compressed() {
    let mut it = plain();
    // The snapshot keeps the writer from collecting the garbage.
    it.world.run(it.volume.snapshot("a", 0)).unwrap();
    it.switch(true);
    let expected = it.thin_out();
    it.world.run(it.volume.close()).unwrap();
    it.world.delete_snapshot("v", "a").unwrap();
    assert!(it.compact());
    let closed = it.world.run(volume_usage(&it.world.services(), &it.world.metadata("v"))).unwrap();
    assert!(
        closed.compression_ratio() > Some(2.0) && closed.stored < closed.mapped * 3 / 4,
        "{closed:?}"
    );
    it.volume = it.world.open_with(options()).unwrap();
    it.assert_has(&it.volume, &expected);
}

#[test]
fn a_clone_does_not_count_what_its_parent_saves() {
    let it = Compressed::new();
    it.world.run(it.volume.snapshot("a", 0)).unwrap();
    it.world.clone_volume("v", "a", "c");
    let usage =
        || it.world.run(volume_usage(&it.world.services(), &it.world.metadata("c"))).unwrap();
    assert_eq!(usage().saved, 0);
    let clone = it.world.run(open(it.world.services(), "c", options())).unwrap();
    it.world.run(clone.write(0, content(&it.seeds[..16]), false)).unwrap();
    it.world.run(clone.close()).unwrap();
    assert!(usage().saved < 16 * 4096 && usage().compression_ratio() > Some(3.0), "{:?}", usage());
}
