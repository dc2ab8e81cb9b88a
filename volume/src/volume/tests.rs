//! Tests volumes on a pool in memory with random operations, crashes, lost peers and stale writers.

use std::collections::BTreeSet;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::runtime::Runtime;
use torus_blockstore::{BlockKind, BlockRef, BlockSpec};
use torus_metadata::TempService;
use torus_metadata_core::{
    Answer, Applied, Command, Error as MetadataError, GlobalMetadata, MetadataService,
    ProtectedKey, Query, Ring, RingKind, RingMember, RingVersion, Scope, View, Volume as Metadata,
};

use super::pool::{MemoryPool, peer};
use super::*;
use crate::{Groups, KeyCost, OpenError, Options, PageCache, Services, VolumeKey, new_key, open};

mod aging;
mod bugs;
mod compression;
mod continuing;
mod groups;
mod history;
mod returns;
mod snapshots;
mod space;

const SECTOR: u64 = 512;
const SECTORS: u64 = 512;
const BLOCK_SIZE: u32 = 64 * 1024;

/// The seeds to run: 60, or as many as TORUS_TEST_SEEDS says.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("TORUS_TEST_SEEDS").map_or(60, |count| count.parse().unwrap())
}

/// A cluster in memory with one volume, `v`. The client runs on `runtime`; dropping that simulates
/// its crash.
pub(crate) struct World {
    pool: MemoryPool,
    meta: Arc<TempService>,
    runtime: Option<Runtime>,
}

impl World {
    pub(crate) fn new(peers: u128, replication: usize) -> Self {
        Self::with_key(peers, replication, None)
    }

    /// With an encrypted volume.
    fn encrypted(peers: u128, replication: usize) -> Self {
        let cost = KeyCost { memory_kib: 8, passes: 1 };
        Self::with_key(peers, replication, Some(new_key(b"secret", cost).unwrap()))
    }

    fn with_key(peers: u128, replication: usize, key: Option<ProtectedKey>) -> Self {
        let pool = MemoryPool::new(peers, replication, BLOCK_SIZE);
        let world = Self { pool, meta: Arc::new(TempService::new()), runtime: None };
        let members =
            (1..=peers).map(|number| RingMember::new(peer(number), 1, String::new())).collect();
        let ring = Ring {
            version: RingVersion(1),
            kind: RingKind::Mod,
            replication: replication as u32,
            members,
            split: None,
        };
        let global = GlobalMetadata {
            cluster: Default::default(),
            block_size: BLOCK_SIZE,
            block_spec: BlockSpec::default(),
        };
        let size = SECTORS * SECTOR;
        world.execute(Command::Init { global, ring });
        world.execute(Command::CreateVolume { name: "v".into(), size, spec: None, key });
        world
    }

    fn execute(&self, command: Command) {
        self.try_execute(command).unwrap();
    }

    fn try_execute(&self, command: Command) -> Result<Applied, MetadataError> {
        futures::executor::block_on(self.meta.execute(command))
    }

    pub(crate) fn metadata(&self, name: &str) -> Metadata {
        let query = self.meta.query(Query::VolumeByName(name.into()));
        match futures::executor::block_on(query).unwrap() {
            Answer::Volume { volume: Some(volume), .. } => volume,
            other => panic!("{other:?}"),
        }
    }

    /// Opens the volume, waits until its unneeded blocks are deleted, and closes it.
    fn open_until_clean(&mut self, name: &str) {
        let services = self.services();
        self.client().block_on(async {
            let volume = open(services, name, Self::options()).await.unwrap();
            tokio::time::sleep(Duration::from_secs(300)).await;
            volume.close().await.unwrap();
        });
    }

    /// Checks that the peers hold exactly the blocks that the closed volume needs.
    #[track_caller]
    fn assert_nothing_leaks(&self, name: &str) {
        let volume = self.metadata(name);
        let (services, now) = (self.services(), volume.clone());
        let needed = futures::executor::block_on(crate::needed_blocks(&services, &now)).unwrap();
        let held = self.pool.blocks().into_iter().filter(|block| block.volume == volume.id);
        let held: BTreeSet<BlockRef> = held.collect();
        let (leaked, lost) = (&held - &needed, &needed - &held);
        assert!(leaked.is_empty() && lost.is_empty(), "leaked {leaked:?}, lost {lost:?}");
    }

