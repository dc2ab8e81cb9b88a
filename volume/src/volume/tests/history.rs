//! Tests readers of a history that changes under them.

use std::cell::Cell;

use torus_metadata_core::{Provision, Refusal, Shortening, Snapshot, SnapshotId, VolumeSetting};

use super::*;
use crate::{Losses, Traffic, open_second, replay, snapshot_usage, traffic, volume_usage};

const SIZE: u64 = SECTORS * SECTOR;

thread_local!(static SECOND: Cell<u64> = const { Cell::new(100) });

fn options() -> Options {
    Options { wall_clock: || SECOND.get() * 1000, ..World::options() }
}

/// The volume is open. It was overwritten in each of the seconds 101 to 104, and has points after 100, 102 and 104.
fn with_history() -> (World, Volume) {
    let mut world = World::new(3, 2);
    let settings = vec![VolumeSetting::HistoryMs(3_600_000)];
    world.execute(Command::ChangeVolume { volume: world.metadata("v").id, settings });
    let services = world.services();
    let volume = world.client().block_on(open(services, "v", options())).unwrap();
    world.run(async {
        for second in 100..=104 {
            SECOND.set(second);
            if second > 100 {
                volume.write(0, pattern(second, SECTORS), true).await.unwrap();
            }
            if second % 2 == 0 {
                volume.snapshot(&format!("{}{second}", Snapshot::POINT), 0).await.unwrap();
            }
        }
    });
    // The readers are slower than the writer's sweep.
    world.pool.read_delay = Some(Duration::from_secs(10));
    (world, volume)
}

/// Gives up and frees the log before the last but one point, soon after `read` has begun.
fn give_way_during<T>(world: &World, volume: &Volume, read: impl Future<Output = T>) -> T {
    let before = world.metadata("v");
    let shortening = Shortening::LogBefore(before.points().nth_back(1).unwrap().id);
    let give_way = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        world.execute(Command::ShortenHistory(before.id, shortening));
        tokio::time::sleep(Duration::from_secs(1)).await;
        volume.reclaim().await.unwrap();
    };
    world.run(futures::future::join(read, give_way)).0
}

#[test]
fn a_count_asks_for_the_newer_volume_if_the_log_goes_under_it() {
    let (world, volume) = with_history();
    let (services, seconds) = (world.services(), [101, 102, 103, 104, 105]);
    let count = async |of: Metadata| traffic(&services, &of, &seconds, &options()).await;
    let overtaken = give_way_during(&world, &volume, count(world.metadata("v")));
    assert!(matches!(overtaken, Err(Error::HistoryGone)), "{overtaken:?}");

    let timeline = world.run(count(world.metadata("v"))).unwrap();
    assert_eq!(Vec::from_iter(timeline.steps.iter().map(|it| it.written)), [0, 0, SIZE, SIZE]);
    assert_eq!(timeline.gaps, [(100..=102, Traffic { written: 2 * SIZE, trimmed: 0 })]);
}

#[test]
fn a_count_does_not_report_the_log_of_a_purged_volume_as_lost() {
    let (world, volume) = with_history();
    world.run(volume.close()).unwrap();
    let (services, before, options) = (world.services(), world.metadata("v"), options());
    let purge = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        world.execute(Command::DeleteVolume { volume: before.id, force: true });
        world.pool.drop_volume(before.id);
    };
    let count = traffic(&services, &before, &[101, 102, 103], &options);
    let (count, ()) = world.run(futures::future::join(count, purge));
    assert!(matches!(count, Err(Error::Refused(Refusal::NoSuchVolumeId { .. }))), "{count:?}");
}

#[test]
fn a_clone_copies_nothing_and_keeps_its_log_when_that_gives_way() {
    let (mut world, volume) = with_history();
    world.pool.read_delay = Some(Duration::from_secs(2));
    world.execute(Command::Provision(Box::new(Provision {
        name: "then".to_owned(),
        size: 0,
        spec: None,
        source: Some((world.metadata("v").id, SnapshotId(0))),
        settings: Vec::new(),
        tenancy: None,
        key: None,
        as_of: Some(102),
    })));
    let (services, clone) = (world.services(), world.metadata("then"));
    let failure = give_way_during(&world, &volume, replay(&services, &clone, &options())).unwrap();
    assert_eq!(failure, None);
    assert!(
        world.pool.blocks().iter().all(|it| it.volume != clone.id || it.kind == BlockKind::INode)
    );
    world.pool.read_delay = None;
    let services = world.services();
    let opened = world.client().block_on(open(services, "then", options())).unwrap();
    assert_eq!(world.run(read_all(&opened)), [101; SECTORS as usize]);
}

