//! The disk of a member is restored from an older copy, such as the snapshot of a virtual machine.
//!
//! The member has then forgotten entries and votes, and does not know it. Raft survives that only if
//! all other members have everything, as when one of them is replaced. So there are no other faults
//! for a while before and after it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use torus_simulation::Chance;

use crate::disk::Image;
use crate::member::name;
use crate::run::folder;
use crate::world::World;

/// Time for the other members to elect a leader and to get everything.
const SETTLED: Duration = Duration::from_secs(5);
/// Time for the restored member to get everything again.
const CAUGHT_UP: Duration = Duration::from_secs(6);

/// What the nemesis has to do about it.
pub(crate) enum Task {
    /// Nothing.
    None,
    /// Inject no other fault now.
    Wait,
    /// Stop this member, and [restore](Restorer::restore) its disk.
    Restore(usize),
}

/// Restores the disk of one member, once in a run.
pub(crate) struct Restorer {
    rng: Chance,
    step: Step,
    /// When all members should have which revision.
    goal: (Duration, u64),
}

enum Step {
    /// The copy will be made then.
    Copy(Duration),
    /// The copy will be used then or later.
    Use(OldDisk, Duration),
    /// The last fault was repaired then.
    Settle(OldDisk, Duration),
    /// It is used. There may be other faults from then on.
    Used(Duration),
}

/// What a member had.
pub(crate) struct OldDisk {
    member: usize,
    log: Image,
    /// The folder with its snapshots.
    folder: PathBuf,
}

impl Restorer {
    pub(crate) fn new(world: &World) -> Self {
        let rng = Chance::new(world.seed, "restorer");
        let first = match world.swarm.restores && !world.swarm.replaces {
            true => rng.millis(1000..8000),
            false => Duration::MAX,
        };
        Self { rng, step: Step::Copy(first), goal: Default::default() }
    }

    /// Whether a member lacks what another had a second ago. The simulated network sends nothing again, so a snapshot that
    /// was begun during a cut holds its member up long after the repair.
    fn has_straggler(&mut self, world: &World, now: Duration) -> bool {
        if now < self.goal.0 {
            return false;
        }
        let applied = || world.applied.iter().map(|it| it.load(Ordering::Relaxed));
        let next = (now + Duration::from_secs(1), applied().max().unwrap_or(0));
        let (_, goal) = std::mem::replace(&mut self.goal, next);
        applied().any(|revision| revision < goal)
    }

    /// Takes the next step. `has_faults`: some are not repaired yet.
    pub(crate) fn next(
        &mut self,
        world: &World,
        now: Duration,
        has_faults: bool,
    ) -> io::Result<Task> {
        let has_faults = self.has_straggler(world, now) || has_faults;
        let step = std::mem::replace(&mut self.step, Step::Copy(Duration::MAX));
        let (step, task) = match step {
            Step::Copy(at) if now >= at => {
                let members = world.swarm.members as u64;
                let member = usize::try_from(self.rng.within(0..members)).unwrap_or(0);
                let copy = OldDisk::of(world, member, "copy")?;
                (Step::Use(copy, now + self.rng.millis(1000..6000)), Task::None)
            }
            Step::Use(copy, at) if now >= at => (Step::Settle(copy, now), Task::Wait),
            Step::Settle(copy, _) if has_faults => (Step::Settle(copy, now), Task::Wait),
            Step::Settle(copy, since) if now >= since + SETTLED => {
                let member = copy.member;
                (Step::Settle(copy, since), Task::Restore(member))
            }
            Step::Settle(copy, since) => (Step::Settle(copy, since), Task::Wait),
            Step::Used(until) if now < until => (Step::Used(until), Task::Wait),
            step => (step, Task::None),
        };
        self.step = step;
        Ok(task)
    }

    /// Replaces the disk of the member, which is stopped now.
    pub(crate) fn restore(&mut self, world: &World, now: Duration) -> io::Result<()> {
        let step = std::mem::replace(&mut self.step, Step::Used(now + CAUGHT_UP));
        let Step::Settle(copy, _) = step else { return Ok(()) };
        world.trace.sometimes("a disk was restored from an older copy");
        copy.restore(world)
    }
}

impl OldDisk {
    /// `kind` tells the copies of one member apart.
    pub(crate) fn of(world: &World, member: usize, kind: &str) -> io::Result<Self> {
        world.trace.note_text(&format!("the disk of {} is copied", name(member)));
        let from = folder().join(name(member));
        let to = from.with_extension(kind);
        copy_all(&from, &to)?;
        Ok(Self { member, log: world.disks[member].copy(), folder: to })
    }

    /// Replaces the disk of its member, which is stopped.
    pub(crate) fn restore(self, world: &World) -> io::Result<()> {
        world.trace.note_text(&format!("the disk of {} is restored", name(self.member)));
        world.disks[self.member].restore(self.log);
        let folder = folder().join(name(self.member));
        fs::remove_dir_all(&folder)?;
        fs::rename(self.folder, folder)
    }
}

fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let (from, to) = {
            let entry = entry?;
            (entry.path(), to.join(entry.file_name()))
        };
        if from.is_dir() {
            copy_all(&from, &to)?;
        } else {
            fs::copy(from, to)?;
        }
    }
    Ok(())
}
