//! The Raft log, the vote and the identity of a node, in one store: RocksDB ([`rocks`]) or a
//! simulated disk.
//!
//! | column family | key                  | value                                            |
//! |---------------|----------------------|--------------------------------------------------|
//! | `raft_log`    | index, u64 big-endian | `Entry` of `proto/raft.proto`                   |
//! | `raft_meta`   | `format`             | u32 little-endian, 1                             |
//! | `raft_meta`   | `identity`           | `Identity`                                       |
//! | `raft_meta`   | `vote`               | `Vote`                                           |
//! | `raft_meta`   | `purged`             | `LogId`, the last entry that was purged          |
//! | `raft_meta`   | `committed`          | `LogId`, an entry known to be committed          |
//! | `raft_meta`   | `lost`               | `LogId`: the node does not vote without the log up to it |
//! | `raft_meta`   | `diverged`           | `Divergence`: the next start discards the log    |
//! | `raft_meta`   | `landmarks`          | `Landmarks`, for [comparisons](excerpt) below `purged` |
//!
//! RocksDB protects each record of its write-ahead log and each block with a CRC-32C. Both column
//! families share the write-ahead log, so a crash always leaves a prefix of what was written.
//!
//! One thread writes ([`writer`]). It takes all queued operations, writes them as one batch with
//! one sync, and completes them in order. The committed ID is written with the next append or
//! within a second, without a sync, so even a killed process may lose the newest one. An append returns at
//! once; its entries are readable in memory ([`tail`]) at least until they are on disk.

mod database;
mod excerpt;
#[cfg(feature = "rocksdb")]
mod rocks;
mod store;
mod tail;
mod writer;

pub use database::Peeked;
pub(crate) use database::{Database, Origin};
pub(crate) use excerpt::{Comparison, Excerpt};
#[cfg(feature = "rocksdb")]
pub use rocks::RocksStorage;
pub(crate) use store::LogStore;
pub(crate) use writer::Health;

#[cfg(test)]
#[cfg(feature = "rocksdb")]
mod tests;
