//! A broken invariant stops one volume, and loses nothing that was flushed.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

static HAS_CLOCK: AtomicBool = AtomicBool::new(true);

#[test]
fn a_panic_of_a_writer_stops_only_its_volume() {
    let mut world = World::new(3, 2);
    world.execute(Command::CreateVolume { name: "w".into(), size: 4096, spec: None, key: None });
    let services = world.services();
    world.client().block_on(async {
        let other = open(services.clone(), "w", World::options()).await.unwrap();
        // A writer reads the clock when it begins a checkpoint.
        let wall_clock = || {
            assert!(HAS_CLOCK.load(Ordering::Relaxed), "no clock");
            (World::options().wall_clock)()
        };
        let options = Options { wall_clock, ..World::options() };
        let volume = open(services, "v", options).await.unwrap();
        volume.write(0, pattern(1, 8), true).await.unwrap();

        HAS_CLOCK.store(false, Ordering::Relaxed);
        let error = volume.checkpoint().await.unwrap_err().to_string();

        assert!(error.contains("a bug in Torus") && error.contains("no clock"), "{error}");
        let flushed = volume.flush().await;
        assert!(matches!(flushed, Err(Error::Bug { .. })), "{flushed:?}");
        other.write(0, pattern(2, 8), true).await.unwrap();
        other.close().await.unwrap();
    });
    let volume = world.open();
    assert_eq!(world.run(read_all(&volume))[..9], [1, 1, 1, 1, 1, 1, 1, 1, 0]);
}
