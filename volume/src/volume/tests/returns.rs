//! Peers that come back while the writer is idle, or never: the loss of any one peer must not cost flushed
//! data, and peers that were given up must not keep a volume closed.

use tokio::time::timeout;
use torus_metadata_core::Peer;

use super::*;

/// Long enough for an idle writer to notice what has changed.
const NOTICED: Duration = Duration::from_secs(11);

/// Two peers with two copies of each block.
struct Pair {
    world: World,
    volume: Option<Volume>,
}

impl Pair {
    /// Opens the volume while peer 2 is down.
    fn open_on_one() -> Self {
        let mut world = World::new(2, 2);
        world.pool.set_down(2, true);
        let volume = Some(world.open());
        Self { world, volume }
    }

    fn write(&self, value: u64) {
        let volume = self.volume.as_ref().unwrap();
        self.world.run(async { volume.write(0, pattern(value, 8), true).await.unwrap() });
    }

    fn idle(&self) {
        self.world.run(async { tokio::time::sleep(NOTICED).await });
        self.world.pool.complete_copies();
    }

    /// The client and this peer are lost. Returns what a new client finds at the start of the volume.
    fn lose(&mut self, number: u128) -> u64 {
        self.world.runtime = None;
        self.world.pool.set_down(number, true);
        let volume = self.world.open();
        let found = self.world.run(read_all(&volume))[0];
        self.volume = Some(volume);
        found
    }
}

#[test]
fn a_peer_that_returns_gets_the_end_of_an_idle_log() {
    let mut pair = Pair::open_on_one();
    pair.write(7);
    pair.world.pool.set_down(2, false);
    pair.idle();
    assert_eq!(pair.lose(1), 7);
}

#[test]
fn a_peer_that_returns_is_used_although_nothing_was_written() {
    let mut pair = Pair::open_on_one();
    pair.world.pool.set_down(2, false);
    pair.idle();
    assert_eq!(pair.lose(1), 0);
}

#[test]
fn a_peer_that_returns_is_used_although_the_others_make_all_copies() {
    let mut world = World::new(4, 2);
    (3..=4).for_each(|number| world.pool.set_down(number, true));
    let volume = world.open();
    world.run(async { volume.write(0, pattern(7, 8), true).await.unwrap() });
    for (returned, excluded) in [(3, vec![peer(4)]), (4, vec![])] {
        world.pool.set_down(returned, false);
        world.run(async { tokio::time::sleep(NOTICED).await });
        let windows = world.metadata("v").windows;
        assert!(windows.iter().all(|it| it.excluded.iter().eq(&excluded)), "{windows:?}");
        world.run(async { tokio::time::sleep(NOTICED).await });
        assert_eq!(world.metadata("v").windows, windows, "the log moves only once");
    }
}

#[test]
fn the_log_moves_less_and_less_often_onto_a_peer_that_fails_every_write() {
    let mut world = World::new(3, 2);
    let volume = world.open();
    let mut moves = 0;
    for round in 0..100 {
        world.pool.set_down(3, true);
        world.run(async { volume.write(0, pattern(round, SECTORS), true).await.unwrap() });
        world.pool.set_down(3, false);
        world.run(async { tokio::time::sleep(Duration::from_secs(6)).await });
        moves += u32::from(world.metadata("v").windows.last().unwrap().excluded.is_empty());
    }
    assert_eq!(moves, 6, "in ten minutes");
}

#[test]
fn a_peer_that_returns_does_not_make_flushes_wait_for_the_metadata() {
    let mut pair = Pair::open_on_one();
    pair.write(7);
    pair.world.meta.set_reachable(false);
    pair.world.pool.set_down(2, false);
    pair.idle();
    let write = pair.volume.as_ref().unwrap().write(0, pattern(8, 8), true);
    let flushed = pair.world.run(async { timeout(Duration::from_secs(1), write).await });
    flushed.expect("the old window still does").unwrap();
    pair.world.meta.set_reachable(true);
    pair.idle();
    assert_eq!(pair.lose(1), 8);
}

