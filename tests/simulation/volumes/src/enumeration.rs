//! Runs every short workload with a crash at every disk operation.
//!
//! Most crash bugs need only a few operations, but a crash at the right moment (Mohan and others,
//! "Finding Crash-Consistency Bugs with Bounded Black-Box Crash Testing", OSDI 2018). So all
//! workloads of up to three operations are run, and each is repeated with a power failure at each
//! disk operation. Of the unsynced data, nothing, everything or a part is left. Afterwards the
//! volume must have a prefix of the writes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use torus_volume::Volume;

use super::check;
use super::cluster::{Cluster, Tracked, volume_name};
use super::node::{End, lock};
use super::oracle::{Generation, History, SECTOR, content};
use super::run::simulate_as;
use super::swarm::Swarm;
use super::workload::{Failure, read_whole};
use super::{Context, chain};

/// One operation of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    WriteOne,
    WriteTwo,
    Overwrite,
    Trim,
    Flush,
    Checkpoint,
}

const OPERATIONS: &[Operation] = &[
    Operation::WriteOne,
    Operation::WriteTwo,
    Operation::Overwrite,
    Operation::Trim,
    Operation::Flush,
    Operation::Checkpoint,
];

/// The longest workloads, in operations.
const LONGEST: usize = 3;

/// What loses power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    /// One node, which restarts immediately. The client continues.
    One,
    /// All nodes and the client, when the chosen node reaches the operation.
    All,
}

/// The results of an enumeration.
#[derive(Debug, Default)]
pub struct Enumerated {
    pub workloads: usize,
    /// Number of runs with a crash: combinations of workload, victim, operation and remaining data.
    pub states: u64,
    pub failures: Vec<String>,
}

