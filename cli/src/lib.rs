//! The programs `torusd`, `torusctl`, `torusblk` and `torus-csi`: arguments, setup and output. The logic is in the
//! other crates.

pub mod address;
pub mod blk;
mod clock;
pub mod connection;
mod credentials;
pub mod csi;
pub mod ctl;
pub mod daemon;
mod disks;
mod exports;
pub mod failure;
#[cfg(test)]
mod fixtures;
pub mod interrupt;
pub mod logging;
pub mod name;
mod nbd_address;
mod nbd_security;
pub mod size;
pub mod stream;
mod volume_key;

pub use torus_host::output;
