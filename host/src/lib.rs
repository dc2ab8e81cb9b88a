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
    // It fails only for a buffer that is too small (gethostname(2)).
    nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned()
}
