//! Injects faults: kills processes, cuts and slows connections, and breaks disks. Repairs
//! everything later.
//!
//! It acts between two steps of the simulation, when no host is running. Each fault is repaired
//! after a while, so faults overlap in many ways.

use std::sync::Arc;
use std::time::Duration;

use torus_simulation::Chance;
use turmoil::Sim;

use crate::disk::{DiskMode, NEARLY_FULL};
use crate::member::name;
use crate::restore::{Restorer, Task};
use crate::rollback::Backups;
use crate::run::folder;
use crate::world::{Loss, World};

pub(crate) struct Nemesis {
    world: Arc<World>,
    rng: Chance,
    next: Duration,
    /// The repairs that are due, with their times.
    repairs: Vec<(Duration, Repair)>,
    /// Members that are down.
    down: Vec<usize>,
    restorer: Restorer,
    backups: Backups,
}

/// How a fault is repaired.
#[derive(Clone, Debug)]
enum Repair {
    Start(usize),
    StartClient(usize),
    Reconnect(Vec<(String, String)>),
    Disk(usize),
    FreeSpace(usize),
    SlowLink(String, String),
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    CrashAll,
    CrashClient,
    CutClient,
    CutLink,
    Partition,
    OneWay,
    Isolate,
    Delay,
    SlowLink,
    SlowDisk,
    StalledDisk,
    FailedSync,
    FullDisk,
}

impl Nemesis {
    pub(crate) fn new(world: &Arc<World>) -> Self {
        let rng = Chance::new(world.seed, "nemesis");
        let world = Arc::clone(world);
        let restorer = Restorer::new(&world);
        let backups = Backups::new(&world);
        let (next, repairs, down) = (Duration::ZERO, Vec::new(), Vec::new());
        Self { world, rng, next, repairs, down, restorer, backups }
    }

    /// Injects and repairs the faults that are due.
    pub(crate) fn act(&mut self, sim: &mut Sim<'_>) {
        let now = sim.elapsed();
        let (due, later): (Vec<_>, _) =
            std::mem::take(&mut self.repairs).into_iter().partition(|(at, _)| *at <= now);
        self.repairs = later;
        for (_, repair) in due {
            self.repair(sim, repair);
        }
        for member in self.world.take_failed() {
            self.kill(sim, member, now + self.rng.millis(100..2000));
        }
        for (member, loss) in self.world.take_losses() {
            self.kill(sim, member, now + self.rng.millis(100..4000));
            self.note(&format!("m{member} loses data: {loss:?}"));
            match loss {
                Loss::Folder => self.wipe(member),
                Loss::PartOfLog => self.world.disks[member].damage(),
            }
        }
        let voted = self.world.take_voted();
        if self.world.faults_are_over() || !self.world.is_formed() {
            return;
        }
        if let Err(error) = self.backups.make(&self.world, now) {
            self.world.trace.violation(format!("cannot copy a disk: {error}"));
        }
        let has_faults = !self.repairs.is_empty();
        match self.restorer.next(&self.world, now, has_faults) {
            Ok(Task::None) => {}
            Ok(Task::Wait) => return,
            Ok(Task::Restore(member)) => {
                self.kill(sim, member, now + self.rng.millis(50..1500));
                if let Err(error) = self.restorer.restore(&self.world, now) {
                    self.world.trace.violation(format!("cannot restore a disk: {error}"));
                }
                return;
            }
            Err(error) => self.world.trace.violation(format!("cannot copy a disk: {error}")),
        }
        for member in voted {
            if self.rng.percent(self.world.swarm.dies_after_vote) {
                self.kill_voter(sim, member, now);
            }
        }
        if now >= self.next {
            if self.next > Duration::ZERO
                && let Some(fault) = self.pick()
            {
                self.inject(sim, fault, now);
            }
            self.next = now + self.rng.millis(300..2500);
        }
    }

    /// Restores all hosts from their backups.
    pub(crate) fn roll_back(&mut self, sim: &mut Sim<'_>) {
        self.world.set_rolled_back();
        for member in 0..self.world.swarm.members {
            self.kill(sim, member, sim.elapsed() + self.backups.downtime());
        }
        if let Err(error) = self.backups.restore(&self.world) {
            self.world.trace.violation(format!("cannot restore a disk: {error}"));
        }
    }

    /// Repairs all faults at once, and finishes the upgrade.
    pub(crate) fn repair_all(&mut self, sim: &mut Sim<'_>) {
        for member in 0..self.world.swarm.members {
            if self.world.upgrade.is_old(member) {
                self.kill(sim, member, sim.elapsed());
            }
        }
        for (_, repair) in std::mem::take(&mut self.repairs) {
            self.repair(sim, repair);
        }
    }

