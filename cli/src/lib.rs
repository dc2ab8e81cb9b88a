//! The programs `torusd`, `torusctl`, `torusblk` and `torus-csi`: arguments, setup and output. The logic is in the
//! other crates.

pub mod blk;
pub mod csi;
pub mod ctl;
pub mod daemon;
pub mod failure;
pub mod interrupt;
pub mod logging;
mod report;

pub use torus_client::{address, connection, name, size, stream};
pub use torus_host::output;