    pub(crate) fn services(&self) -> Services {
        let meta = Arc::clone(&self.meta) as Arc<dyn MetadataService>;
        let view = View::new(Arc::clone(&meta), Scope::InUse);
        let mut pool = self.pool.clone();
        pool.view = Some(view.clone());
        Services { pool: Arc::new(pool), meta, groups: Groups::default(), view }
    }

    pub(crate) fn options() -> Options {
        Options {
            window_blocks: 4,
            checkpoint_bytes: 512 * 1024,
            cache: PageCache::new(128 * 1024).unwrap(),
            buffer_bytes: 256 * 1024,
            map_bytes: 1000,
            attach_timeout: Duration::from_secs(1),
            unlock: |_, key| {
                ready(VolumeKey::new(&key, b"secret").map_err(io::Error::other)).boxed()
            },
            ..Options::new("a test".into(), || 7)
        }
    }

    /// Starts a new client. The former one, if any, has crashed and its session has expired.
    pub(crate) fn client(&mut self) -> &Runtime {
        self.runtime = None;
        let sessions = futures::executor::block_on(self.meta.query(Query::Sessions)).unwrap();
        let Answer::Sessions { sessions, .. } = sessions else { panic!("{sessions:?}") };
        sessions.iter().for_each(|session| self.meta.expire(session.id));
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        self.runtime.insert(runtime.enable_time().start_paused(true).build().unwrap())
    }

    fn try_open(&mut self) -> Result<Volume, OpenError> {
        let services = self.services();
        self.client().block_on(open(services, "v", Self::options()))
    }

    fn open(&mut self) -> Volume {
        self.try_open().unwrap()
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.as_ref().unwrap().block_on(future)
    }
}

/// All operations in order. Each fills sectors of one page with a number, or with 0 for a zeroing.
/// The state of the volume is the number in each sector.
#[derive(Default)]
struct History {
    operations: Vec<(u64, u64, u64)>,
    /// Number of operations that a flush covers.
    flushed: usize,
}

impl History {
    /// Adds an operation page by page, as only the write of a page is atomic.
    fn push(&mut self, first: u64, end: u64, value: u64) {
        let mut at = first;
        while at < end {
            let next = (at / 8 * 8 + 8).min(end);
            self.operations.push((at, next, value));
            at = next;
        }
    }

    fn after(&self, count: usize) -> Vec<u64> {
        let mut sectors = vec![0; SECTORS as usize];
        for (first, end, value) in &self.operations[..count] {
            sectors[*first as usize..*end as usize].fill(*value);
        }
        sectors
    }

    /// Checks that the volume has the state after some operation that is not before the last flush,
    /// and drops the lost operations.
    #[track_caller]
    fn recovered_as(&mut self, found: &[u64], seed: u64) {
        let count = (self.flushed..=self.operations.len())
            .rev()
            .find(|count| self.after(*count) == found)
            .unwrap_or_else(|| panic!("seed {seed}: no prefix of the history explains the volume"));
        self.operations.truncate(count);
        self.flushed = count;
    }
}

fn pattern(value: u64, sectors: u64) -> Bytes {
    Bytes::from(value.to_le_bytes().repeat((sectors * SECTOR / 8) as usize))
}

async fn read_all(volume: &Volume) -> Vec<u64> {
    let bytes = volume.read(0, (SECTORS * SECTOR) as u32).await.unwrap().concat();
    bytes
        .as_chunks::<{ SECTOR as usize }>()
        .0
        .iter()
        .map(|sector| {
            let value = u64::from_le_bytes(sector[..8].try_into().unwrap());
            assert!(
                sector.as_chunks().0.iter().all(|word| *word == value.to_le_bytes()),
                "torn sector"
            );
            value
        })
        .collect()
}

