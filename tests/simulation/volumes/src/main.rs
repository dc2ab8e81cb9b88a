//! Runs the simulation from the command line.
#![expect(clippy::print_stdout, reason = "a command line program")]

use std::process::ExitCode;

use clap::Parser;
use torus_simulate::{Mutation, SIMULATION, enumerate_crashes};
use torus_simulation::Arguments;
use torus_tests::Stopwatch;

/// Runs volumes, peers, disks and metadata in one process under simulated faults.
#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    arguments: Arguments<Mutation>,
    /// Run all short workloads with a crash at each disk operation.
    #[arg(long, conflicts_with = "seed")]
    enumerate: bool,
}

fn main() -> ExitCode {
    let line = CommandLine::parse();
    if line.enumerate { enumerate() } else { SIMULATION.main(&line.arguments) }
}

fn enumerate() -> ExitCode {
    let watch = Stopwatch::start();
    let found = enumerate_crashes();
    for failure in &found.failures {
        println!("FAILED {failure}");
    }
    println!(
        "{} workloads, {} crashed states, {} failed, in {:.1} s",
        found.workloads,
        found.states,
        found.failures.len(),
        watch.elapsed().as_secs_f64()
    );
    if found.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
