//! Runs a real group of five daemons under faults and checks that its clients see linearizable
//! results.
//!
//! [`run`] forms the group ([`group`]), with each daemon in its own network namespace if that is
//! allowed ([`network`]). [`clients`] and [`lockers`] use registers, counters, the ring and locks,
//! and record their requests and answers ([`record`]). Meanwhile [`nemesis`] injects faults chosen
//! by a seed. Afterwards [`linear`](torus_tests::linear) looks for an order of all operations that
//! gives the same answers, [`revisions`] checks the revisions against real time, and [`watchers`]
//! compares what several watchers saw with each other and with the answers.
//!
//! The seed determines the faults and their targets. The effects depend on timing, so the same seed
//! does not repeat a run exactly.

mod clients;
mod group;
mod lockers;
mod nemesis;
mod network;
mod record;
mod report;
mod revisions;
mod run;
#[cfg(test)]
mod tests;
mod watchers;

pub use report::Report;
pub use run::{Form, run};
