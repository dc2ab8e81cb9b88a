//! The programs `torusd`, `torusctl`, `torusblk` and `torus-csi`: their arguments, their output and their main functions.

pub mod blk;
pub mod csi;
pub mod ctl;
pub mod daemon;
pub mod failure;
pub mod interrupt;
pub mod logging;
mod report;
mod system;

// These paths were public in version 0.1.
pub use torus_client::{address, connection, name, size, stream};
pub use torus_host::output;

/// The version with the commit, like `0.2.0 (1a2b3c4)`.
const VERSION: &str = env!("TORUS_VERSION");
