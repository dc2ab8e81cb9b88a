//! A deterministic simulation of the metadata group: real members on a simulated clock, network and
//! disks, all driven by one seed.
//!
//! openraft, the members with their log, snapshots, transport, reads, sessions and membership, the
//! state machine and the client are the real ones. turmoil gives each host its own runtime and
//! clock and carries the connections. [`disk`] loses unsynced data in a crash. [`entropy`] makes
//! the rest of the process deterministic. [`client`] is the workload, [`nemesis`] injects faults,
//! and [`linear`] checks that the results are linearizable. [`replace`] changes the members, and
//! [`single`] checks that one fault alone does not interrupt the service. [`upgrade`] mixes versions, and [`rollback`]
//! restores all hosts from backups.
#![expect(clippy::print_stdout, reason = "a command line program")]

mod client;
mod disk;
mod entropy;
mod events;
mod history;
mod hosts;
mod member;
mod mutation;
mod nemesis;
mod network;
mod operator;
mod replace;
mod restore;
mod rollback;
mod run;
mod single;
mod swarm;
mod upgrade;
mod world;

use std::process::ExitCode;

use clap::Parser;
use mutation::Mutation;
use torus_simulation::{Arguments, Isolation, Simulation};

const SIMULATION: Simulation<Mutation> = Simulation {
    program: "simulate-metadata",
    simulate: run::simulate,
    isolation: Isolation::Process,
    expected_events: |_| events::EXPECTED.to_vec(),
    complete_seeds: 40,
};

/// Runs the metadata group under simulated faults, with one process per seed.
#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    arguments: Arguments<Mutation>,
}

fn main() -> ExitCode {
    SIMULATION.main(&CommandLine::parse().arguments)
}
