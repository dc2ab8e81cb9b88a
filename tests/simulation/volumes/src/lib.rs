//! The deterministic simulation: volumes, distributor, block stores and metadata in one process and
//! one thread, with a simulated clock, network and disks, all driven by one seed.
//!
//! The volume, the distributor with its rebalancer, the store with its files and the metadata's
//! state machine are the real code. The clock (tokio's paused clock, which jumps to the next timer
//! when nothing is left to do), the network ([`network`], [`connection`], [`peers`]), the disks
//! (`SimDisk`), the daemons' threads ([`node`]) and the connection to the metadata ([`metadata`])
//! are simulated.
//!
//! A run has two phases. In the first, [`workload`] uses the volumes while [`nemesis`] injects
//! faults, and [`oracle`] checks what reads return. Then all faults are removed, and [`check`]
//! requires that all volumes work and all copies are in place within a time limit. The same seed
//! gives exactly the same run, which a hash of all events proves.
//!
//! Some seeds fill a small cluster instead ([`full`]). A second program runs backups, mirrors and the other
//! [`features`] on two such clusters.
#![expect(clippy::print_stdout, reason = "a single run prints its events")]

mod buggy_pool;
mod check;
mod classes;
mod cluster;
mod codes;
mod compaction;
mod compression;
mod connection;
mod deletions;
mod enumeration;
mod events;
mod features;
mod full;
mod groups;
mod hardware;
mod history;
mod homes;
mod hosts;
mod idle;
mod lost_metadata;
mod metadata;
mod mutation;
mod nemesis;
mod network;
mod node;
mod oracle;
mod past;
mod peers;
mod power;
mod restores;
mod run;
mod snapshots;
mod swarm;
mod upkeep;
mod wall;
mod workload;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub use enumeration::{Enumerated, enumerate_crashes};
pub use features::{
    AdmissionBug, FEATURES, FeatureBug, OPERATOR, ROOM, RoomBug, SICK, STATES, SickBug, StateBug,
};
pub use mutation::Mutation;
pub use run::simulate;
use swarm::Swarm;
use torus_base::chain;
use torus_distributor::Request;
use torus_metadata::Command;
use torus_simulation::{Isolation, Simulation, Trace};

/// This simulation, for batches and the command line.
pub const SIMULATION: Simulation<Mutation> = Simulation {
    program: "simulate",
    simulate,
    isolation: Isolation::Thread,
    expected_events: events::expected,
    // The rarest events occur in one seed of about 140, and a batch may begin at any seed.
    complete_seeds: 2000,
};

/// More requests than any run needs that makes progress.
const MAX_REQUESTS: u64 = 3_000_000;

/// Block size in bytes, the smallest that the metadata allows.
const BLOCK_SIZE: u32 = 64 << 10;

/// Shared by all parts of a run.
struct Context {
    seed: u64,
    swarm: Swarm,
    mutation: Option<Mutation>,
    /// Is set by a run of [`features`].
    feature_bug: OnceLock<FeatureBug>,
    trace: Trace,
    hardware: hardware::Hardware,
    requests: AtomicU64,
    faults_over: AtomicBool,
}

impl Context {
    /// Counts a request, and panics if there are so many that the run makes no progress.
    fn count_request(&self) {
        let requests = self.requests.fetch_add(1, Ordering::Relaxed) + 1;
        assert!(requests < MAX_REQUESTS, "the run makes no progress");
    }

    /// Whether the phase of faults is over.
    fn are_faults_over(&self) -> bool {
        self.faults_over.load(Ordering::Relaxed)
    }

    fn end_faults(&self) {
        self.faults_over.store(true, Ordering::Relaxed);
    }

    fn planted(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }
}

/// The number of a request in the trace.
fn op_number(request: &Request) -> u64 {
    match request {
        Request::Append(_) => 1,
        Request::Read { .. } => 2,
        Request::Fetch { .. } => 3,
        Request::Seal { .. } => 4,
        Request::Fence { .. } => 5,
        Request::Put { .. } => 6,
        Request::State(_) => 7,
        Request::Delete { .. } => 8,
        Request::List { .. } => 9,
        Request::Suspect { .. } => 10,
        Request::Status => 11,
        Request::FullStatus => 12,
        Request::ReadMany(_) => 13,
        Request::Parts(_) => 14,
        Request::PutPiece { .. } => 15,
        Request::Release { .. } => 16,
        Request::Damaged { .. } => 17,
        Request::SyncedLength(_) => 19,
        Request::Probe { .. } => 18,
        Request::Digests(_) => 20,
        Request::Outline(_) => 21,
        Request::Gather(_) => 22,
        Request::Relay(_) => 23,
    }
}

/// The number of a command in the trace.
fn command_number(command: &Command) -> u64 {
    match command {
        Command::OpenSession { .. } => 1,
        Command::CloseSession(_) => 2,
        Command::LockVolume { .. }
        | Command::LockAnyVolume { .. }
        | Command::LockPlacedVolume { .. } => 3,
        Command::RelockVolume { .. } => 4,
        Command::UnlockVolume { .. } => 5,
        Command::ReserveINodes { .. } => 6,
        Command::CommitWindow { .. } => 7,
        Command::CommitHead { .. } => 8,
        _ => 9,
    }
}