    fn pick(&self) -> Option<Fault> {
        let faults = &self.world.swarm.faults;
        let weights = [
            (Fault::Crash, faults.crash),
            (Fault::CrashAll, faults.crash_all),
            (Fault::CrashClient, faults.crash_client),
            (Fault::CutClient, faults.cut_client),
            (Fault::CutLink, faults.cut_link),
            (Fault::Partition, faults.partition),
            (Fault::OneWay, faults.one_way),
            (Fault::Isolate, faults.isolate),
            (Fault::Delay, faults.delay),
            (Fault::SlowLink, faults.slow_link),
            (Fault::SlowDisk, faults.slow_disk),
            (Fault::StalledDisk, faults.stalled_disk),
            (Fault::FailedSync, faults.failed_sync),
            (Fault::FullDisk, faults.full_disk),
        ];
        let total: u64 = weights.iter().map(|(_, weight)| weight).sum();
        let mut left = self.rng.within(0..total.max(1));
        weights.into_iter().find_map(|(fault, weight)| {
            if left < weight {
                return Some(fault);
            }
            left -= weight;
            None
        })
    }

    fn inject(&mut self, sim: &mut Sim<'_>, fault: Fault, now: Duration) {
        let members = self.world.swarm.members;
        let member = self.member();
        let end = now + self.rng.millis(300..6000);
        match fault {
            Fault::Crash => self.crash(sim, member, now + self.rng.millis(50..5000)),
            Fault::CrashAll => {
                self.world.trace.sometimes("all members crashed at once");
                for member in 0..members {
                    self.kill(sim, member, now + self.rng.millis(50..2000));
                }
            }
            Fault::CrashClient => self.kill_client(sim, now + self.rng.millis(50..3000)),
            Fault::CutClient => self.cut_client(sim, now + self.rng.millis(1000..12_000)),
            Fault::CutLink => self.cut_link(sim, member, now + self.rng.millis(1000..12_000)),
            Fault::Partition => {
                self.world.trace.sometimes("a partition");
                let minority: Vec<_> = (0..members).filter(|_| self.rng.percent(40)).collect();
                let is_in = |member: &usize| minority.contains(member);
                let pairs = pairs(members).filter(|(a, b)| is_in(a) != is_in(b)).collect();
                self.cut(sim, pairs, end);
            }
            Fault::OneWay => {
                let other = self.member();
                if member != other {
                    self.world.trace.sometimes("a one-way partition");
                    self.note(&format!("no messages from m{member} to m{other}"));
                    sim.partition_oneway(name(member), name(other));
                    self.repairs.push((end, Repair::Reconnect(vec![(name(member), name(other))])));
                }
            }
            Fault::Isolate => {
                self.world.trace.sometimes("an isolated member");
                let pairs = pairs(members).filter(|(a, b)| *a == member || *b == member).collect();
                self.cut(sim, pairs, end);
            }
            Fault::Delay => {
                let other = self.member();
                if member != other {
                    self.world.trace.sometimes("delayed messages");
                    self.note(&format!("delayed messages between m{member} and m{other}"));
                    sim.hold(name(member), name(other));
                    self.repairs.push((end, Repair::Reconnect(vec![(name(member), name(other))])));
                }
            }
            Fault::SlowLink => {
                let other = self.member();
                if member != other {
                    self.note(&format!("slow link between m{member} and m{other}"));
                    let most = self.rng.millis(200..1500);
                    sim.set_link_max_message_latency(name(member), name(other), most);
                    self.repairs.push((end, Repair::SlowLink(name(member), name(other))));
                }
            }
            Fault::SlowDisk => {
                self.world.trace.sometimes("a slow disk");
                self.set_disk_mode(member, DiskMode::Slow(self.rng.within(20..400)), end);
            }
            Fault::StalledDisk => {
                self.world.trace.sometimes("a stalled disk");
                let end = now + self.rng.millis(3000..12_000);
                self.set_disk_mode(member, DiskMode::StalledUntil(end), end);
            }
            Fault::FailedSync => self.world.disks[member].fail_next(),
            Fault::FullDisk => self.fill_disk(member, end),
        }
    }

    /// Kills a member, or its whole machine or zone.
    fn crash(&mut self, sim: &mut Sim<'_>, member: usize, until: Duration) {
        let together = self.world.swarm.layout.together(member);
        let is_whole = together.len() > 1 && self.rng.percent(50);
        for member in together.into_iter().filter(|other| is_whole || *other == member) {
            self.kill(sim, member, until);
        }
    }

    /// Kills a member right after it has voted, and restarts it where it can reach only one other
    /// member. If it has lost its vote, it may vote again.
    fn kill_voter(&mut self, sim: &mut Sim<'_>, member: usize, now: Duration) {
        self.world.trace.sometimes("a voter crashed");
        self.kill(sim, member, now + self.rng.millis(5..150));
        let reachable = self.member();
        let others = (0..self.world.swarm.members).filter(|o| *o != reachable && *o != member);
        let pairs: Vec<_> = others.map(|other| (member, other)).collect();
        self.cut(sim, pairs, now + self.rng.millis(500..4000));
        if reachable != member {
            // Ends earlier partitions between them.
            sim.repair(name(member), name(reachable));
        }
    }

