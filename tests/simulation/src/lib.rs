//! What the simulations of volumes and of the metadata group have in common: the random numbers and
//! the trace of a run, batches of runs, and the command line.
//!
//! They are separate programs, because the one of the metadata group replaces the clock and the
//! randomness of its whole process.
#![expect(clippy::print_stdout, reason = "it prints events and results")]

mod batch;
mod chance;
mod command;
mod report;
mod trace;

pub use batch::{Batch, Limit};
pub use chance::Chance;
pub use command::Arguments;
pub use report::Report;
pub use trace::Trace;

/// A simulation whose planted bugs are of the type `M`.
pub struct Simulation<M> {
    /// The name of its program.
    pub program: &'static str,
    /// Runs a seed, perhaps with a planted bug. With `is_verbose`, every event is printed.
    pub simulate: fn(seed: u64, mutation: Option<M>, is_verbose: bool) -> Report,
    pub isolation: Isolation,
    /// Events that must occur in some run of a batch that begins with this seed.
    pub expected_events: fn(first_seed: u64) -> Vec<&'static str>,
    /// A batch of fewer seeds may miss some of them.
    pub complete_seeds: u64,
}

/// What each run of a batch needs for itself.
#[derive(Clone, Copy, Debug)]
pub enum Isolation {
    Thread,
    /// The running program is started again for each seed.
    Process,
}

/// The bugs that can be planted to show what a simulation finds.
pub trait PlantedBug: Copy + Send + Sync + 'static {
    const ALL: &[Self];

    /// Its name on the command line.
    fn name(self) -> &'static str;

    /// Whether this build supports it: some need the feature `planted`.
    fn is_available(self) -> bool;

    /// Whether the run of this seed has the faults and features that the bug needs. A search skips other seeds.
    fn can_show_in(self, _seed: u64) -> bool {
        true
    }
}
