//! Runs the simulation of a careless operator from the command line.

use std::process::ExitCode;

use clap::Parser;
use torus_simulate::{AdmissionBug, OPERATOR};
use torus_simulation::Arguments;

/// Gives random commands while hosts fail, and tries whether the admission check keeps its promises.
#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    arguments: Arguments<AdmissionBug>,
}

fn main() -> ExitCode {
    OPERATOR.main(&CommandLine::parse().arguments)
}
