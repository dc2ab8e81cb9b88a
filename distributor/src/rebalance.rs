//! Moves blocks to the peers that the ring determines, and repairs missing and corrupt copies.
//!
//! Every daemon is responsible for the blocks in its own store. `driver` starts a pass after
//! the `changes` that matter. `pass` asks the other peers for the states of their copies, where
//! `comparison` finds that they differ. `plan` decides what to do with each block. `coding` does both
//! for blocks in pieces. `tally` counts what they find, and `revision` keeps that current when peers stop and return.
//! `deletions` frees the space of deleted volumes.

mod changes;
mod coding;
mod comparison;
mod context;
mod deletions;
mod driver;
mod drop;
mod pass;
mod plan;
mod prospect;
mod push;
mod redundancy;
mod repair;
mod revision;
mod scrub;
mod tally;
mod targets;
#[cfg(test)]
mod tests;
mod windows;

pub use context::StoreWork;
pub use driver::{REBALANCE_WORKER, Rebalancer};
pub(crate) use scrub::scrub_progress;
