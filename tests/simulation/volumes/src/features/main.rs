//! Runs the simulation of the features from the command line.

use std::process::ExitCode;

use clap::Parser;
use torus_simulate::{FEATURES, FeatureBug};
use torus_simulation::Arguments;

/// Runs schedules, backups, restores, mirrors, the trash and shared volumes on two clusters under simulated faults.
#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    arguments: Arguments<FeatureBug>,
}

fn main() -> ExitCode {
    FEATURES.main(&CommandLine::parse().arguments)
}
