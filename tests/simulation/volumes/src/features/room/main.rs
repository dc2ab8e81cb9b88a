//! Runs the simulation of full clusters from the command line.

use std::process::ExitCode;

use clap::Parser;
use torus_simulate::{ROOM, RoomBug};
use torus_simulation::Arguments;

/// Fills unequal stores with cold data, and checks that the cluster takes writes again.
#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    arguments: Arguments<RoomBug>,
}

fn main() -> ExitCode {
    ROOM.main(&CommandLine::parse().arguments)
}
