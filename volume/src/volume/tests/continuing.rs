//! The process that uses a volume is killed or cut off, and others open the volume.

use torus_blockstore::SimDisk;

use super::*;
use crate::JournalDirectory;

/// The memory of a client's host, which outlives processes.
struct Host(SimDisk);

impl Host {
    fn new() -> Self {
        Self(SimDisk::new(1, 1 << 30))
    }

    /// Options for the next process. The former one was killed.
    fn options(&mut self) -> Options {
        self.0 = self.0.after_kill();
        let (disk, path) = (self.0.shared(), "/journal".into());
        let journal = JournalDirectory { disk, path, reserved: 0, protect: |_| Ok(()) };
        Options { journal: Some(journal), ..World::options() }
    }
}

impl World {
    pub(super) fn open_with(&mut self, options: Options) -> Result<Volume, OpenError> {
        let services = self.services();
        self.client().block_on(open(services, "v", options))
    }

    /// Ends the sessions of all clients, as if none had been heard of for a while.
    fn expire_all(&self) {
        let sessions = futures::executor::block_on(self.meta.query(Query::Sessions)).unwrap();
        let Answer::Sessions { sessions, .. } = sessions else { panic!("{sessions:?}") };
        sessions.iter().for_each(|session| self.meta.expire(session.id));
    }
}

fn upkeep() -> Options {
    Options { keeps_writer: true, ..World::options() }
}

async fn write(volume: &Volume, page: u64, fill: u8) {
    let data = vec![fill; PAGE as usize].into();
    volume.write(page * u64::from(PAGE), data, false).await.unwrap();
}

/// The first byte of each of the first pages.
async fn read(volume: &Volume) -> [u8; 4] {
    let bytes = volume.read(0, 4 * PAGE).await.unwrap().concat();
    std::array::from_fn(|page| bytes[page * PAGE as usize])
}

#[test]
fn upkeep_keeps_what_a_dead_client_has_not_flushed() {
    let (mut world, mut host) = (World::new(3, 2), Host::new());
    let volume = world.open_with(host.options()).unwrap();
    world.run(async {
        write(&volume, 0, 1).await;
        volume.flush().await.unwrap();
        write(&volume, 0, 2).await;
        write(&volume, 1, 3).await;
    });
    for name in ["mon", "tue"] {
        let volume = world.open_with(upkeep()).unwrap();
        world.run(async {
            assert_eq!(read(&volume).await, [1, 0, 0, 0], "this is the last flush");
            volume.snapshot(name, 0).await.unwrap();
            volume.close().await.unwrap();
        });
    }
    let volume = world.open_with(host.options()).unwrap();
    assert_eq!(world.run(read(&volume)), [2, 3, 0, 0]);
}

#[test]
fn a_client_that_was_cut_off_takes_its_volume_back() {
    let (mut world, mut host) = (World::new(3, 2), Host::new());
    let options = host.options();
    let first = world.open_with(options.clone()).unwrap();
    world.run(write(&first, 0, 1));
    let refused = world.run(open(world.services(), "v", upkeep())).unwrap_err();
    assert!(matches!(refused, OpenError::InUse { .. }), "{refused}");

    world.expire_all();
    world.run(async {
        let other = open(world.services(), "v", upkeep()).await.unwrap();
        let lost = first.flush().await.unwrap_err();
        assert!(matches!(lost, Error::TakenOver { .. }), "{lost}");
        first.close().await.unwrap_err();

        let again = open(world.services(), "v", options).await.unwrap();
        assert_eq!(read(&again).await, [1, 0, 0, 0]);
        let lost = other.snapshot("mon", 0).await.unwrap_err();
        assert!(matches!(lost, Error::TakenOver { .. }), "{lost}");
        write(&again, 1, 2).await;
        again.close().await.unwrap();
    });
}

#[test]
fn what_another_client_has_overwritten_is_not_replayed() {
    let (mut world, mut host) = (World::new(3, 2), Host::new());
    let volume = world.open_with(host.options()).unwrap();
    world.run(write(&volume, 0, 1));
    let other = world.open_with(World::options()).unwrap();
    world.run(async {
        write(&other, 0, 2).await;
        other.close().await.unwrap();
    });
    let volume = world.open_with(host.options()).unwrap();
    assert_eq!(world.run(read(&volume)), [2, 0, 0, 0]);
}
