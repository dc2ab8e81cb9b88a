//! All hosts return with earlier states of their disks, each from another time. Some may not have been restored at all.
//!
//! This is the last part of a run, as it loses changes that were acknowledged. The members start one after the other, so a
//! majority may go on from an older state than a later member has. From the first new change on, all members must give
//! the same answers, and no epoch or INode index may be assigned again.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use torus_metadata::{
    AdminClient, Answer, Applied, Client, Command, MetadataService, Outcome, Query, Volume,
};
use torus_simulation::Chance;

use crate::member::{address, addresses, name};
use crate::network::dial;
use crate::restore::OldDisk;
use crate::world::World;

/// The members start in this time after they were stopped, in milliseconds.
const START_MS: std::ops::Range<u64> = 3000..10_000;
/// How long the answers are compared. All members have caught up before it ends.
const CHECK_TIME: Duration = Duration::from_secs(18);
/// The names of the volumes that are created afterwards begin with this.
const NEW: &str = "new";

/// Makes and restores the backups of the hosts.
pub(crate) struct Backups {
    rng: Chance,
    /// When each member is copied, after the faults have begun.
    due: Vec<(Duration, usize)>,
    begun: Option<Duration>,
    copies: Vec<OldDisk>,
}

impl Backups {
    pub(crate) fn new(world: &World) -> Self {
        let rng = Chance::new(world.seed, "backups");
        let members = (0..world.swarm.members).filter(|_| world.swarm.rolls_back);
        let due = members.map(|member| (rng.millis(0..18_000), member)).collect();
        Self { rng, due, begun: None, copies: Vec::new() }
    }

    /// Makes the copies that are due.
    pub(crate) fn make(&mut self, world: &World, now: Duration) -> io::Result<()> {
        let since = now - *self.begun.get_or_insert(now);
        for (_, member) in self.due.extract_if(.., |(at, _)| *at <= since) {
            self.copies.push(OldDisk::of(world, member, "backup")?);
        }
        Ok(())
    }

    /// When a member starts again.
    pub(crate) fn downtime(&self) -> Duration {
        self.rng.millis(START_MS)
    }

    /// Replaces the disks of the members, which are stopped now.
    pub(crate) fn restore(&mut self, world: &World) -> io::Result<()> {
        world.trace.sometimes("all hosts went back to different times");
        self.copies.drain(..).try_for_each(|copy| copy.restore(world))
    }
}

/// The volumes according to one member.
pub(crate) async fn volumes(client: &Client) -> Option<Vec<Volume>> {
    match client.query(Query::Volumes).await {
        Ok(Answer::Volumes { volumes, .. }) => Some(volumes),
        _ => None,
    }
}

/// Uses the cluster after its hosts were restored. `before`: the volumes as they were last.
pub(crate) async fn check(world: &World, before: &[Volume]) {
    let client = Client::over(dial(), addresses(world)).with_deadline(Duration::from_secs(2));
    let admin = AdminClient::over(dial(), addresses(world));
    let (mut created, mut restored) = (Vec::new(), None);
    let end = world.trace.now() + CHECK_TIME;
    for round in 1_u64.. {
        if world.trace.now() > end {
            break;
        }
        let name = format!("{NEW}{round}");
        let create = Command::CreateVolume { name, size: round << 24, spec: None, key: None };
        if let Ok(Applied { outcome: Outcome::Volume(volume), .. }) = client.execute(create).await {
            created.push(volume);
        }
        if !created.is_empty() {
            compare(world, &created, &mut restored).await;
        }
        if round.is_multiple_of(8) {
            // There may be no successor yet.
            drop(admin.transfer_leader(None).await);
        }
    }
    if restored.is_none() {
        world.trace.violation("the restored hosts have taken no change");
    }
    check_names(world, before).await;
}

/// What does not change by itself in the volumes that were restored.
type Restored = BTreeSet<(String, u64, u64)>;

/// Asks every member for the volumes.
async fn compare(world: &World, created: &[Volume], restored: &mut Option<Restored>) {
    let ask = async |member| {
        let client = Client::over(dial(), [address(member)]);
        (member, volumes(&client.with_deadline(Duration::from_millis(400))).await)
    };
    for (member, found) in futures::future::join_all((0..world.swarm.members).map(ask)).await {
        let Some(found) = found else { continue };
        if let Some(missing) = created.iter().find(|volume| !found.contains(volume)) {
            world.trace.violation(format!("{} lacks the volume {}", name(member), missing.name));
        }
        let old = found.into_iter().filter(|volume| !volume.name.starts_with(NEW));
        let old: Restored = old.map(|it| (it.name, it.epoch.0, it.inode_index.0)).collect();
        let first = restored.get_or_insert_with(|| old.clone());
        if old != *first {
            world.trace.violation(format!("{} has {old:?}, others {first:?}", name(member)));
        }
    }
}

/// Checks that a writer gets numbers that no writer had before.
async fn check_names(world: &World, before: &[Volume]) {
    let client = Client::over(dial(), addresses(world));
    let execute = async |command: Command| loop {
        if let Ok(applied) = client.execute(command.clone()).await {
            break applied.outcome;
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    };
    let open = Command::OpenSession { owner: "operator".to_owned(), ttl_ms: 60_000, origin: None };
    let Outcome::Session(session) = execute(open).await else { return };
    for old in before {
        let volume = old.id;
        let lock = Command::LockVolume { volume, session, writer: None, former: None };
        let Outcome::Epoch(epoch) = execute(lock).await else { return };
        let reserve = Command::ReserveINodes { volume, epoch, count: 1 };
        let Outcome::INode(inode) = execute(reserve).await else { return };
        if epoch <= old.epoch || inode <= old.inode_index {
            world.trace.violation(format!("{epoch:?} or {inode:?} of {} is not new", old.name));
        }
    }
}
