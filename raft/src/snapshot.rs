//! Snapshots: files that hold the state of the application up to one log entry.
//!
//! They are in a separate folder, one file each, named after index and term of the last entry:
//! `00000000000000000042-00000000000000000003.snapshot`. Integers are little-endian.
//!
//! |    offset | size | field         | meaning                                              |
//! |----------:|-----:|---------------|------------------------------------------------------|
//! |         0 |    8 | magic         | `TorusSnp`                                           |
//! |         8 |    4 | version       | 1                                                    |
//! |        12 |    4 | header length | H                                                    |
//! |        16 |    H | header        | `SnapshotHeader` of `proto/raft.proto`: group, last entry, membership |
//! |    16 + H |      | body          | what `StateMachine::snapshot` wrote                  |
//! |       end |    4 | checksum      | CRC-32 of all bytes before it                        |
//!
//! A snapshot is written to a `.tmp` file, synced and renamed, and the folder is synced. Only then
//! are older snapshots removed, so the newest complete file survives every crash. A file that is
//! not intact was damaged later: that is an error, because the log before it may have been purged.

mod file;
mod store;

pub(crate) use file::{SnapshotFile, TempFile, body, read_meta};
pub(crate) use store::SnapshotStore;

#[cfg(test)]
mod tests;
