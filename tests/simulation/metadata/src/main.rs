//! A deterministic simulation of the metadata group: real members on a simulated clock, network and
//! disks, all driven by one seed.
//!
//! openraft, the members with their log, snapshots, transport, reads, sessions and membership, the
//! state machine and the client are the real ones. turmoil gives each host its own runtime and
//! clock and carries the connections. [`disk`] loses unsynced data in a crash. [`entropy`] makes
//! the rest of the process deterministic. [`client`] is the workload, [`nemesis`] injects faults,
//! and [`linear`] checks that the results are linearizable. [`replace`] changes the members, and
//! [`single`] checks that one fault alone does not interrupt the service.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command line program")]

mod batch;
mod client;
mod disk;
mod entropy;
mod history;
mod hosts;
mod member;
mod mutation;
mod nemesis;
mod network;
mod operator;
mod replace;
mod restore;
mod run;
mod single;
mod swarm;
mod trace;
mod world;

use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use batch::Batch;
use clap::Parser;
use mutation::Mutation;
use run::{Report, simulate};

/// Only a batch of at least this many seeds has to contain every kind of event.
const COMPLETE_SEEDS: u64 = 40;

/// Runs the metadata group under simulated faults, with one process per seed.
#[derive(Parser)]
struct Arguments {
    /// Runs one seed and prints every event.
    #[arg(long, conflicts_with_all = ["from", "seeds"])]
    seed: Option<u64>,
    /// The first seed of a batch.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// The number of seeds.
    #[arg(long, value_name = "COUNT", default_value_t = 1000)]
    seeds: u64,
    /// Plants a bug that must be found; "all" plants them one after the other.
    #[arg(long, value_name = "NAME")]
    mutate: Option<Mutations>,
    /// Prints only the results.
    #[arg(long)]
    quiet: bool,
    /// Prints the results in a format for programs.
    #[arg(long)]
    report: bool,
}

#[derive(Clone)]
struct Mutations(Vec<Mutation>);

impl FromStr for Mutations {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "all" => Ok(Self(Mutation::ALL.to_vec())),
            name => Ok(Self(vec![name.parse()?])),
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mutations = arguments.mutate.as_ref().map_or(&[][..], |it| &it.0);
    let result = match (&arguments.seed, mutations) {
        (Some(seed), mutations) => Ok(run_seed(*seed, mutations.first().copied(), &arguments)),
        (None, []) => run_batch(&arguments),
        (None, mutations) => find_all(mutations, &arguments),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cannot run a seed: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run_seed(seed: u64, mutation: Option<Mutation>, arguments: &Arguments) -> bool {
    let is_verbose = !arguments.quiet && !arguments.report;
    if is_verbose {
        // Prints the members' own log between the events.
        let log = tracing_subscriber::fmt().without_time().with_ansi(false);
        log.with_max_level(tracing::Level::INFO).init();
    }
    let report = simulate(seed, mutation, is_verbose);
    if arguments.report {
        print!("{}", report.lines());
        return report.violation.is_none();
    }
    for (event, count) in &report.counters {
        println!("{count:>10}  {event}");
    }
    println!(
        "seed {seed}: {} events in {:.1} simulated s, trace {:016x}",
        report.events,
        Duration::from_millis(report.simulated_ms).as_secs_f64(),
        report.hash
    );
    print_failure(&report, mutation);
    report.violation.is_none()
}

fn print_failure(report: &Report, mutation: Option<Mutation>) {
    let Some(violation) = &report.violation else { return };
    let mutate = mutation.map_or(String::new(), |it| format!(" --mutate {}", it.name()));
    println!("FAILED {violation}");
    println!("  again: simulate-metadata --seed {}{mutate}", report.seed);
}

fn run_batch(arguments: &Arguments) -> std::io::Result<bool> {
    let mut printed_at = Duration::ZERO;
    let mut failed = 0;
    let count = arguments.seeds;
    let batch = Batch::run(arguments.from, count, None, false, |batch| {
        batch.failures[failed..].iter().for_each(|report| print_failure(report, None));
        failed = batch.failures.len();
        if batch.elapsed > printed_at + Duration::from_secs(20) && !arguments.quiet {
            printed_at = batch.elapsed;
            println!("{}", summary(batch));
        }
    })?;
    for (event, count) in &batch.counters {
        println!("{count:>10}  {event}");
    }
    println!("{}", summary(&batch));
    let missing = batch.missing();
    let is_incomplete = batch.runs >= COMPLETE_SEEDS && !missing.is_empty();
    if is_incomplete {
        println!("FAILED, these events never occurred: {}", missing.join(", "));
    }
    Ok(batch.failures.is_empty() && !is_incomplete)
}

fn summary(batch: &Batch) -> String {
    format!(
        "{} seeds, {} failed; {} events, {:.1} simulated hours in {:.1} s",
        batch.runs,
        batch.failures.len(),
        batch.events,
        batch.simulated.as_secs_f64() / 3600.0,
        batch.elapsed.as_secs_f64()
    )
}

/// Returns whether all of these planted bugs are found.
fn find_all(mutations: &[Mutation], arguments: &Arguments) -> std::io::Result<bool> {
    let mut missed = 0;
    for mutation in mutations {
        if !find(*mutation, arguments)? {
            missed += 1;
        }
    }
    Ok(missed == 0)
}

fn find(mutation: Mutation, arguments: &Arguments) -> std::io::Result<bool> {
    let name = mutation.name();
    if !mutation.is_available() {
        println!("{name}: needs a build with --features planted");
        return Ok(false);
    }
    let (first, count) = (arguments.from, arguments.seeds);
    let batch = Batch::run(first, count, Some(mutation), true, |_| {})?;
    match batch.failures.first() {
        Some(report) => {
            println!(
                "{name}: found after {} seeds ({:.1} s), by seed {}: {}",
                report.seed + 1 - first,
                batch.elapsed.as_secs_f64(),
                report.seed,
                report.violation.as_deref().unwrap_or_default()
            );
            Ok(true)
        }
        None => {
            println!("{name}: NOT FOUND by {} seeds", batch.runs);
            Ok(false)
        }
    }
}