    fn kill(&mut self, sim: &mut Sim<'_>, member: usize, until: Duration) {
        if self.down.contains(&member) {
            return;
        }
        self.note(&format!("m{member} crashes"));
        self.world.trace.sometimes("a member crashed");
        sim.crash(name(member));
        self.world.disks[member].crash();
        self.down.push(member);
        self.repairs.push((until, Repair::Start(member)));
    }

    /// Deletes the data of a stopped member.
    fn wipe(&self, member: usize) {
        self.world.disks[member].wipe();
        let folder = folder().join(name(member));
        if let Err(error) = std::fs::remove_dir_all(&folder)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            self.world.trace.violation(format!("cannot delete {}: {error}", folder.display()));
        }
    }

    fn kill_client(&mut self, sim: &mut Sim<'_>, until: Duration) {
        let client = self.rng.within(0..self.world.swarm.clients as u64);
        let client = usize::try_from(client).unwrap_or(0);
        let is_down =
            |repair: &(Duration, Repair)| matches!(repair.1, Repair::StartClient(c) if c == client);
        if self.repairs.iter().any(is_down) {
            return;
        }
        self.note(&format!("c{client} crashes"));
        self.world.trace.sometimes("a client crashed");
        sim.crash(format!("c{client}"));
        self.repairs.push((until, Repair::StartClient(client)));
    }

    /// If this lasts long enough, the client's session expires.
    fn cut_client(&mut self, sim: &mut Sim<'_>, until: Duration) {
        let client = self.client();
        self.world.trace.sometimes("a client was cut off");
        self.note(&format!("{client} is cut off"));
        let pairs: Vec<_> =
            (0..self.world.swarm.members).map(|member| (client.clone(), name(member))).collect();
        for (client, member) in &pairs {
            sim.partition(client.as_str(), member.as_str());
        }
        self.repairs.push((until, Repair::Reconnect(pairs)));
    }

    /// One client cannot reach one member; all others can.
    fn cut_link(&mut self, sim: &mut Sim<'_>, member: usize, until: Duration) {
        self.world.trace.sometimes("a client lost its link to one member");
        let client = self.client();
        self.note(&format!("{client} cannot reach m{member}"));
        sim.partition(client.as_str(), name(member));
        self.repairs.push((until, Repair::Reconnect(vec![(client, name(member))])));
    }

    fn fill_disk(&mut self, member: usize, until: Duration) {
        self.world.trace.sometimes("a full disk");
        let free = *self.rng.pick(&[NEARLY_FULL, NEARLY_FULL, 0]);
        self.note(&format!("the disk of m{member} has {free} bytes left"));
        self.world.disks[member].set_free(free);
        self.repairs.push((until, Repair::FreeSpace(member)));
    }

    fn cut(&mut self, sim: &mut Sim<'_>, pairs: Vec<(usize, usize)>, until: Duration) {
        self.note(&format!("cut: {pairs:?}"));
        for (a, b) in &pairs {
            sim.partition(name(*a), name(*b));
        }
        let named = pairs.into_iter().map(|(a, b)| (name(a), name(b))).collect();
        self.repairs.push((until, Repair::Reconnect(named)));
    }

    fn set_disk_mode(&mut self, member: usize, mode: DiskMode, until: Duration) {
        self.note(&format!("the disk of m{member}: {mode:?}"));
        self.world.disks[member].set_mode(mode);
        self.repairs.push((until, Repair::Disk(member)));
    }

    fn repair(&mut self, sim: &mut Sim<'_>, repair: Repair) {
        match repair {
            Repair::Start(member) => {
                self.down.retain(|other| *other != member);
                sim.bounce(name(member));
            }
            Repair::StartClient(client) => sim.bounce(format!("c{client}")),
            Repair::Reconnect(pairs) => {
                self.note(&format!("repaired: {pairs:?}"));
                for (a, b) in pairs {
                    // Delayed messages arrive now; those that were cut off are lost.
                    sim.release(a.clone(), b.clone());
                    sim.repair(a, b);
                }
            }
            Repair::Disk(member) => self.world.disks[member].set_mode(DiskMode::Normal),
            Repair::FreeSpace(member) => self.world.disks[member].set_free(u64::MAX),
            Repair::SlowLink(a, b) => {
                let most = Duration::from_millis(self.world.swarm.latency_ms);
                sim.set_link_max_message_latency(a, b, most);
            }
        }
    }

    fn client(&self) -> String {
        format!("c{}", self.rng.within(0..self.world.swarm.clients as u64))
    }

    fn member(&self) -> usize {
        usize::try_from(self.rng.within(0..self.world.swarm.members as u64)).unwrap_or(0)
    }

    fn note(&self, what: &str) {
        self.world.trace.note_text(&format!("nemesis: {what}"));
    }
}

fn pairs(members: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..members).flat_map(move |a| (a + 1..members).map(move |b| (a, b)))
}