#[test]
fn a_second_that_is_open_stores_nothing_and_holds_its_log_until_it_is_closed() {
    let (mut world, volume) = with_history();
    world.pool.read_delay = None;
    let (services, before, blocks) = (world.services(), world.metadata("v"), world.pool.blocks());
    let past = world.run(open_second(&services, &before, 102, &options())).unwrap();
    assert_eq!(world.pool.blocks(), blocks);
    world.execute(Command::ShortenHistory(before.id, Shortening::PointsFrom(SnapshotId(0))));
    let reclaim = async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        volume.reclaim().await.unwrap();
        world.pool.blocks().len()
    };
    let held = world.run(reclaim());
    assert!(held < blocks.len(), "the other span is freed");
    assert_eq!(world.run(read_all(&past)), [101; SECTORS as usize]);
    world.run(past.close()).unwrap();
    assert!(world.run(reclaim()) < held);
}

#[test]
fn a_lost_page_costs_only_the_seconds_until_it_is_overwritten() {
    let (mut world, _volume) = with_history();
    world.pool.read_delay = None;
    let (services, volume, options) = (world.services(), world.metadata("v"), options());
    let _followed = world.run(services.view.follow(volume.id)).unwrap();
    let lost = world.pool.damage_once(&pattern(101, 8));
    let losses = world
        .run(Losses::find(&services, &volume, &[], &[lost].into_iter().collect(), &options))
        .unwrap();
    assert_eq!((losses.seconds, losses.parts), (vec![102..=102], vec![]));
    let later = world.run(open_second(&services, &volume, 103, &options)).unwrap();
    assert_eq!(world.run(read_all(&later)), [102; SECTORS as usize]);
}

#[test]
fn space_is_counted_again_if_a_map_has_gone() {
    let (world, volume) = with_history();
    let (services, unsnapped) = (world.services(), world.metadata("v"));
    world.run(async {
        volume.write(0, pattern(1, SECTORS), true).await.unwrap();
        volume.snapshot("one", 0).await.unwrap();
    });
    let before = world.metadata("v");
    let middle = before.points().nth_back(1).unwrap().id;
    world.execute(Command::ShortenHistory(before.id, Shortening::PointsFrom(middle)));
    world.run(async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        volume.reclaim().await.unwrap();
        assert!(crate::needed_blocks(&services, &unsnapped).await.is_err(), "its maps are freed");
        let now = world.metadata("v");
        let expected = volume_usage(&services, &now).await.unwrap();
        assert_eq!(volume_usage(&services, &unsnapped).await.unwrap(), expected);
        let expected = snapshot_usage(&services, &now).await.unwrap();
        assert_eq!(snapshot_usage(&services, &before).await.unwrap(), expected);
    });
}

#[test]
fn a_log_that_gives_way_is_freed_at_once_also_after_the_head() {
    let mut world = World::new(3, 2);
    let id = world.metadata("v").id;
    let settings = vec![VolumeSetting::HistoryMs(3_600_000)];
    world.execute(Command::ChangeVolume { volume: id, settings });
    let options = Options { checkpoint_bytes: 1 << 30, ..options() };
    let services = world.services();
    let volume = world.client().block_on(open(services, "v", options)).unwrap();
    world.run(async {
        for value in 1..=8 {
            volume.write(0, pattern(value, SECTORS), true).await.unwrap();
        }
        let before = world.pool.blocks().len();
        world.execute(Command::ShortenHistory(id, Shortening::WholeLog));
        // A full peer gives up the points after three seconds, which is before the writer's next tick.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let after = world.pool.blocks().len();
        assert!(after < before / 2, "{after} of {before} blocks are left");
    });
}
