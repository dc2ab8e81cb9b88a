//! What every program of Torus needs from its host and its own process: threads, memory, mounts, signals, the log and
//! the standard streams. It knows nothing of clusters or volumes.

pub mod devices;
pub mod files;
pub mod hangup;
pub mod heap;
pub mod helpers;
pub mod interrupt;
pub mod logging;
pub mod loops;
pub mod memory;
pub mod mounts;
pub mod open_files;
pub mod output;
pub mod threads;

/// What this host calls itself.
pub fn name() -> String {
    sysinfo::System::host_name().unwrap_or_else(|_| "localhost".to_owned())
}
