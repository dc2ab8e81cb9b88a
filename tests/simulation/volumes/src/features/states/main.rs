//! Runs the simulation of the states of volumes from the command line.

use std::process::ExitCode;

use clap::Parser;
use torus_simulate::{STATES, StateBug};
use torus_simulation::Arguments;

/// Compares the states of volumes with what a user finds by trying, while hosts and disks fail.
#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    arguments: Arguments<StateBug>,
}

fn main() -> ExitCode {
    STATES.main(&CommandLine::parse().arguments)
}
