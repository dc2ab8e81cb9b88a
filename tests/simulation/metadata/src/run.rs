//! One run of a seed: the group is formed, faults are injected, everything is repaired, and then
//! the group must recover completely.

use std::fs;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use torus_simulation::Report;
use turmoil::Sim;

use crate::mutation::Mutation;
use crate::nemesis::Nemesis;
use crate::world::World;
use crate::{client, entropy, member, operator};

/// The simulation step. Messages take at least as long.
pub(crate) const STEP: Duration = Duration::from_millis(5);
/// Limit for forming the group.
const FORMING_TIMEOUT: Duration = Duration::from_secs(60);
/// Limit for the return of all members and the single fault after that.
const SINGLE_FAULT_TIMEOUT: Duration = Duration::from_secs(120);
/// Limit for the recovery of the service after all repairs, and again for all members to reach the
/// same state.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// Runs a seed. Only once per process, because the randomness of all libraries depends on it.
pub(crate) fn simulate(seed: u64, mutation: Option<Mutation>, is_verbose: bool) -> Report {
    if is_verbose {
        // Prints the members' own log between the events.
        let log = tracing_subscriber::fmt().without_time().with_ansi(false);
        log.with_max_level(tracing::Level::INFO).init();
    }
    entropy::seed(seed);
    entropy::set_clock(Duration::ZERO);
    if let Some(mutation) = mutation {
        mutation.plant();
    }
    let world = World::new(seed, mutation, is_verbose);
    if is_verbose {
        println!("{:#?}", world.swarm);
    }
    let folder = folder();
    let run = AssertUnwindSafe(|| run(&world, &folder));
    if let Err(error) = panic::catch_unwind(run).unwrap_or(Ok(())) {
        world.trace.violation(error);
    }
    if let Err(error) = fs::remove_dir_all(&folder) {
        world.trace.violation(format!("cannot remove {}: {error}", folder.display()));
    }
    world.trace.finish(seed, world.trace.now_ms())
}

/// The folder for snapshots; in memory if possible.
pub(crate) fn folder() -> PathBuf {
    let memory = Path::new("/dev/shm");
    let parent = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    parent.join(format!("torus-simulate-metadata-{}", std::process::id()))
}

/// The hosts, and their faults.
struct Run<'a> {
    world: &'a World,
    sim: Sim<'a>,
    nemesis: Nemesis,
}

impl Run<'_> {
    /// Runs until `done`, a violation, or the end of `time`. Returns whether it was not the last.
    fn until(&mut self, time: Duration, done: impl Fn(&World) -> bool) -> Result<bool, String> {
        let Self { world, sim, nemesis } = self;
        let end = sim.elapsed() + time;
        while !(world.trace.has_failed() || done(world)) {
            if sim.elapsed() >= end {
                return Ok(false);
            }
            sim.step().map_err(|error| format!("a host ended: {error}"))?;
            entropy::set_clock(sim.elapsed());
            nemesis.act(sim);
            if world.faults_are_over() && !world.is_rolled_back() {
                nemesis.repair_all(sim);
            }
        }
        Ok(true)
    }

    /// As [`until`](Self::until), but the end of `time` is the error `otherwise`.
    fn expect(
        &mut self,
        time: Duration,
        done: impl Fn(&World) -> bool,
        otherwise: &str,
    ) -> Result<(), String> {
        if self.until(time, done)? { Ok(()) } else { Err(otherwise.to_owned()) }
    }
}

fn run(world: &Arc<World>, folder: &Path) -> Result<(), String> {
    let mut run = Run { world, sim: build(world, folder), nemesis: Nemesis::new(world) };
    run.expect(FORMING_TIMEOUT, World::is_formed, "the group was not formed")?;
    run.until(world.swarm.fault_time, |_| false)?;
    world.trace.note_text("all faults are repaired");
    world.end_faults();
    run.expect(RECOVERY_TIMEOUT, World::is_verified, "the service did not recover")?;
    run.expect(SINGLE_FAULT_TIMEOUT, World::has_survived, "the group was not complete again")?;
    run.expect(RECOVERY_TIMEOUT, are_equal, "the members did not reach the same state")?;
    if world.trace.has_failed() {
        return Ok(());
    }
    world.history.check(world);
    if world.swarm.rolls_back {
        run.nemesis.roll_back(&mut run.sim);
        let is_finished = |world: &World| world.is_finished.load(Ordering::Relaxed);
        run.expect(RECOVERY_TIMEOUT, is_finished, "the restored hosts did not recover")?;
        run.expect(RECOVERY_TIMEOUT, are_equal, "the restored members differ for good")?;
    }
    Ok(())
}

fn build<'a>(world: &'a Arc<World>, folder: &'a Path) -> Sim<'a> {
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(world.seed)
        .tick_duration(STEP)
        .simulation_duration(Duration::from_secs(100_000))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(Duration::from_millis(world.swarm.latency_ms))
        .tcp_capacity(1024);
    let mut sim = builder.build();
    for number in 0..world.swarm.members {
        sim.host(member::name(number), move || {
            member::run(Arc::clone(world), number, folder.join(member::name(number)))
        });
    }
    for number in 0..world.swarm.clients {
        sim.host(format!("c{number}"), move || client::run(Arc::clone(world), number));
    }
    sim.host("operator", move || operator::run(Arc::clone(world)));
    sim
}

/// Whether all members have the same state, byte by byte.
fn are_equal(world: &World) -> bool {
    let image = |number| world.member(number).map(|member| member.image());
    let Some(first) = image(0) else { return false };
    let equal = (1..world.swarm.members).all(|number| image(number).is_some_and(|it| it == first));
    if equal {
        world.trace.note_text(&format!("all members have the same state: {} bytes", first.len()));
    }
    equal
}