async fn random_operation(volume: &Volume, history: &mut History, rng: &mut StdRng) {
    let first = rng.random_range(0..SECTORS);
    let aligned = rng.random_bool(0.6);
    let first = if aligned { first / 8 * 8 } else { first };
    let longest = (SECTORS - first).min(if rng.random_bool(0.1) { 300 } else { 24 });
    let count = rng.random_range(1..=longest);
    let count = if aligned { (count.next_multiple_of(8)).min(SECTORS - first) } else { count };
    let (offset, length) = (first * SECTOR, count * SECTOR);
    let value = history.operations.len() as u64 + 1000;
    match rng.random_range(0..10) {
        0 => {
            let begin = history.operations.len();
            volume.flush().await.unwrap();
            history.flushed = begin;
        }
        1 => {
            volume.write_zeroes(offset, length, false).await.unwrap();
            // Partial pages are zeroed first, then the whole pages.
            let (inner, outer) = (first.next_multiple_of(8), (first + count) / 8 * 8);
            if inner > outer {
                history.push(first, first + count, 0);
            } else {
                history.push(first, inner, 0);
                history.push(outer, first + count, 0);
                history.push(inner, outer, 0);
            }
        }
        2 => {
            volume.trim(offset, length, false).await.unwrap();
            let (inner, outer) = (first.next_multiple_of(8), (first + count) / 8 * 8);
            history.push(inner.min(outer), outer, 0);
        }
        3 => {
            let fua = volume.write(offset, pattern(value, count), true).await;
            fua.unwrap();
            history.push(first, first + count, value);
            history.flushed = history.operations.len();
        }
        _ => {
            volume.write(offset, pattern(value, count), false).await.unwrap();
            history.push(first, first + count, value);
        }
    }
}

#[test]
fn a_new_volume_reads_as_zeros_and_keeps_its_writes() {
    let mut world = World::new(3, 2);
    let volume = world.open();
    world.run(async {
        assert!(read_all(&volume).await.iter().all(|sector| *sector == 0));
        volume.write(5 * SECTOR, pattern(7, 30), false).await.unwrap();
        let found = read_all(&volume).await;
        assert_eq!((found[4], found[5], found[34], found[35]), (0, 7, 7, 0));
        volume.close().await.unwrap();
        assert!(matches!(volume.flush().await, Err(Error::Closed)));
    });
    let volume = world.open();
    let found = world.run(read_all(&volume));
    assert_eq!((found[4], found[5], found[34], found[35]), (0, 7, 7, 0));
}

#[test]
fn peers_store_no_data_of_an_encrypted_volume() {
    let mut world = World::encrypted(3, 2);
    let volume = world.open();
    world.run(async {
        volume.write(0, pattern(0x1234_5678_9abc_def0, 64), true).await.unwrap();
        volume.close().await.unwrap();
    });
    let marker = 0x1234_5678_9abc_def0_u64.to_le_bytes();
    let stored = world.pool.content();
    assert!(stored.len() > 64 * SECTOR as usize);
    assert!(!stored.windows(8).any(|bytes| bytes == marker));
    let volume = world.open();
    assert_eq!(world.run(read_all(&volume))[63], 0x1234_5678_9abc_def0);
}

#[test]
fn a_range_past_the_end_is_refused() {
    let mut world = World::new(1, 1);
    let volume = world.open();
    let result = world.run(volume.write(SECTORS * SECTOR - 1, pattern(1, 1), false));
    assert!(matches!(result, Err(Error::OutOfRange { size: 262_144, .. })), "{result:?}");
}

#[test]
fn a_second_client_learns_who_has_the_volume() {
    let mut world = World::new(3, 3);
    let _first = world.open();
    let second = world.run(open(world.services(), "v", World::options()));
    assert!(
        matches!(&second, Err(OpenError::InUse { owner, .. }) if owner == "a test"),
        "{second:?}"
    );
}

#[test]
fn after_any_crash_the_volume_is_a_prefix_with_all_flushed_writes() {
    for seed in seeds() {
        let mut rng = StdRng::seed_from_u64(seed);
        let replication = rng.random_range(1..=3);
        let world = if seed % 2 == 0 { World::new } else { World::encrypted };
        let mut world = world(3, replication);
        let mut history = History::default();
        for _life in 0..6 {
            let volume = world.open();
            let found = world.run(read_all(&volume));
            history.recovered_as(&found, seed);
            let operations = rng.random_range(0..60);
            world.run(async {
                for _ in 0..operations {
                    random_operation(&volume, &mut history, &mut rng).await;
                    if rng.random_bool(0.05) {
                        assert_eq!(
                            read_all(&volume).await,
                            history.after(history.operations.len())
                        );
                    }
                }
                if rng.random_bool(0.3) {
                    volume.close().await.unwrap();
                    history.flushed = history.operations.len();
                }
            });
            world.runtime = None;
            for number in 1..=3 {
                if rng.random_bool(0.7) {
                    world.pool.crash(number, &mut rng);
                }
            }
        }
        world.pool.assert_replicas_agree();
        world.open_until_clean("v");
        world.assert_nothing_leaks("v");
    }
}

