//! The report of a run.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::nemesis::{Fault, FaultReport};

/// The report of one run.
#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    pub time: Duration,
    /// Operations of clients with and without an answer.
    pub answered: u64,
    pub unanswered: u64,
    pub(super) results: FaultReport,
    /// Why there were no network faults, if there were none.
    pub(super) no_network: Option<String>,
    pub(super) terms: u64,
    /// Sessions ended by the service, stale epochs refused, and swaps of the ring that were too
    /// late.
    pub(super) expired: u64,
    pub(super) stale: u64,
    pub(super) lost_swaps: u64,
    /// Revisions that watchers saw, watches that were resumed, and watches that had to start again
    /// at a newer revision.
    pub(super) revisions: u64,
    pub(super) resumed: u64,
    pub(super) compacted: u64,
    /// Violations of the service's guarantees.
    pub violations: Vec<String>,
    /// Events that should have occurred and did not, so the run proves nothing.
    pub vacuous: Vec<String>,
    /// Folder with the histories and logs, kept if the run failed.
    pub kept: Option<PathBuf>,
}

impl Report {
    /// Whether the run is valid and found no violation.
    pub fn passed(&self) -> bool {
        self.violations.is_empty() && self.vacuous.is_empty()
    }

    /// How often each kind of fault was injected.
    pub fn faults(&self) -> impl Iterator<Item = (String, u64)> {
        self.results.faults.iter().map(|(fault, count)| (fault.to_string(), *count))
    }

    /// Finds events that should have occurred and did not.
    pub(super) fn find_vacuous(&mut self, wanted: &[Fault], is_long: bool) {
        let faults = &self.results.faults;
        let missing = wanted.iter().filter(|fault| !faults.contains_key(fault));
        let mut vacuous: Vec<String> = missing.map(|fault| format!("no {fault}")).collect();
        let mut at_least = |what: &str, count: u64, least: u64| {
            if count < least {
                vacuous.push(format!("{what}: {count}, not {least}"));
            }
        };
        at_least("answers", self.answered, 500);
        at_least("answers during faults", self.results.answered_during, 50);
        at_least("operations without an answer", self.unanswered, u64::from(is_long));
        at_least("terms", self.terms, 3);
        at_least("sessions ended by the service", self.expired, 1);
        at_least("stale epochs", self.stale, 1);
        at_least("swaps that were too late", self.lost_swaps, 1);
        at_least("snapshots sent to new members", self.results.installed, u64::from(is_long));
        at_least("resumed watches", self.resumed, 5);
        if self.no_network.is_some() {
            vacuous.push("no network faults; run it as root".to_owned());
        }
        self.vacuous = vacuous;
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {}, {:.0} s: {} operations, {} without an answer; {} terms",
            self.seed,
            self.time.as_secs_f64(),
            self.answered,
            self.unanswered,
            self.terms
        )?;
        for (fault, count) in &self.results.faults {
            write!(f, ", {fault} {count}")?;
        }
        write!(
            f,
            "; {} packets dropped, {} syncs delayed, {} snapshots sent, {:.1} s the longest pause; {} sessions ended, \
             {} stale epochs, {} lost swaps; {} revisions watched, {} watches resumed, {} restarted",
            self.results.dropped,
            self.results.delayed,
            self.results.installed,
            self.results.longest_pause.as_secs_f64(),
            self.expired,
            self.stale,
            self.lost_swaps,
            self.revisions,
            self.resumed,
            self.compacted
        )?;
        if let Some(why) = &self.no_network {
            write!(f, "\nno partitions, as network namespaces are not available: {why}")?;
        }
        for missed in &self.results.missed {
            write!(f, "\nmissed: {missed}")?;
        }
        for vacuous in &self.vacuous {
            write!(f, "\nPROVES NOTHING: {vacuous}")?;
        }
        for violation in &self.violations {
            write!(f, "\nVIOLATION: {violation}")?;
        }
        if let Some(kept) = &self.kept {
            write!(f, "\nhistory and logs: {}", kept.display())?;
        }
        Ok(())
    }
}
