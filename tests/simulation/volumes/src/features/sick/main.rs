//! Runs the simulation of sick hardware from the command line.

use std::process::ExitCode;

use clap::Parser;
use torus_simulate::{SICK, SickBug};
use torus_simulation::Arguments;

/// Times the requests of volumes while one disk or link is sick, and checks who is blamed.
#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    arguments: Arguments<SickBug>,
}

fn main() -> ExitCode {
    SICK.main(&CommandLine::parse().arguments)
}