#[test]
fn writes_and_recovery_work_without_a_lost_peer() {
    for seed in seeds() {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = World::new(4, 2);
        let mut history = History::default();
        for _life in 0..4 {
            let volume = world.open();
            let found = world.run(read_all(&volume));
            history.recovered_as(&found, seed);
            let pool = world.pool.clone();
            world.run(async {
                for _ in 0..40 {
                    random_operation(&volume, &mut history, &mut rng).await;
                    if rng.random_bool(0.1) {
                        // One peer at a time: with two copies, nothing is lost while one is down,
                        // and the flush makes sure that there are two copies again.
                        volume.flush().await.unwrap();
                        history.flushed = history.operations.len();
                        (1..=4).for_each(|number| pool.set_down(number, false));
                        pool.set_down(rng.random_range(1..=4), true);
                    }
                }
                volume.flush().await.unwrap();
                history.flushed = history.operations.len();
                let before = read_all(&volume).await;
                assert_eq!(before, history.after(history.operations.len()), "seed {seed}");
            });
            world.runtime = None;
            // Recovery must work without any one peer.
            (1..=4).for_each(|number| pool.set_down(number, false));
            pool.set_down(rng.random_range(1..=4), true);
        }
        world.pool.assert_replicas_agree();
        (1..=4).for_each(|number| world.pool.set_down(number, false));
        world.open_until_clean("v");
        world.assert_nothing_leaks("v");
    }
}

#[test]
fn damage_of_every_copy_affects_only_these_bytes() {
    let mut world = World::new(1, 1);
    let volume = world.open();
    world.run(async {
        volume.write(0, pattern(3, SECTORS / 2), false).await.unwrap();
        volume.close().await.unwrap();
    });
    let volume = world.open();
    world.pool.damage(1, BlockKind::Data, &mut StdRng::seed_from_u64(1));
    let result = world.run(volume.read(0, (SECTORS * SECTOR / 2) as u32));
    assert!(matches!(result, Err(Error::Damaged { .. })), "{result:?}");
    let rest = world.run(volume.read(SECTORS * SECTOR / 2, 4096)).unwrap().concat();
    assert!(rest.iter().all(|byte| *byte == 0));
}

#[test]
fn a_read_shows_holes() {
    let mut world = World::new(1, 1);
    let volume = world.open();
    world.run(async {
        volume.write(4096, Bytes::from(vec![7; 4096]), false).await.unwrap();
        let found = volume.read_sparse(100, 12_000).await.unwrap();
        let data = Content::Data(Bytes::from(vec![7; 4096]));
        assert_eq!(found, [Content::Hole(3996), data, Content::Hole(3908)]);
    });
}

#[test]
fn a_stale_writer_is_refused_by_the_peers() {
    let mut world = World::new(3, 3);
    let old = world.open();
    let stale = world.runtime.take().unwrap();
    let new = world.open();
    world.run(async { new.write(0, pattern(2, 8), true).await.unwrap() });
    let result = stale.block_on(async {
        old.write(0, pattern(1, 8), false).await?;
        old.flush().await
    });
    assert!(matches!(result, Err(Error::TakenOver { .. })), "{result:?}");
    assert_eq!(world.run(read_all(&new))[0], 2);
}

#[test]
fn a_writer_stops_if_its_peers_have_forgotten_a_seal() {
    let mut world = World::new(2, 2);
    let volume = world.open();
    // One block is sealed, and the next one is open.
    for page in 0..24 {
        world.run(volume.write(page * 4096, pattern(3, 8), true)).unwrap();
    }
    let sealed = world.pool.blocks().into_iter().find(|block| block.kind == BlockKind::Data);
    world.pool.forget_seal(sealed.unwrap());
    let result = world.run(volume.checkpoint());
    assert!(matches!(result, Err(Error::WentBack)), "{result:?}");
    let volume = world.open();
    assert_eq!(world.run(read_all(&volume))[..64], [3; 64]);
}

