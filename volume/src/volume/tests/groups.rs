//! Tests snapshots of several volumes at once.

use torus_metadata_core::{Task, WriterRequestId};

use super::*;

const SIZE: u64 = SECTORS * SECTOR;
/// A write is accepted within this time unless writes are paused.
const SHORT: Duration = Duration::from_millis(100);

impl World {
    /// A cluster with a second volume, `w`.
    fn with_two_volumes() -> Self {
        let mut world = Self::new(3, 2);
        world.execute(Command::CreateVolume {
            name: "w".into(),
            size: SIZE,
            spec: None,
            key: None,
        });
        world.client();
        world
    }

    /// Requests snapshot `g` of both volumes.
    fn request_group_snapshot(&self) -> WriterRequestId {
        let both = ["v", "w"].map(|name| self.metadata(name).id).to_vec();
        self.ask(both, Task::Snapshot { name: "g".into(), created_ms: 0 })
    }

    /// The size of snapshot `g`, if it was taken.
    fn group_snapshot_size(&self, volume: &str) -> Option<u64> {
        let snapshots = self.metadata(volume).snapshots;
        snapshots.iter().find(|snapshot| snapshot.name == "g").map(|snapshot| snapshot.size)
    }
}

async fn open_named(services: &Services, name: &str) -> Volume {
    open(services.clone(), name, World::options()).await.unwrap()
}

async fn is_writable(volume: &Volume) -> bool {
    tokio::time::timeout(SHORT, volume.write(0, pattern(9, 8), false)).await.is_ok()
}

#[test]
fn group_snapshots_are_consistent() {
    for seed in 0..40 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = World::new(3, 2);
        let size = SECTORS * SECTOR;
        world.execute(Command::CreateVolume { name: "w".into(), size, spec: None, key: None });
        // In every second run, each volume has a process of its own.
        let (services, is_spread) = (world.services(), seed % 2 == 1);
        let second = if is_spread { world.services() } else { services.clone() };
        world.client();
        let (one, other) = world.run(async {
            let one = open(services, "v", World::options()).await.unwrap();
            (one, open(second, "w", World::options()).await.unwrap())
        });
        let ids = vec![world.metadata("v").id, world.metadata("w").id];
        world.run(async {
            let asked_at = rng.random_range(1..200);
            for value in 1..300 {
                // Each write starts only after the previous one was acknowledged.
                one.write(0, pattern(value, 8), false).await.unwrap();
                other.write(0, pattern(value, 8), false).await.unwrap();
                if value == asked_at {
                    let (volumes, task) =
                        (ids.clone(), Task::Snapshot { name: "g".into(), created_ms: 0 });
                    match is_spread {
                        true => world.execute(Command::AskSeveralWriters { volumes, task }),
                        false => _ = world.ask(volumes, task),
                    }
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            tokio::time::sleep(Duration::from_secs(10)).await;
            let first = world.read_snapshot("v", "g").await[0];
            let second = world.read_snapshot("w", "g").await[0];
            assert!(first == second || first == second + 1, "seed {seed}: {first}, {second}");
            assert!(first >= asked_at, "seed {seed}");
        });
    }
}

#[test]
fn a_resize_waits_until_the_content_of_a_group_snapshot_is_fixed() {
    let world = World::with_two_volumes();
    world.run(async {
        let services = world.services();
        let other = open_named(&services, "w").await;
        other.write(0, pattern(1, SECTORS), false).await.unwrap();
        other.close().await.unwrap();
        let (one, other) = (open_named(&services, "v").await, open_named(&services, "w").await);
        // The view begins to watch volumes a moment after they were opened.
        tokio::time::sleep(Duration::from_millis(100)).await;
        // The second volume cannot fix its content until it has read a part of its map.
        (1..=3).for_each(|number| world.pool.set_down(number, true));
        other.write(0, pattern(2, 8), false).await.unwrap();
        world.request_group_snapshot();
        tokio::time::sleep(SHORT).await;
        one.write(0, pattern(3, 8), false).await.unwrap();
        // The client sends this after the write, which the first snapshot lacks.
        let resizing = other.resize(2 * SIZE, false);
        let healing = async {
            tokio::time::sleep(SHORT).await;
            (1..=3).for_each(|number| world.pool.set_down(number, false));
        };
        let (resized, ()) = futures::future::join(resizing, healing).await;
        resized.unwrap();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(world.read_snapshot("v", "g").await[0], 0);
        assert_eq!(world.group_snapshot_size("w"), Some(SIZE));
        assert_eq!(world.metadata("w").size, 2 * SIZE);
    });
}

#[test]
fn a_writer_that_lost_its_volume_does_not_stand_in_for_the_next_one() {
    let world = World::with_two_volumes();
    world.run(async {
        let services = world.services();
        let (_stale, other) = (open_named(&services, "v").await, open_named(&services, "w").await);
        world.meta.expire(world.metadata("v").lock.unwrap().session);
        // In another process, so that it cannot pause together with the others.
        let _next = open_named(&world.services(), "v").await;
        world.request_group_snapshot();
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(world.group_snapshot_size("w"), None);
        assert!(is_writable(&other).await);
    });
}

#[test]
fn writes_continue_while_a_volume_is_missing_in_its_group() {
    let world = World::with_two_volumes();
    world.run(async {
        let one = open_named(&world.services(), "v").await;
        let _in_another_process = open_named(&world.services(), "w").await;
        let request = world.request_group_snapshot();
        tokio::time::sleep(SHORT).await;
        assert!(is_writable(&one).await);
        tokio::time::sleep(Duration::from_secs(60)).await;
        let answers = world.metadata("v").answers;
        let answer = answers.iter().find(|answer| answer.id == request).unwrap();
        assert!(answer.error.is_some());
    });
}

#[test]
fn writes_continue_until_an_earlier_checkpoint_is_stored() {
    let world = World::with_two_volumes();
    world.run(async {
        let services = world.services();
        let (one, _other) = (open_named(&services, "v").await, open_named(&services, "w").await);
        one.write(0, pattern(1, 8), true).await.unwrap();
        (1..=3).for_each(|number| world.pool.set_down(number, true));
        let checkpoint = one.checkpoint();
        let working = async {
            tokio::time::sleep(SHORT).await;
            world.request_group_snapshot();
            tokio::time::sleep(SHORT).await;
            let is_writable = is_writable(&one).await;
            (1..=3).for_each(|number| world.pool.set_down(number, false));
            is_writable
        };
        let (stored, is_writable) = futures::future::join(checkpoint, working).await;
        stored.unwrap();
        assert!(is_writable);
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(["v", "w"].map(|name| world.group_snapshot_size(name)), [Some(SIZE); 2]);
    });
}

#[test]
fn a_snapshot_during_a_refused_resize_has_the_whole_volume() {
    let mut world = World::new(3, 2);
    let volume = world.open();
    world.run(async {
        volume.write(0, pattern(1, SECTORS), false).await.unwrap();
        volume.close().await.unwrap();
    });
    let volume = world.open();
    world.run(async {
        // The search for data beyond the new size must read a part of the map.
        (1..=3).for_each(|number| world.pool.set_down(number, true));
        let working = async {
            tokio::time::sleep(SHORT).await;
            (1..=3).for_each(|number| world.pool.set_down(number, false));
        };
        let all =
            futures::future::join3(volume.resize(4096, false), volume.snapshot("g", 0), working);
        let (resized, taken, ()) = all.await;
        assert!(matches!(resized, Err(Error::HoldsData { .. })), "{resized:?}");
        taken.unwrap();
        assert_eq!(world.group_snapshot_size("v"), Some(SIZE));
    });
}
