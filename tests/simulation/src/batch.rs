//! Runs many seeds, one on each core at a time.

use std::collections::BTreeMap;
use std::env;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use torus_tests::Stopwatch;

use crate::{Isolation, PlantedBug, Report, Simulation};

/// When to stop.
#[derive(Clone, Copy, Debug)]
pub enum Limit {
    Seeds(u64),
    Time(Duration),
}

/// The results of many runs.
#[derive(Debug, Default)]
pub struct Batch {
    pub first_seed: u64,
    pub runs: u64,
    pub events: u64,
    pub simulated: Duration,
    pub elapsed: Duration,
    pub counters: BTreeMap<String, u64>,
    /// The runs that found a violation, by seed.
    pub failures: Vec<Report>,
}

impl<M: PlantedBug> Simulation<M> {
    /// Runs seeds from `first` on. With a planted bug, stops when a seed has found it.
    pub fn run_batch(
        &self,
        first: u64,
        limit: Limit,
        mutation: Option<M>,
        mut report_progress: impl FnMut(&Batch),
    ) -> Batch {
        let watch = Stopwatch::start();
        let next = AtomicU64::new(first);
        let is_found = AtomicBool::new(false);
        let next_seed = || {
            if is_found.load(Ordering::Relaxed) {
                return None;
            }
            let seed = next.fetch_add(1, Ordering::Relaxed);
            match limit {
                Limit::Seeds(count) => seed - first < count,
                Limit::Time(time) => watch.elapsed() < time,
            }
            .then_some(seed)
        };
        let is_useful = |seed: &u64| mutation.is_none_or(|bug| bug.can_show_in(*seed));
        let mut batch = Batch { first_seed: first, ..Batch::default() };
        thread::scope(|scope| {
            let (sender, reports) = mpsc::channel();
            let threads = thread::available_parallelism().map_or(1, usize::from);
            for sender in std::iter::repeat_n(sender, threads) {
                scope.spawn(move || {
                    for seed in std::iter::from_fn(next_seed).filter(is_useful) {
                        let report = self.run_isolated(seed, mutation);
                        sender.send(report).expect("the batch waits for all runs");
                    }
                });
            }
            for report in reports {
                batch.add(report);
                batch.elapsed = watch.elapsed();
                is_found.store(mutation.is_some() && !batch.failures.is_empty(), Ordering::Relaxed);
                report_progress(&batch);
            }
        });
        batch.failures.sort_by_key(|report| report.seed);
        batch
    }

    /// The expected events that never occurred in `batch`.
    pub fn missing_events(&self, batch: &Batch) -> Vec<&'static str> {
        let expected = (self.expected_events)(batch.first_seed).into_iter();
        expected.filter(|event| !batch.counters.contains_key(*event)).collect()
    }

    fn run_isolated(&self, seed: u64, mutation: Option<M>) -> Report {
        match self.isolation {
            Isolation::Thread => (self.simulate)(seed, mutation, false),
            Isolation::Process => run_in_child(seed, mutation.map(M::name)),
        }
    }
}

fn run_in_child(seed: u64, mutation: Option<&str>) -> Report {
    let mut command = Command::new(env::current_exe().expect("the program has a path"));
    command.args(["--seed", &seed.to_string(), "--report"]);
    if let Some(name) = mutation {
        command.args(["--mutate", name]);
    }
    let output = command.stderr(Stdio::inherit()).output().expect("the program can be started");
    Report::parse(seed, &String::from_utf8_lossy(&output.stdout)).unwrap_or_else(|| Report {
        seed,
        violation: Some(format!("the process ended with {}", output.status)),
        ..Report::default()
    })
}

impl Batch {
    fn add(&mut self, report: Report) {
        self.runs += 1;
        self.events += report.events;
        self.simulated += Duration::from_millis(report.simulated_ms);
        for (event, count) in &report.counters {
            *self.counters.entry(event.clone()).or_default() += count;
        }
        if report.violation.is_some() {
            self.failures.push(report);
        }
    }

    /// The totals in one line.
    pub fn summary(&self) -> String {
        let hours = self.simulated.as_secs_f64() / 3600.0;
        let seconds = self.elapsed.as_secs_f64();
        format!(
            "{} seeds, {} failed; {} events, {hours:.1} simulated hours in {seconds:.1} s: \
             {:.1} hours a minute",
            self.runs,
            self.failures.len(),
            self.events,
            hours * 60.0 / seconds.max(1e-9)
        )
    }
}
