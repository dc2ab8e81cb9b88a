//! The operations on a cluster: on its volumes, snapshots, peers and backups, and its status. `torusctl`, the CSI driver
//! and the daemon's jobs and page all use them. Nothing here prints or parses a command line.
//!
//! Each operation takes a [`cluster::Cluster`], and fails with a [`Failure`]. A module uses only those above it.

// Errors, and values as users write them.
pub mod address;
pub mod advice;
pub mod clock;
mod declare;
pub mod expiry;
mod failure;
pub mod name;
pub mod observer;
pub mod peer_name;
pub mod rate;
pub mod size;
pub mod stream;
pub mod text;

// Access to a cluster.
mod census;
pub mod certificates;
pub mod checks;
pub mod cluster;
pub mod connection;
pub mod credentials;
mod host_names;
pub mod local_daemons;
pub mod metadata;
pub mod volume_key;

// Operations.
pub mod admission;
pub mod assessment;
pub mod authority;
pub mod backups;
pub mod cluster_settings;
pub mod notify;
pub mod orders;
pub mod peers;
pub mod records;
pub mod scrub;
pub mod status;
pub mod transfer;
pub mod users;
pub mod volumes;
pub mod weights;

#[doc(hidden)]
pub mod fixtures;

pub use failure::{Code, Failure};
