//! The command line of a simulation: one seed, a batch, or the search for planted bugs.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use crate::{Limit, PlantedBug, Report, Simulation};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);

/// The options that both simulations have.
#[derive(clap::Args)]
pub struct Arguments<M: PlantedBug> {
    /// Run one seed and print every event.
    #[arg(long, conflicts_with_all = ["from", "seeds", "minutes"])]
    seed: Option<u64>,
    /// The first seed of a batch.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// The number of seeds to run.
    #[arg(long, value_name = "COUNT", default_value_t = 1000)]
    seeds: u64,
    /// Run for this time instead.
    #[arg(long, conflicts_with_all = ["seeds", "mutate"], value_parser = minutes)]
    minutes: Option<Duration>,
    /// Plant a bug, which must be found; "all" plants one after another.
    #[arg(long, value_name = "NAME")]
    mutate: Option<Mutations<M>>,
    /// Print only the result.
    #[arg(long)]
    quiet: bool,
    /// Print the result of one seed in a format for programs.
    #[arg(long)]
    report: bool,
}

#[derive(Clone)]
struct Mutations<M>(Vec<M>);

impl<M: PlantedBug> FromStr for Mutations<M> {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let chosen = M::ALL.iter().copied().filter(|bug| name == "all" || name == bug.name());
        let chosen: Vec<M> = chosen.collect();
        if chosen.is_empty() {
            let names: Vec<_> = M::ALL.iter().map(|bug| bug.name()).collect();
            return Err(format!("there is no mutation {name:?}; there are {}", names.join(", ")));
        }
        Ok(Self(chosen))
    }
}

fn minutes(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().map(|minutes: f64| minutes * 60.0).unwrap_or(f64::NAN);
    Duration::try_from_secs_f64(seconds).map_err(|_| format!("{text:?} is not a number of minutes"))
}

impl<M: PlantedBug> Simulation<M> {
    /// Does what `arguments` say and prints the results.
    pub fn main(&self, arguments: &Arguments<M>) -> ExitCode {
        let mutations = arguments.mutate.as_ref().map_or(&[][..], |chosen| &chosen.0);
        let has_passed = match (arguments.seed, mutations) {
            (Some(seed), _) => self.check_seed(seed, mutations.first().copied(), arguments),
            (None, []) => self.check_batch(arguments),
            (None, _) => mutations.iter().filter(|bug| !self.finds(**bug, arguments)).count() == 0,
        };
        if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    fn check_seed(&self, seed: u64, mutation: Option<M>, arguments: &Arguments<M>) -> bool {
        let report = (self.simulate)(seed, mutation, !arguments.quiet && !arguments.report);
        if arguments.report {
            print!("{}", report.lines());
        } else {
            print_counters(&report.counters);
            println!(
                "seed {seed}: {} events in {:.1} simulated s, trace {:016x}",
                report.events,
                Duration::from_millis(report.simulated_ms).as_secs_f64(),
                report.hash
            );
            self.print_failure(&report, mutation);
        }
        report.violation.is_none()
    }

    fn check_batch(&self, arguments: &Arguments<M>) -> bool {
        let limit = arguments.minutes.map_or(Limit::Seeds(arguments.seeds), Limit::Time);
        let mut printed_at = Duration::ZERO;
        let mut failed = 0;
        let batch = self.run_batch(arguments.from, limit, None, |batch| {
            batch.failures[failed..].iter().for_each(|report| self.print_failure(report, None));
            failed = batch.failures.len();
            if batch.elapsed > printed_at + PROGRESS_INTERVAL && !arguments.quiet {
                printed_at = batch.elapsed;
                println!("{}", batch.summary());
            }
        });
        print_counters(&batch.counters);
        println!("{}", batch.summary());
        let missing = self.missing_events(&batch);
        let is_incomplete = batch.runs >= self.complete_seeds && !missing.is_empty();
        if is_incomplete {
            println!("FAILED these never happened: {}", missing.join(", "));
        }
        batch.failures.is_empty() && !is_incomplete
    }

    /// Whether the simulation finds a planted bug.
    fn finds(&self, mutation: M, arguments: &Arguments<M>) -> bool {
        let name = mutation.name();
        if !mutation.is_available() {
            println!("{name:>3}: needs a build with --features planted");
            return false;
        }
        let limit = Limit::Seeds(arguments.seeds);
        let batch = self.run_batch(arguments.from, limit, Some(mutation), |_| {});
        let Some(report) = batch.failures.first() else {
            println!("{name:>3}: NOT FOUND by {} seeds", batch.runs);
            return false;
        };
        println!(
            "{name:>3}: found after {} seeds ({:.1} s), by seed {} in {} events: {}",
            report.seed + 1 - arguments.from,
            batch.elapsed.as_secs_f64(),
            report.seed,
            report.events,
            report.violation.as_deref().unwrap_or_default()
        );
        true
    }

    fn print_failure(&self, report: &Report, mutation: Option<M>) {
        let Some(violation) = &report.violation else { return };
        let mutate = mutation.map_or(String::new(), |bug| format!(" --mutate {}", bug.name()));
        println!("FAILED {violation}");
        println!("  to repeat: {} --seed {}{mutate}", self.program, report.seed);
    }
}

fn print_counters(counters: &BTreeMap<String, u64>) {
    for (event, count) in counters {
        println!("{count:>10}  {event}");
    }
}