#[test]
fn writes_after_an_idle_log_has_moved_are_recovered() {
    let mut pair = Pair::open_on_one();
    pair.world.pool.set_down(2, false);
    pair.idle();
    pair.write(8);
    assert_eq!(pair.lose(1), 8);
    // The log has moved twice: peer 1 is away now.
    pair.write(9);
    pair.world.pool.set_down(1, false);
    pair.idle();
    assert_eq!(pair.lose(2), 9);
}

#[test]
fn a_peer_that_was_restarted_gets_the_end_of_an_idle_log_again() {
    for seed in seeds() {
        let mut world = World::new(2, 2);
        let volume = world.open();
        world.run(async {
            volume.write(0, pattern(7, 8), true).await.unwrap();
            // Not flushed: the power loss may tear it.
            volume.write(4096, pattern(8, 64), false).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        });
        world.pool.crash(2, &mut StdRng::seed_from_u64(seed));
        let mut pair = Pair { world, volume: Some(volume) };
        pair.idle();
        assert_eq!(pair.lose(1), 7, "seed {seed}");
    }
}

#[test]
fn a_peer_that_was_given_up_does_not_keep_the_volume_closed() {
    let mut pair = Pair::open_on_one();
    for number in 1..=2 {
        let peer = Peer::new(peer(number), format!("host-{number}:1"), String::new(), 100);
        pair.world.execute(Command::RegisterPeer(peer));
    }
    pair.world.pool.set_down(2, false);
    pair.world.pool.complete_copies();
    // Before the writer notices that peer 2 is back.
    pair.write(7);
    pair.world.runtime = None;
    pair.world.pool.set_down(1, true);
    assert!(pair.world.try_open().is_err(), "the log is on peer 1");

    let ring = Ring {
        version: RingVersion(2),
        kind: RingKind::Mod,
        replication: 2,
        members: vec![RingMember::new(peer(2), 1, String::new())],
        split: None,
    };
    pair.world.execute(Command::SetRing(ring));
    assert!(pair.world.try_open().is_err(), "it may come back");
    pair.world.execute(Command::GiveUpPeer(peer(1)));
    assert_eq!(pair.lose(1), 0, "the state before");
}

/// A volume with its own number of copies in a ring that has another one. It was written and opened again, its
/// map is in memory, and all copies of the data on these peers are damaged.
fn damaged(replication: usize, copies: u32, on: &[u128]) -> (World, Volume, Vec<u128>) {
    let mut world = World::new(3, replication);
    let spec = Some(format!("rep={copies}").parse().unwrap());
    world.execute(Command::CreateVolume { name: "own".into(), size: 1 << 18, spec, key: None });
    let services = world.services();
    let options = || Options { map_bytes: 1 << 20, ..World::options() };
    let volume = world.client().block_on(async {
        let volume = open(services.clone(), "own", options()).await.unwrap();
        volume.write(0, pattern(3, 8), false).await.unwrap();
        volume.close().await.unwrap();
        let volume = open(services, "own", options()).await.unwrap();
        volume.read(4096, 4096).await.unwrap();
        volume
    });
    let mut rng = StdRng::seed_from_u64(1);
    let mut hit = on.to_vec();
    hit.retain(|number| world.pool.damage(*number, BlockKind::Data, &mut rng) > 0);
    (world, volume, hit)
}

#[test]
fn a_read_fails_when_all_copies_that_the_volume_has_are_damaged() {
    let (world, volume, holder) = damaged(3, 1, &[1, 2, 3]);
    let other = (1..=3).find(|number| !holder.contains(number)).unwrap();
    world.pool.set_down(other, true);
    let result = world.run(async { timeout(Duration::from_secs(60), volume.read(0, 4096)).await });
    let result = result.expect("it does not wait for a peer without a copy");
    assert!(matches!(result, Err(Error::Damaged { .. })), "{result:?}");
}

#[test]
fn a_read_waits_for_the_third_copy_in_a_ring_of_two() {
    let (world, volume, _) = damaged(2, 3, &[1, 2]);
    world.pool.set_down(3, true);
    let early = world.run(async { timeout(Duration::from_secs(5), volume.read(0, 4096)).await });
    assert!(early.is_err(), "the third copy may be intact");
    world.pool.set_down(3, false);
    assert_eq!(world.run(volume.read(0, 4096)).unwrap().concat(), pattern(3, 8));
}