#[test]
fn a_damaged_copy_is_read_from_another_peer() {
    let mut world = World::new(2, 2);
    let volume = world.open();
    world.run(async {
        volume.write(0, pattern(3, SECTORS), false).await.unwrap();
        volume.close().await.unwrap();
    });
    let mut rng = StdRng::seed_from_u64(1);
    assert!(world.pool.damage(1, BlockKind::Data, &mut rng) > 4);
    let volume = world.open();
    assert!(world.run(read_all(&volume)).iter().all(|sector| *sector == 3));
}

#[test]
fn recovery_waits_for_peers_that_it_needs_and_names_them() {
    let mut world = World::new(2, 1);
    let volume = world.open();
    world.run(async { volume.write(0, pattern(3, SECTORS), true).await.unwrap() });
    world.pool.set_down(2, true);
    let refused = world.try_open();
    let Err(OpenError::Recover(Error::Read { source, .. })) = refused else {
        panic!("{refused:?}")
    };
    assert!(source.to_string().contains("is unavailable"), "{source}");
    assert_eq!(super::pool::up(&world.pool), BTreeSet::from([peer(1)]));
    world.pool.set_down(2, false);
    let volume = world.open();
    assert!(world.run(read_all(&volume)).iter().all(|sector| *sector == 3));
}

#[test]
fn a_damaged_copy_does_not_end_the_log_while_other_peers_are_late() {
    for seed in seeds() {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = World::new(3, rng.random_range(2..=3));
        let volume = world.open();
        world.run(async { volume.write(0, pattern(3, SECTORS), true).await.unwrap() });
        world.runtime = None;
        (1..=3).for_each(|number| world.pool.crash(number, &mut rng));
        world.pool.damage(1, BlockKind::Data, &mut rng);
        (2..=3).for_each(|number| world.pool.set_down(number, true));
        let refused = world.try_open();
        assert!(refused.is_err(), "seed {seed}");
        (2..=3).for_each(|number| world.pool.set_down(number, false));
        let volume = world.open();
        let found = world.run(read_all(&volume));
        assert!(found.iter().all(|sector| *sector == 3), "seed {seed}");
    }
}

#[test]
fn a_lost_part_of_the_map_affects_only_its_pages() {
    const LEAF: u64 = crate::extent::LEAF_PAGES * 4096;
    let mut world = World::new(2, 2);
    world.execute(Command::CreateVolume {
        name: "large".into(),
        size: 4 * LEAF,
        spec: None,
        key: None,
    });
    let services = world.services();
    let options = || Options { map_bytes: 1 << 20, ..World::options() };
    let write = async |volume: &Volume, leaf: u64| {
        volume.write(leaf * LEAF, pattern(leaf + 1, 8), false).await.unwrap();
    };
    world.client().block_on(async {
        let volume = open(services.clone(), "large", options()).await.unwrap();
        write(&volume, 0).await;
        write(&volume, 1).await;
        volume.close().await.unwrap();
    });
    let pool = world.pool.clone();
    world.client().block_on(async {
        let volume = open(services, "large", options()).await.unwrap();
        let read = async |leaf: u64| Ok::<_, Error>(volume.read(leaf * LEAF, 4096).await?.concat());
        read(1).await.unwrap();
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..2000 {
            assert!(pool.damage(1, BlockKind::INode, &mut rng) > 0);
            assert!(pool.damage(2, BlockKind::INode, &mut rng) > 0);
        }
        let lost = tokio::time::timeout(Duration::from_secs(60), read(0)).await.unwrap();
        assert!(matches!(lost, Err(Error::Map(_))), "{lost:?}");
        write(&volume, 2).await;
        volume.checkpoint().await.unwrap();
        assert_eq!(
            (read(1).await.unwrap(), read(2).await.unwrap()),
            (pattern(2, 8).to_vec(), pattern(3, 8).to_vec())
        );
    });
}