/// Runs all workloads with all crashes.
pub fn enumerate_crashes() -> Enumerated {
    let workloads = workloads();
    let next = AtomicUsize::new(0);
    let found = Mutex::new(Enumerated { workloads: workloads.len(), ..Enumerated::default() });
    let work = || {
        while let Some(workload) = workloads.get(next.fetch_add(1, Ordering::Relaxed)) {
            let (states, failures) = crash_everywhere(workload);
            let mut found = lock(&found);
            found.states += states;
            found.failures.extend(failures);
        }
    };
    thread::scope(|scope| {
        let threads = thread::available_parallelism().map_or(1, usize::from);
        (0..threads).for_each(|_| drop(scope.spawn(work)));
    });
    found.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn workloads() -> Vec<Vec<Operation>> {
    let mut all = Vec::new();
    let mut last = vec![Vec::new()];
    for _ in 0..LONGEST {
        last = last
            .iter()
            .flat_map(|before: &Vec<Operation>| {
                OPERATIONS.iter().map(|&operation| [&before[..], &[operation]].concat())
            })
            .collect();
        all.extend(last.iter().cloned());
    }
    all
}

/// Runs one workload with all crashes. Returns their number and the failures.
fn crash_everywhere(workload: &[Operation]) -> (u64, Vec<String>) {
    let mut states = 0;
    let mut failures = Vec::new();
    let kinds = [0, 1].map(|node| [Victim::One, Victim::All].map(|victim| (node, victim)));
    for (node, victim) in kinds.into_iter().flatten() {
        for left in [0, 1, 7] {
            // Until the workload ends before the crash.
            for operation in 0.. {
                let crash = Crash { node, victim, operation, left };
                let (report, has_crashed) = run(workload, crash);
                if let Some(violation) = report {
                    failures.push(format!("{workload:?} {crash:?}: {violation}"));
                }
                if !has_crashed {
                    break;
                }
                states += 1;
            }
        }
    }
    (states, failures)
}

#[derive(Clone, Copy, Debug)]
struct Crash {
    node: usize,
    victim: Victim,
    /// The operation of this node's disk, counted from the start of the workload.
    operation: u64,
    /// Which unsynced data is left: 0 for none, 1 for all, otherwise a random seed.
    left: u64,
}

/// Returns the violation, if there was one, and whether the crash came before the end of the
/// workload.
fn run(workload: &[Operation], crash: Crash) -> (Option<String>, bool) {
    let has_crashed = Arc::new(Mutex::new(false));
    let noted = Arc::clone(&has_crashed);
    let report = simulate_as(1, Swarm::quiet(2, 2), None, false, |context| async move {
        match run_with_crash(&context, workload, crash).await {
            Ok(has_crashed) => *lock(&noted) = has_crashed,
            Err(what) => context.trace.violation(what),
        }
        context.trace.now_ms()
    });
    let has_crashed = *lock(&has_crashed);
    (report.violation, has_crashed)
}

async fn run_with_crash(
    context: &Arc<Context>,
    workload: &[Operation],
    crash: Crash,
) -> Result<bool, String> {
    let cluster = Cluster::start(context).await.map_err(|error| chain(&error))?;
    let history = History::new(context.swarm.pages * 8);
    let tracked = cluster.track(volume_name(0), history).await.ok_or("there is no volume")?;
    let Tracked { name, history, .. } = &tracked;
    let client = cluster.client(0);
    let volume = client.open(name).await.map_err(|error| chain(&error))?;
    let found = match read_whole(&volume, history.sectors()).await {
        Ok(found) => found,
        Err(Failure::Wrong(what)) => return Err(what),
        Err(Failure::Error(error)) => return Err(chain(&error)),
    };
    let generation = history.begin(found)?;
    let first = &cluster.nodes[crash.node];
    cluster.nodes.iter().for_each(|node| node.set_crash_seed(crash.left));
    first.disk().crash_after(crash.operation);
    let crashed = async {
        while first.incarnation().is_some() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let work = execute(&volume, &generation, workload);
    let has_crashed = match crash.victim {
        Victim::All => tokio::select! {
            biased;
            () = crashed => true,
            done = timeout(Duration::from_secs(60), work) => {
                done.map_err(|_| "the workload hangs".to_owned())??;
                false
            }
        },
        Victim::One => {
            let restarted = async {
                crashed.await;
                sleep(Duration::from_millis(20)).await;
                first.start(&cluster.nodes);
                std::future::pending().await
            };
            tokio::select! {
                biased;
                () = restarted => {}
                done = timeout(Duration::from_secs(60), work) => {
                    done.map_err(|_| "the workload hangs".to_owned())??;
                }
            }
            first.incarnation().is_none() || first.has_restarted()
        }
    };
    client.kill();
    for node in &cluster.nodes {
        node.stop(End::Power);
        node.start(&cluster.nodes);
    }
    check::check_volume(&cluster, &tracked).await?;
    Ok(has_crashed)
}

async fn execute(
    volume: &Volume,
    generation: &Mutex<Generation>,
    workload: &[Operation],
) -> Result<(), String> {
    for (index, operation) in (0..).zip(workload) {
        // Page 1 is overwritten and trimmed; the others are written once.
        let (first, end) = match operation {
            Operation::WriteOne => (16 + 16 * index, 24 + 16 * index),
            Operation::WriteTwo => (16 + 16 * index, 32 + 16 * index),
            Operation::Overwrite | Operation::Trim => (8, 16),
            Operation::Flush | Operation::Checkpoint => {
                let accepted = lock(generation).accepted();
                let durable = match operation {
                    Operation::Flush => volume.flush().await,
                    _ => volume.checkpoint().await,
                };
                durable.map_err(|error| chain(&error))?;
                lock(generation).flushed(accepted)?;
                continue;
            }
        };
        let value = if *operation == Operation::Trim { 0 } else { lock(generation).fresh_value() };
        let span = lock(generation).issue(first, end, value);
        let done = match operation {
            Operation::Trim => volume.trim(first * SECTOR, (end - first) * SECTOR, false).await,
            _ => volume.write(first * SECTOR, content(first, end, value).into(), false).await,
        };
        done.map_err(|error| chain(&error))?;
        lock(generation).accept(span);
    }
    Ok(())
}
