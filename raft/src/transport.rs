//! The transport between members: the messages of `proto/raft.proto`, each over a [connection] of
//! its kind.
//!
//! Every request names its target group and node, because an address may be reused by another node,
//! which would answer from the wrong log.

mod admission;
mod appends;
mod confirmed;
mod connection;
mod demux;
mod learners;
mod link;
mod network;
mod server;
mod vote_delay;

pub use demux::demux;
pub(crate) use link::{Fork, Link, Network};
pub(crate) use server::Handler;
pub use server::Transport;
pub(crate) use vote_delay::VoteDelay;

#[cfg(test)]
#[cfg(feature = "rocksdb")]
mod tests;
